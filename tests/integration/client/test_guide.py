"""The examples of docs/guides/client.md run in order, and print what their comments say."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.paths import ROOT
from tests.support.servers import serve

GUIDE = (ROOT / "docs" / "guides" / "client.md").read_text()
# These two sections have programs that need a process of their own.
IN_PROCESS = re.sub(r"^## (Forks|gevent)\n.*?(?=^## )", "", GUIDE, flags=re.MULTILINE | re.DOTALL)
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", IN_PROCESS, re.MULTILINE | re.DOTALL)


def test_the_examples_print_what_their_comments_say(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "certificates").mkdir()
    authority = Authority(tmp_path / "certificates")
    files = (authority.file, *authority.issue("client"))
    for source, name in zip(files, ("ca.pem", "client.pem", "client-key.pem"), strict=True):
        shutil.copy(source, tmp_path / name)
    names: dict[str, Any] = {}
    with serve(kind, tmp_path / "server") as endpoint:
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoint)
        monkeypatch.chdir(tmp_path)
        try:
            for example in EXAMPLES:
                exec(compile(example, "docs/guides/client.md", "exec"), names)
                assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\)  # (.*)", example), example
        finally:
            names["client"].close()
    assert len(EXAMPLES) > 15


def test_every_link_within_the_page_has_a_heading() -> None:
    anchors = {re.sub(r"[^\w-]", "", title.lower().replace(" ", "-")) for title in re.findall(r"^## (.*)", GUIDE, re.M)}
    assert set(re.findall(r"\]\(#(.*?)\)", GUIDE)) <= anchors
