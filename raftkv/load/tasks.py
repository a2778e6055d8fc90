"""Cooperative tasks: generators for work that may be too long for one event loop iteration.

A task does one small step at a time, yields what that step cost, and finally returns its result. Unlike an
`asyncio.Task`, it does not know the event loop: its caller adds up the costs and decides when to pause. The same code
therefore serves a small request at once and a large one over many iterations (docs/architecture.md#overload).

A step that needs the disk yields a job instead. Its caller runs the job in a thread, and continues when it is done.

Costs are counted, not measured, so that tests and simulations are deterministic. One unit is the work for one small
key, about a microsecond.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from itertools import islice
from typing import Any, Final

type Job = Callable[[], None]
"""Blocking work that the next step needs."""
type Task[T] = Generator[int | Job, None, T]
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
_PAGE_ITEMS: Final = 1024
"""Number of items above which a page of a `Ranking` is split."""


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


def finish[T](task: Task[T]) -> T:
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


def batches[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split items into batches, one for each step."""
    for start in range(0, len(items), BATCH_ITEMS):
        yield items[start : start + BATCH_ITEMS]


class Ranking[T]:
    """Sorts items batch by batch. A single sort of a million items would block the event loop, also from a thread.

    Items go to pages of adjacent ranks, and a page is sorted only when it is split or taken. All items must be added
    before the first is taken.

    >>> ranking = Ranking[int](limit=3, descending=True)
    >>> ranking.add([2, 9, 4]), ranking.add([7, 1])
    (3, 0)
    >>> ranking.take(), ranking.take()
    ([9, 7, 4], [])
    """

    def __init__(self, *, limit: int = 0, descending: bool = False) -> None:
        """Keep only the first `limit` items of the order; 0: all."""
        self._pages: list[list[Any]] = [[]]
        self._bounds: list[Any] = []
        """The lowest item that each page after the first may hold."""
        self._count = 0
        self._limit = limit
        self._descending = descending
        self._first, self._last = (-1, 0) if descending else (0, -1)
        self._next: list[Any] = []
        """The next items to take, in order."""

    def add(self, items: Sequence[Any]) -> int:
        """Add a batch of items. Return by how many items the ranking has grown."""
        pages, bounds, before = self._pages, self._bounds, self._count
        if self._limit and before == self._limit:
            last = pages[self._last][self._last]
            items = [item for item in items if (item > last) == self._descending]
        fullest = 0
        for item in items:
            at: int = bisect_right(bounds, item)
            pages[at].append(item)
            if len(pages[at]) > len(pages[fullest]):
                fullest = at
        # One split makes room for more than a batch, and keeps the step short even if all pages fill up together.
        if len(pages[fullest]) > _PAGE_ITEMS:
            self._split(fullest)
        self._count += len(items)
        if items and 0 < self._limit <= self._count:
            self._trim()
        return self._count - before

    def _split(self, at: int) -> None:
        page = self._pages[at]
        page.sort()
        half = len(page) // 2
        self._pages[at : at + 1] = [page[:half], page[half:]]
        self._bounds.insert(at, page[half])

    def _trim(self) -> None:
        """Drop the items beyond the limit, and leave the last page sorted."""
        pages = self._pages
        while self._count - len(pages[self._last]) >= self._limit:
            self._count -= len(pages.pop(self._last))
            self._bounds.pop(self._last)
        page, excess = pages[self._last], self._count - self._limit
        page.sort()
        pages[self._last] = page[excess:] if self._descending else page[: len(page) - excess]
        self._count = self._limit

    def take(self, max_items: int = BATCH_ITEMS) -> list[T]:
        """Remove and return the first batch of items; empty if none are left."""
        while len(self._next) < max_items and self._pages:
            page = self._pages.pop(self._first)
            page.sort(reverse=self._descending)
            self._next += page
        taken, self._next = self._next[:max_items], self._next[max_items:]
        return taken


def in_order(items: Collection[bytes], max_items: int) -> Iterator[tuple[list[bytes], int]]:
    """Sort items in steps. Yield a batch of the result and the cost of each step.

    A batch has at most `max_items` items. The batches are empty until all items have been sorted.
    """
    if len(items) <= max_items:
        yield sorted(items), len(items)
        return
    ranking: Ranking[bytes] = Ranking()
    unsorted = iter(items)
    while some := list(islice(unsorted, max_items)):
        ranking.add(some)
        yield [], SORT_COST * len(some)
    while some := ranking.take(max_items):
        yield some, len(some)
