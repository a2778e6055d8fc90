"""Runs reads and other cooperative tasks (`raftkv.load.tasks`) within their shares of each event loop iteration.

Heartbeats, lease renewals and writes are served between two iterations, however large and however many the reads are.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any

from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.fair_queue import FairQueue
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import MAX_LARGE_READS, Share
from raftkv.load.scheduler import Group, Scheduler
from raftkv.load.tasks import LARGE, Job, Task, reserved_bytes
from raftkv.protocol.status import StatusError
from raftkv.replica.runtime.protocols import RunJob
from raftkv.store.mvcc import StoreReplacedError

type Owner = ResponseAllocation | Account
"""Holds the memory of a read. An allocation keeps it for the response, and an account only until the read ends."""

MAX_JOBS = 64
"""Maximum number of jobs that are passed to the threads. Entries and watchers need the same threads, and must not wait
for a backlog of reads."""


def _at_once(job: Job, then: Callable[[], None]) -> None:
    job()
    then()


def _use(owner: Owner) -> ResponseAllocation:
    """Return the allocation that a read releases when it ends."""
    if isinstance(owner, Account):
        return ResponseAllocation(owner)
    owner.retain()
    return owner


class _Read:
    __slots__ = ("allocation", "begin", "future", "required", "task")

    def __init__(
        self,
        begin: Callable[[], Task[Any]],
        future: asyncio.Future[Any],
        allocation: ResponseAllocation,
        required: bool = False,
    ) -> None:
        self.allocation = allocation
        self.begin = begin
        self.required = required
        self.future = future
        self.task = begin()


@dataclass(eq=False, repr=False)
class ReadScheduler:
    """Starts each read at once, and continues the unfinished ones round-robin.

    Invariants:
    1. An unfinished read is in `_running`, in `_waiting`, in `_reading`, in `_queued` or in `_starved`.
    2. `_large` holds the other reads that have yielded `LARGE`, up to `MAX_LARGE_READS`. `_waiting` is empty if
       `_large` is.
    3. `_queued` is empty unless `_reading` holds `MAX_JOBS` reads.
    """

    memory: MemoryBudget
    groups: Scheduler
    budget: int | None = None
    """Replaces the shares of reads, for tests and the simulation."""
    run_job: RunJob = _at_once
    """Runs disk reads. The default blocks the event loop."""

    def __post_init__(self) -> None:
        self._reading: dict[_Read, None] = {}
        """The reads whose jobs have been passed to the threads."""
        self._queued: OrderedDict[_Read, Job] = OrderedDict()
        """The reads whose jobs wait for a place in `_reading`. They are dropped as soon as they are cancelled."""
        if self.budget is not None:
            for group in (self.groups.new_reads, self.groups.checks, self.groups.long_reads):
                group.share, group.left = Share(self.budget, growth=group.share.growth), self.budget
        self._running: deque[_Read] = deque()
        self._large: set[_Read] = set()
        self._waiting = FairQueue[_Read]()
        """The reads that wait for a place in `_large`. Accounts take turns."""
        self._starved: dict[_Read, None] = {}
        """The reads that wait for memory."""

    @property
    def waiting_for_memory(self) -> int:
        """Number of reads that wait for memory."""
        return len(self._starved)

    def run[T](self, begin: Callable[[], Task[T]], owner: Owner) -> asyncio.Future[T]:
        """Run the task that `begin` returns. Return a future for its result or error.

        The future of a small read is usually done already. Cancelling it ends the read. `begin` is called again if a
        snapshot replaces the store during the read. `owner` receives the memory that the task reserves.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.start(begin, future, owner)
        return future

    def start(
        self,
        begin: Callable[[], Task[Any]],
        future: asyncio.Future[Any],
        owner: Owner,
        *,
        required: bool = False,
    ) -> None:
        """Like `run`, for an existing future. The first step always runs now, so it should be a cheap one.

        Args:
            begin: returns the task.
            future: gets its result or error.
            owner: receives the memory that the task reserves.
            required: whether it belongs to a write that has taken effect. It may then wait for memory, but is never
                refused.
        """
        self._begin(_Read(begin, future, _use(owner), required), self.groups.new_reads)

    def run_check[T](self, begin: Callable[[], Task[T]]) -> asyncio.Future[T]:
        """Like `run`, for the check of a transaction. Checks have a share of their own, which no read can spend.

        A check reserves no memory, so it needs no owner.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._begin(_Read(begin, future, _use(Account(self.memory))), self.groups.checks)
        return future

    def fail_all(self, error: Callable[[], Exception]) -> None:
        """End every unfinished read when the member stops."""
        waiting = chain.from_iterable(self._waiting.groups.values())
        for read in (*self._running, *waiting, *self._reading, *self._queued, *self._starved):
            read.task.close()
            read.allocation.stop_waiting()
            read.allocation.release()
            if not read.future.done():
                read.future.set_exception(error())
        self._running.clear()
        self._waiting = FairQueue()
        self._reading.clear()
        self._queued.clear()
        self._starved.clear()
        self._large.clear()

    def _begin(self, read: _Read, group: Group) -> None:
        group.spend(group.left - self._advance(read, group.left))

    def _schedule(self, read: _Read) -> None:
        self._running.append(read)
        self.groups.long_reads.defer(self._continue)

    def _continue(self) -> int:
        if not self._running:
            return 0
        read, left = self._running.popleft(), self.groups.long_reads.left
        if not read.future.done():
            return left - self._advance(read, left)
        read.task.close()
        self._ended(read)
        return 0

    def _advance(self, read: _Read, left: int) -> int:
        """Run at least one step, and more until the budget is spent. Return what is left of it."""
        try:
            while True:
                cost = next(read.task)
                if not isinstance(cost, int):
                    self._submit(read, cost)
                    return left
                if cost >= 0:
                    left -= cost
                elif cost != LARGE:
                    if not self._reserve(read, reserved_bytes(cost)):
                        return left
                elif read in self._large or self._has_place(read):
                    self._large.add(read)
                elif not read.allocation.bytes:
                    # A read that holds memory continues, because the large ones may be waiting for that memory.
                    self._waiting.add(read, (read.allocation.account,))
                    return left
                if left <= 0:
                    self._schedule(read)
                    return left
        except StopIteration as end:
            read.future.set_result(end.value)
        except StoreReplacedError:
            read.allocation.resize(0)
            read.task = read.begin()
            self._schedule(read)
            return left
        except Exception as error:
            read.task.close()
            # The traceback refers to the future, so keeping it would create a reference cycle.
            read.future.set_exception(error.with_traceback(None) if isinstance(error, StatusError) else error)
        self._ended(read)
        return left

    def _has_place(self, read: _Read) -> bool:
        account = read.allocation.account
        is_first = all(other.allocation.account is not account for other in self._large)
        may_take = is_first or not account.crowds_out(self.memory.limits.page_bytes)
        return may_take and len(self._large) < MAX_LARGE_READS

    def _reserve(self, read: _Read, size: int) -> bool:
        """Return whether a read may allocate `size` bytes now. Errors are those of `ResponseAllocation.reserve`."""
        if read.allocation.reserve(size, partial(self._wait_ended, read), required=read.required):
            return True
        self._starved[read] = None
        read.future.add_done_callback(partial(self._cancel_wait, read))
        return False

    def _wait_ended(self, read: _Read, error: Exception | None) -> None:
        del self._starved[read]
        if error is not None and not read.future.done():
            read.future.set_exception(error)
        self._schedule(read)

    def _cancel_wait(self, read: _Read, _: object) -> None:
        if read in self._starved:
            read.allocation.stop_waiting()
            self._wait_ended(read, None)

    def _submit(self, read: _Read, job: Job) -> None:
        if len(self._reading) < MAX_JOBS:
            self._reading[read] = None
            self.run_job(job, partial(self._resume, read))
        else:
            self._queued[read] = job
            read.future.add_done_callback(partial(self._drop, read))

    def _drop(self, read: _Read, _: object) -> None:
        if self._queued.pop(read, None) is not None:
            self._schedule(read)

    def _resume(self, read: _Read) -> None:
        if read in self._reading:
            del self._reading[read]
            self._schedule(read)
            if self._queued:
                following, job = self._queued.popitem(last=False)
                self._submit(following, job)

    def _ended(self, read: _Read) -> None:
        read.allocation.release()
        if read in self._large:
            self._large.remove(read)
            self._fill_place()

    def _fill_place(self) -> None:
        for queue in self._waiting.groups.values():
            if self._has_place(read := next(iter(queue))):
                self._waiting.end_turn(read)
                self._waiting.discard(read)
                self._large.add(read)
                self._schedule(read)
                return
