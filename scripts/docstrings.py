"""Check that all docstrings use one notation. `make lint` runs this, and CONTRIBUTING.md shows the notation."""

import ast
import re
import sys
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DIRECTORIES = ("raftkv", "cli", "benchmarks", "scripts", "tests")
GENERATED = "raftkv/pb/*_pb2.py"

FORBIDDEN = {
    r"^(Arguments|Parameters|Attributes|Returns|Yields|Note|Notes):|^:(param|returns?|raises?)\b": (
        "describe results in prose, and arguments in prose or below a line `Args:`"
    ),
    r"^Raises(?!:$)\b|\. Raises\b": "list errors below a line `Raises:`",
    r"^Invariant(?!s:$)s?:|\. Invariants?:": "list invariants below a line `Invariants:`",
    r"(?<!`)``(?!`)|:[a-z]+:`": "put names of code in single backticks",
    r"§|\bthesis\b|\bdissertation, (section|figure)": "cite as in: dissertation section 6.4",
}
"""Remedies, by the pattern of a line that needs them."""
_ERROR = re.compile(r"    [\w.]+(, [\w.]+)*: \S|        \S")
"""A line below `Raises:`. It names errors and their cause, or continues the line before it."""


def problems(docstring: str) -> Iterator[tuple[int, str]]:
    """Yield the number of each line that breaks the notation, counted from 0, and the remedy."""
    lines = docstring.split("\n")
    for number, line in enumerate(lines):
        yield from ((number, remedy) for pattern, remedy in FORBIDDEN.items() if re.search(pattern, line.strip()))
        if line.strip() == "Raises:":
            margin = line.removesuffix("Raises:")
            for offset, error in enumerate(takewhile(str.strip, lines[number + 1 :]), start=1):
                if not _ERROR.match(error.removeprefix(margin)):
                    yield number + offset, "write each error as `Name: cause.`, and a blank line after the last one"


def docstrings(source: str) -> Iterator[tuple[int, str]]:
    """Yield the first line number and the text of each docstring, including those of attributes."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Expr(value=ast.Constant(value=str(text))):
                yield node.lineno, text


def main() -> int:
    """Print the problems, and return 1 if there are any."""
    found = [
        f"{path.relative_to(ROOT)}:{first + number}: {remedy}"
        for directory in DIRECTORIES
        for path in sorted((ROOT / directory).rglob("*.py"))
        if not path.match(GENERATED)
        for first, text in docstrings(path.read_text(encoding="utf-8"))
        for number, remedy in problems(text)
    ]
    print(*found, sep="\n", end="\n" if found else "", file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
