"""The queue in which calls wait for memory. A member has one for each priority."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial

from raftkv.load.fair_queue import FairQueue
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import END_COST, ENDINGS, EVICT_SECONDS, WAIT_SECONDS, Priority

_GATHER_SECONDS = 0.005
"""Delay from a release until the next round of attempts. A busy member releases memory all the time."""
_ATTEMPT_SECONDS = 0.000_05
"""Further delay for each attempt of the last round, so that thousands of them do not occupy the event loop."""
_ROUND_CALLS = ENDINGS.cost // END_COST
"""Maximum number of calls that one round serves. Their tasks all run in the next iteration."""

type Outcome = bool | Exception
"""How a wait has ended: whether an attempt has succeeded, or the error that an attempt or an eviction has raised."""


@dataclass(eq=False, repr=False, slots=True)
class Wait:
    """One call's place in a queue."""

    lane: Hashable
    """Identifies the connection, and what the call needs memory for. The calls of a lane are served in order."""
    attempt: Callable[[], bool]
    """Tries to get the memory."""
    evict: Callable[[], None]
    """Called after every `EVICT_SECONDS`."""
    then: Callable[[Outcome], None] = lambda _: None
    """Called at the end of the wait. It may only schedule work."""
    uncounted_bytes: int = 0
    """Memory that the call holds without an allocation. Only such calls fill the queue, and can be dropped from it."""
    patient: bool = False
    """Whether it keeps waiting when it is overdue."""
    overdue: bool = False
    deadline: float = 0.0
    """Loop time (seconds) from which it is overdue; by default, `WAIT_SECONDS` after it has first joined a queue."""


class WaitQueue:
    """Lanes take turns. A lane whose first call does not fit is skipped, unless that call blocks the queue.

    An exception in a callback of a `Wait` ends only that wait.
    """

    def __init__(self, memory: MemoryBudget) -> None:
        self._memory = memory
        self._loop = asyncio.get_running_loop()
        self._waits = FairQueue[Wait]()
        self._timers: dict[Wait, asyncio.TimerHandle] = {}
        self._lane_bytes = Counter[Hashable]()
        self.size_bytes = 0
        self._scheduled = False
        self._attempts = 0
        self.blocked = False
        """Set by an attempt that finds its part of the reserve used up. No call may borrow until the next round."""

    def __len__(self) -> int:
        return len(self._waits)

    def add(self, wait: Wait) -> None:
        """Append a call. A full queue drops the newest call of its longest lane, which may be this one."""
        wait.deadline = wait.deadline or self._loop.time() + WAIT_SECONDS
        self._waits.add(wait, (wait.lane,))
        self._count(wait.lane, wait.uncounted_bytes)
        self._start_timer(wait)
        while self.size_bytes > self._memory.limits.waiting_bytes:
            longest = max((wait.lane, *self._lane_bytes), key=self._lane_bytes.__getitem__)
            self._end(next(reversed(self._waits.groups[longest])), False)
        self._schedule()

    def remove(self, wait: Wait) -> None:
        """Withdraw a call, if it still waits."""
        if wait in self._waits:
            self._waits.discard(wait)
            self._timers.pop(wait).cancel()
            self._count(wait.lane, -wait.uncounted_bytes)
            self._schedule()

    async def until_served(self, wait: Wait) -> bool:
        """Let a task wait, in place of `Wait.then`. Return whether an attempt has succeeded, or raise its error."""
        served: asyncio.Future[bool] = self._loop.create_future()
        wait.then = partial(_settle, served)
        # A cancelled task leaves the queue an iteration later, when its allocation may have been released already.
        attempt = wait.attempt
        wait.attempt = lambda: served.cancelled() or attempt()
        self.add(wait)
        try:
            return await served
        finally:
            wait.attempt = attempt
            self.remove(wait)

    def _count(self, lane: Hashable, change: int) -> None:
        self.size_bytes += change
        self._lane_bytes[lane] += change
        if not self._lane_bytes[lane]:
            del self._lane_bytes[lane]

    def _end(self, wait: Wait, outcome: Outcome) -> None:
        self.remove(wait)
        try:
            wait.then(outcome)
        except Exception as error:
            self._report(error)

    def _fail(self, wait: Wait, error: Exception) -> None:
        if wait in self._waits:
            self._end(wait, error)
        else:
            # The callback has withdrawn its own call, for example by resetting its stream.
            self._report(error)

    def _report(self, error: Exception) -> None:
        self._loop.call_exception_handler({"message": "error in a call that has waited for memory", "exception": error})

    def _start_timer(self, wait: Wait) -> None:
        due = self._loop.time() + EVICT_SECONDS
        expires = not wait.overdue and due >= wait.deadline
        self._timers[wait] = self._loop.call_at(wait.deadline if expires else due, self._still_waiting, wait, expires)

    def _still_waiting(self, wait: Wait, expires: bool) -> None:
        if expires and not wait.patient:
            self._end(wait, False)
            return
        wait.overdue |= expires
        self._start_timer(wait)
        try:
            wait.evict()
        except Exception as error:
            self._fail(wait, error)
        # The process may have shrunk without any release.
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_later(_GATHER_SECONDS + _ATTEMPT_SECONDS * min(self._attempts, len(self)), self._take_turns)

    def _take_turns(self) -> None:
        self.blocked = False
        lanes, attempts, before = deque(self._waits.groups.values()), 0, len(self)
        while lanes and not self.blocked and before - len(self) < _ROUND_CALLS:
            lane = lanes.popleft()
            attempts += 1
            if lane and self._take_turn(next(iter(lane))):
                lanes.append(lane)
        self._attempts, self._scheduled = attempts, False
        if len(self) < before:
            self._schedule()
        elif self._waits:
            self._memory.wake_on_release(self._schedule)

    def _take_turn(self, wait: Wait) -> bool:
        """Make one attempt, and return whether the call has left the queue."""
        try:
            if not wait.attempt():
                return False
            self._waits.end_turn(wait)
        except Exception as error:
            self._fail(wait, error)
        else:
            self._end(wait, True)
        return True


def _settle(served: asyncio.Future[bool], outcome: Outcome) -> None:
    if isinstance(outcome, Exception):
        if served.done():
            raise outcome
        served.set_exception(outcome)
    elif not served.done():
        served.set_result(outcome)


def queue_of(memory: MemoryBudget, priority: Priority) -> WaitQueue:
    """Return a member's queue for a priority."""
    if priority not in memory.queues:
        memory.queues[priority] = WaitQueue(memory)
    queue: WaitQueue = memory.queues[priority]
    return queue
