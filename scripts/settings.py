"""Update the tables of settings in docs/reference/configuration.md, or check that they are up to date (--check).

Flag, default and meaning of each row follow from the settings. Text after `<br>` is written by hand, and kept.
"""

import re
import sys
from pathlib import Path

from raftkv.server.config.flags import SETTINGS
from raftkv.server.config.help import groups, shown_default
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs" / "reference" / "configuration.md"


def main() -> int:
    """Replace the table under each group's heading, and return the exit status."""
    text = FILE.read_text()
    for group, flags in groups().items():
        rows = "".join(row(flag, text) for flag in flags)
        below = re.compile(rf"(?<=### {group}\n\| flag \| default \| meaning \|\n\|---\|---\|---\|\n)(\|.*\n)*")
        text, found = below.subn(rows.replace("\\", r"\\"), text)
        if not found:
            print(f"{FILE.name} has no table below the heading {group}", file=sys.stderr)
            return 1
    return write_or_check(FILE, text)


def row(flag: str, text: str) -> str:
    """Return the row of a flag, with the details that `text` has about it."""
    default = shown_default(flag)
    if default not in ("none", "all", "newest", "OpenSSL's"):
        default = f"`{default}`"
    details = re.search(rf"^\| `--{flag}` \|.*?(<br>.*)? \|$", text, re.MULTILINE)
    meaning = SETTINGS[flag].metadata["help"] + ((details and details[1]) or "")
    return f"| `--{flag}` | {default} | {meaning} |\n"


if __name__ == "__main__":
    sys.exit(main())
