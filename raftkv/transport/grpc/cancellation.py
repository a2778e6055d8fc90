"""Cancelling a call from outside: at its deadline, after the client disconnected, or when the server stops."""

import asyncio
from typing import Any, Final, Self

from raftkv.load.scheduler import Scheduler
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import parse_timeout

RESOLUTION_SECONDS: Final = 0.02
"""Granularity of deadlines: a call ends up to this much too late. That is harmless, because clients enforce their own
deadlines, and the server only ends work that nobody waits for."""
NEAR_SECONDS: Final = 60.0
"""Maximum time until a deadline that shares a timer with others. A later deadline gets its own timer."""


class CancelScope:
    """Cancels the future that a call waits for, at most once, and remembers the reason.

    The reason distinguishes this cancellation from others. Call `close` when the call ends.
    """

    __slots__ = ("_future", "_groups", "_reason", "_timer")

    def __init__(self) -> None:
        self._future: asyncio.Future[Any] | None = None
        self._reason: Exception | None = None
        self._groups: tuple[dict[CancelScope, None], ...] = ()
        self._timer: asyncio.TimerHandle | None = None

    def __call__(self, reason: Exception) -> None:
        """End the call with this error, unless it already has one."""
        if self._reason is None and self._future is not None:
            self._reason = reason
            self._future.cancel()

    @property
    def future(self) -> asyncio.Future[Any] | None:
        """The task or future that the call waits for; None after `close`."""
        return self._future

    def join(self, group: dict[CancelScope, None]) -> None:
        """Join a group of calls that may be cancelled together, until `close`."""
        self._groups = (*self._groups, group)
        group[self] = None

    def expire(self) -> None:
        """End the call because its deadline has passed."""
        self(deadline_exceeded())

    def expire_at(self, deadline: float) -> None:
        """End the call at a loop time (seconds) with a timer of its own, unless `close` is called earlier."""
        self._timer = asyncio.get_running_loop().call_at(deadline, self.expire)

    def close(self) -> None:
        """Ignore later reasons, and leave all groups. Safe to call twice."""
        self._future = None
        for group in self._groups:
            group.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()


class TaskCancelScope(CancelScope):
    """Cancels the task of a call while it is inside a `with` block, which then raises the reason."""

    __slots__ = ()

    def __enter__(self) -> Self:
        self._future = asyncio.current_task()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: object) -> None:
        self.close()
        reason, self._reason = self._reason, None
        # The garbage collector may close an abandoned call when no loop is running.
        task = asyncio.current_task() if kind is asyncio.CancelledError else None
        if reason is not None and task is not None and task.uncancel() == 0:
            try:
                raise reason from None
            finally:
                # Break the reference cycle of the error and this frame, which would wait for the garbage collector.
                del reason


class Deadlines:
    """The deadlines of all calls, on few timers.

    Most calls have a deadline and end long before it. A timer for each would cost more than the rest of the call's
    overhead, so deadlines are rounded up to multiples of `RESOLUTION_SECONDS`, and equal ones share a timer.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._groups: dict[int, dict[CancelScope, None]] = {}

    def add(self, deadline: float, scope: CancelScope) -> None:
        """End a call at a loop time (seconds), unless its scope is closed earlier."""
        slot = int(deadline / RESOLUTION_SECONDS) + 1
        group = self._groups.get(slot)
        if group is None:
            loop = asyncio.get_running_loop()
            if deadline - loop.time() > NEAR_SECONDS:
                # Use a timer that ends with the call. A group lives until its deadline, so clients could pile up groups
                # by choosing distant deadlines.
                scope.expire_at(deadline)
                return
            group = self._groups[slot] = {}
            loop.call_at(slot * RESOLUTION_SECONDS, self._expire, slot)
        scope.join(group)

    def _expire(self, slot: int) -> None:
        self._scheduler.end_calls(list(self._groups.pop(slot)), lambda scope: scope.expire())


def deadline_of(timeout: bytes) -> float:
    """Return the loop time at which a call with this grpc-timeout ends.

    Raises:
        StatusError: the timeout is 0 or malformed.
    """
    seconds = parse_timeout(timeout)
    if not seconds:
        raise deadline_exceeded()
    return asyncio.get_running_loop().time() + seconds


def deadline_exceeded() -> StatusError:
    """Return the status of a call whose deadline has passed."""
    return StatusError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
