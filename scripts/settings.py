"""Update the tables of settings in docs/reference/configuration.md, or check that they are up to date (--check).

The page chooses the flags. Their defaults and meanings follow from the settings, but text after `<br>` is kept.
"""

import re
import sys
from pathlib import Path

from raftkv.server.config.flags import SETTINGS
from raftkv.server.config.help import shown_default
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs" / "reference" / "configuration.md"
ROW = re.compile(r"^\| `--([\w-]+)` \|.*?(<br>.*)? \|$", re.MULTILINE)


def main() -> int:
    """Replace the row of each flag, and return the exit status."""
    return write_or_check(FILE, ROW.sub(lambda found: row(*found.groups("")), FILE.read_text()))


def row(flag: str, details: str) -> str:
    """Return the row of a flag, with the details that were written by hand."""
    default = shown_default(flag)
    if default not in ("none", "all", "newest", "OpenSSL's"):
        default = f"`{default}`"
    return f"| `--{flag}` | {default} | {SETTINGS[flag].metadata['help']}{details} |"


if __name__ == "__main__":
    sys.exit(main())
