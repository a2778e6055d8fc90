"""Ends any number of calls without making an event loop iteration long."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeVar

SLICE_CALLS = 200
"""Number of calls that end in one iteration. Unwinding their tasks takes about 10 ms."""

T = TypeVar("T")


def end_in_slices(calls: Sequence[T], end: Callable[[T], object], start: int = 0) -> None:
    """Call `end` for the calls from index `start`: for one slice now, and for another one in each later iteration."""
    stop = start + SLICE_CALLS
    if stop < len(calls):
        asyncio.get_running_loop().call_soon(end_in_slices, calls, end, stop)
    for call in calls[start:stop]:
        end(call)
