"""Writes a generated page, or checks it."""

import sys
from pathlib import Path


def write_or_check(file: Path, text: str) -> int:
    """Write `text` to `file`, or only compare them if the script was given --check. Return the exit status."""
    if "--check" not in sys.argv[1:]:
        file.write_text(text)
    elif not file.exists() or file.read_text() != text:
        print(f"{file} is out of date: run `make generate`", file=sys.stderr)
        return 1
    return 0
