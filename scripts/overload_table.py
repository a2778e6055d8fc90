"""Update the tables in docs/explanations/overload.md, or check that they are up to date (--check).

They have the values and the docstrings of `raftkv.load.policy`.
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


def main() -> int:
    """Replace the generated part of the page, and return the exit status."""
    before = FILE.read_text()
    text = re.sub(r"(?s)(?<=<!-- generated -->\n).*(?=<!-- end -->)", lambda _: tables(), before)
    return write_or_check(FILE, text)


def tables() -> str:
    """Return the table of the limits and that of the shares, in Markdown."""
    members = [policy.limits_for(size) for size in (256 * MIB, 2048 * MIB, 0)]
    rows = ["", "| MiB, with a memory limit of | 256 MiB | 2 GiB | none | meaning |", "|---|--:|--:|--:|---|"]
    for name, meaning in _documented(r"self\.(\w+_bytes) = "):
        sizes = " | ".join(_mib(getattr(limits, name)) for limits in members)
        rows.append(f"| `{name}` | {sizes} | {meaning} |")
    rows += ["", "| group | share (ms) | grows to | work |", "|---|--:|--:|---|"]
    for name, meaning in _documented(r"(\w+): Final = Share"):
        share = getattr(policy, name)
        most = f"{share.growth * share.cost / 1000:.1f}" if share.growth > 1 else ""
        rows.append(f"| `{name}` | {share.cost / 1000:.1f} | {most} | {meaning} |")
    return "\n".join([*rows, "", ""])


def _documented(assignment: str) -> list[tuple[str, str]]:
    found = re.findall(assignment + r'.*\n *"""([^"]*)"""', inspect.getsource(policy))
    return [(name, " ".join(text.split())) for name, text in found]


def _mib(size: int) -> str:
    return "any" if size > UNLIMITED // 8 else f"{size / MIB:,g}"


if __name__ == "__main__":
    sys.exit(main())
