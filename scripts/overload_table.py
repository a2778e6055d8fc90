"""Update the table in docs/explanations/overload.md, or check that it is up to date (--check).

It has the values and the docstrings of `raftkv.load.policy`.
"""

import inspect
import re
import sys
from pathlib import Path

from raftkv.load import policy
from raftkv.system.resources import UNLIMITED
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs" / "explanations" / "overload.md"
MIB = 1 << 20
SHOWN = ("max_bytes", "reserve_bytes", "page_bytes", "waiting_bytes", "log_bytes", "min_unauthenticated_bytes")


def main() -> int:
    """Replace the generated part of the page, and return the exit status."""
    before = FILE.read_text()
    text = re.sub(r"(?s)(?<=<!-- generated -->\n).*(?=<!-- end -->)", lambda _: table(), before)
    return write_or_check(FILE, text)


def table() -> str:
    """Return the table of the main limits, in Markdown."""
    members = [policy.limits_for(size) for size in (256 * MIB, 2048 * MIB, 0)]
    rows = ["", "| MiB, with a memory limit of | 256 MiB | 2 GiB | none | meaning |", "|---|--:|--:|--:|---|"]
    meanings = dict(re.findall(r'self\.(\w+_bytes) = .*\n *"""([^"]*)"""', inspect.getsource(policy)))
    for name in SHOWN:
        meaning = " ".join(meanings[name].split())
        sizes = " | ".join(_mib(getattr(limits, name)) for limits in members)
        rows.append(f"| `{name}` | {sizes} | {meaning} |")
    return "\n".join([*rows, "", ""])


def _mib(size: int) -> str:
    return "any" if size > UNLIMITED // 8 else f"{size / MIB:,g}"


if __name__ == "__main__":
    sys.exit(main())
