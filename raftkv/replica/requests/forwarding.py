"""Forwarding of the requests that only the leader can answer. Raft itself forwards proposals and reads."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from raftkv import errors
from raftkv.raft import NodeId
from raftkv.replica.runtime.protocols import RaftView
from raftkv.transport.peer.client import NoAnswer

T = TypeVar("T")
RETRY_SECONDS = 0.05


class Forwarder:
    """Runs requests at the leader, and follows leadership from member to member for up to `timeout_seconds`."""

    def __init__(self, node: RaftView, timeout_seconds: float) -> None:
        self._node = node
        self._timeout_seconds = timeout_seconds
        self._loop = asyncio.get_running_loop()
        self._attempts: dict[asyncio.Timeout, NodeId] = {}
        """Repeatable calls in progress, each as the timeout that ends it, and the leader that was called."""

    async def at_leader(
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
        deadline = self._loop.time() + self._timeout_seconds
        while (left := deadline - self._loop.time()) > 0:
            if leader := self._node.leader:
                call = here() if leader == self._node.id else there(leader, left)
                try:
                    if not repeatable:
                        return await call
                    with suppress(NoAnswer, errors.Timeout, TimeoutError):
                        return await self._while_leading(leader, call, deadline)
                except errors.NotLeader:
                    pass
                except NoAnswer as error:
                    raise errors.TimeoutDueToConnectionLost from error
            if self._loop.time() < deadline:
                await asyncio.sleep(RETRY_SECONDS)
        raise errors.NoLeader if repeatable and not self._node.leader else errors.Timeout

    def redirect(self) -> None:
        """End the repeatable calls to previous leaders, which may be stalled or dead."""
        if self._attempts and self._node.leader:
            for attempt in [attempt for attempt, leader in self._attempts.items() if leader != self._node.leader]:
                del self._attempts[attempt]
                if not attempt.expired():
                    attempt.reschedule(self._loop.time())

    async def _while_leading(self, leader: NodeId, call: Awaitable[T], deadline: float) -> T:
        """Await a call. Raise TimeoutError at the deadline, or when another member leads."""
        async with asyncio.timeout_at(deadline) as attempt:
            self._attempts[attempt] = leader
            try:
                return await call
            finally:
                self._attempts.pop(attempt, None)
