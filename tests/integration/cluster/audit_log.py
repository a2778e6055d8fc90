"""Reads the audit log of a running member."""

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.programs.processes import START_SECONDS

type Line = dict[str, Any]


def lines(path: Path) -> list[Line]:
    # The last line may be incomplete.
    return [json.loads(line) for line in path.read_text().rpartition("\n")[0].splitlines()] if path.exists() else []


def await_line(path: Path, matches: Callable[[Line], bool]) -> Line:
    """Return the first line that matches. A thread writes the lines, soon after the response."""
    deadline = time.monotonic() + START_SECONDS
    while not (found := [line for line in lines(path) if matches(line)]):
        assert time.monotonic() < deadline, path.read_text()
        time.sleep(0.02)
    return found[0]


def of(method: str, **fields: object) -> Callable[[Line], bool]:
    return lambda line: line.get("method", "").endswith(f"/{method}") and fields.items() <= line.items()
