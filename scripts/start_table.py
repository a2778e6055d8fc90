"""Update the tables in docs/explanations/start.md, or check that they are up to date (--check).

They follow from `Action` and `Case`. A comment between two cases is the condition of those after it.
"""

import inspect
import re
import sys
from pathlib import Path

from raftkv.server.start.cases import Action, Case
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs" / "explanations" / "start.md"


def main() -> int:
    """Replace the generated part of the page, and return the exit status."""
    before = FILE.read_text()
    text = re.sub(r"(?s)(?<=<!-- generated -->\n).*(?=<!-- end -->)", lambda _: tables(), before)
    return write_or_check(FILE, text)


def tables() -> str:
    """Return the table of the cases and that of the actions, in Markdown."""
    rows = ["", "| situation | action | case |", "|---|---|---|"]
    for heading, name in re.findall(r"^    (?:# (.*)|([A-Z_]+) =)", inspect.getsource(Case), re.MULTILINE):
        if heading:
            rows.append(f"| **{heading}** | | |")
        else:
            rows.append(f"| {Case[name].situation} | {Case[name].action.name.lower()} | `{name}` |")
    rows += [
        "",
        "| action | meaning |",
        "|---|---|",
        *(f"| {one.name.lower()} | {one.value} |" for one in Action),
        "",
        "",
    ]
    return re.sub(r"--[a-z][a-z…-]*", r"`\g<0>`", "\n".join(rows))


if __name__ == "__main__":
    sys.exit(main())
