"""Measures work in lines of Python, which depend neither on timing nor on the costs that the code reports."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def counting_lines() -> Iterator[list[int]]:
    """Yield a list whose only item counts the lines, calls and returns that this thread executes. It can be reset.

    The garbage collector is off meanwhile. It would add the lines of its callbacks (Hypothesis installs one) and of the
    finalizers of earlier tests, at a moment that depends on everything that the process has done before.
    """
    lines = [0]

    def trace(frame: object, event: str, argument: object) -> Any:
        lines[0] += 1
        return trace

    previous, collecting = sys.gettrace(), gc.isenabled()
    gc.disable()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(previous)
        if collecting:
            gc.enable()
