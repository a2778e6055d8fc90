"""Forwarding of the requests that only the leader can answer. Raft itself forwards proposals and reads."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from raftkv import errors
from raftkv.raft import NodeId
from raftkv.replica.runtime.protocols import RaftView, Until
from raftkv.transport.peer.client import NoAnswer

TIMER_SECONDS = 0.001
"""Resolution of the event loop's timers. A shorter wait may end before its clock has advanced."""
RETRY_SECONDS = 0.05
"""Pause before the same leader is asked again."""


@dataclass(eq=False, repr=False)
class Forwarder:
    """Runs requests at the leader, and follows leadership from member to member for up to `timeout_seconds`."""

    node: RaftView
    until: Until
    timeout_seconds: float

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._attempts: dict[asyncio.Timeout, NodeId] = {}
        """Repeatable calls in progress, each as the timeout that ends it, and the leader that was called."""

    async def at_leader[T](
        self, here: Callable[[], Awaitable[T]], there: Callable[[NodeId, float], Awaitable[T]], *, repeatable: bool
    ) -> T:
        """Return the leader's answer to a request. After NotLeader, which means that nothing was done, try again.

        Args:
            here: answers the request if this member leads.
            there: calls another member, given its ID and the remaining time (seconds).
            repeatable: whether the request may take effect twice. If so, it is also repeated after an unknown outcome,
                and as soon as another member leads.

        Raises:
            Timeout: no leader has answered in time.
            NoLeader: instead of Timeout, if the request is repeatable and no leader is known.
            TimeoutDueToConnectionLost: the request is not repeatable, and its outcome is unknown.
        """
        deadline = self._loop.time() + self.timeout_seconds
        while (left := deadline - self._loop.time()) > TIMER_SECONDS:
            if leader := self.node.leader:
                call = here() if leader == self.node.id else there(leader, left)
                try:
                    if not repeatable:
                        return await call
                    with suppress(NoAnswer, errors.Timeout, TimeoutError):
                        return await self._while_leading(leader, call, deadline)
                except errors.NotLeader:
                    pass
                except NoAnswer as error:
                    raise errors.TimeoutDueToConnectionLost from error
            await self._pause(leader, deadline)
        raise errors.NoLeader if repeatable and not self.node.leader else errors.Timeout

    def redirect(self) -> None:
        """End the repeatable calls to previous leaders, which may be stalled or dead."""
        if self._attempts and self.node.leader:
            for attempt in [attempt for attempt, leader in self._attempts.items() if leader != self.node.leader]:
                del self._attempts[attempt]
                if not attempt.expired():
                    attempt.reschedule(self._loop.time())

    async def _pause(self, asked: NodeId, deadline: float) -> None:
        """Wait for a new leader, or until the one that was `asked` may be asked again."""
        left = deadline - self._loop.time()
        await self.until(lambda: self.node.leader != asked, min(left, RETRY_SECONDS) if asked else left)

    async def _while_leading[T](self, leader: NodeId, call: Awaitable[T], deadline: float) -> T:
        """Await a call. Raise TimeoutError at the deadline, or when another member leads."""
        async with asyncio.timeout_at(deadline) as attempt:
            self._attempts[attempt] = leader
            try:
                return await call
            finally:
                self._attempts.pop(attempt, None)
