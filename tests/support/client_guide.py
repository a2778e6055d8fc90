"""The examples of docs/client.md, which run in order, and what their comments say that they print."""

import re
import shutil
from pathlib import Path

from tests.support.certificates import Authority
from tests.support.paths import ROOT

GUIDE = (ROOT / "docs" / "client.md").read_text()
# These sections have programs that need a process of their own.
_IN_PROCESS = re.sub(
    r"^## (A service with an election|Forks|gevent)\n.*?(?=^## )", "", GUIDE, flags=re.MULTILINE | re.DOTALL
)
EXAMPLES: list[str] = re.findall(r"^```python\n(.*?)^```$", _IN_PROCESS, re.MULTILINE | re.DOTALL)
FURTHER_CALLS = Path(__file__).with_name("client_calls.txt").read_text()
"""A program in the same form, with the calls that the page leaves to the reference. It expects an empty store."""


def printed(example: str) -> list[str]:
    """Return the lines that an example claims to print."""
    return re.findall(r"print\(.*\)  # (.*)", example)


def write_certificates(directory: Path) -> None:
    """Write the files that the examples expect in their working directory."""
    (directory / "certificates").mkdir()
    authority = Authority(directory / "certificates")
    files = (authority.file, *authority.issue("client"))
    for source, name in zip(files, ("ca.pem", "client.pem", "client-key.pem"), strict=True):
        shutil.copy(source, directory / name)
