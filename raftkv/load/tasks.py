"""Cooperative tasks: generators for work that may be too long for one event loop iteration.

A task does one small step at a time, yields what that step cost, and finally returns its result. Unlike an
`asyncio.Task`, it does not know the event loop: its caller adds up the costs and decides when to pause. The same code
therefore serves a small request at once and a large one over many iterations (docs/explanations/overload.md).

A step that needs the disk yields a job instead. Its caller runs the job in a thread, and continues when it is done.

Costs are counted, not measured, so that tests and simulations are deterministic. One unit is the work for one small
key, about a microsecond.
"""

from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from itertools import islice
from typing import Any, Final, Generic, TypeVar

from sortedcontainers import SortedList

T = TypeVar("T")

Job = Callable[[], None]
"""Blocking work that the next step needs."""
Task = Generator[int | Job, None, T]
"""A cooperative task. It yields the cost of each step, or a job, and returns a `T`. Close it if it does not finish."""

LARGE: Final = -1
"""Marker that a task yields before it collects a large result, so that its caller can limit how many do so at once."""
BATCH_ITEMS: Final = 256
"""Maximum number of keys, or similar items, per step."""
OPERATION_COST: Final = 8
"""Cost of handling one message of a request, such as a compare or an operation of a transaction."""
SORT_COST: Final = 3
"""Cost of sorting one item."""
BYTES_PER_UNIT: Final = 4096
"""Number of bytes that cost one unit to copy."""


def reserve(size: int) -> int:
    """Return the marker that a task yields before it allocates `size` bytes for its result. Its caller may make it
    wait, or end it. Markers are negative, unlike costs.

    >>> reserved_bytes(reserve(100))
    100
    """
    return LARGE - size


def reserved_bytes(marker: int) -> int:
    """Return the size that was passed to `reserve`."""
    return LARGE - marker


def finish(task: Task[T]) -> T:
    """Run a task and its jobs to the end now, and return its result."""
    try:
        while True:
            step = next(task)
            if not isinstance(step, int):
                step()
    except StopIteration as end:
        result: T = end.value
        return result


def advance(task: Task[object], budget: int) -> tuple[int | None, Job | None]:
    """Run a task until it ends, needs a job, or has spent the budget.

    Return (remaining budget, None) if the task has ended, (None, job) if it needs a job, and (None, None) if the budget
    is spent.
    """
    for step in task:
        if not isinstance(step, int):
            return None, step
        if step > 0:
            budget -= step
        if budget <= 0:
            return None, None
    return budget, None


def batches(items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split items into batches, one for each step."""
    for start in range(0, len(items), BATCH_ITEMS):
        yield items[start : start + BATCH_ITEMS]


class Ranking(Generic[T]):
    """Sorts items batch by batch. A single sort of a million items would block the event loop, also from a thread.

    >>> ranking = Ranking[int](limit=3, descending=True)
    >>> ranking.add([2, 9, 4]), ranking.add([7, 1])
    (3, 0)
    >>> ranking.take(), ranking.take()
    ([9, 7, 4], [])
    """

    def __init__(self, *, limit: int = 0, descending: bool = False) -> None:
        """Keep only the first `limit` items of the order; 0: all."""
        self._items: SortedList[Any] = SortedList()
        self._limit = limit
        self._descending = descending
        self._first, self._last = (-1, 0) if descending else (0, -1)

    def add(self, items: Sequence[Any]) -> int:
        """Add a batch of items. Return by how many items the ranking has grown."""
        kept, limit = self._items, self._limit
        before = len(kept)
        if limit and before == limit:
            last = kept[self._last]
            items = [item for item in items if (item > last) == self._descending]
        kept.update(sorted(items, reverse=self._descending)[: limit or None])
        while limit and len(kept) > limit:
            kept.pop(self._last)
        return len(kept) - before

    def take(self, max_items: int = BATCH_ITEMS) -> list[T]:
        """Remove and return the first batch of items; empty if none are left."""
        kept = self._items
        return [kept.pop(self._first) for _ in range(min(max_items, len(kept)))]


def in_order(items: Collection[bytes], max_items: int) -> Iterator[tuple[list[bytes], int]]:
    """Sort items in steps. Yield a batch of the result and the cost of each step.

    A batch has at most `max_items` items. The batches are empty until all items have been sorted.
    """
    if len(items) <= max_items:
        yield sorted(items), len(items)
        return
    ordered: SortedList[bytes] = SortedList()
    unsorted = iter(items)
    while some := list(islice(unsorted, max_items)):
        ordered.update(some)
        yield [], SORT_COST * len(some)
    rest = iter(ordered)
    while some := list(islice(rest, max_items)):
        yield some, len(some)
