"""The leader as this member knows it: waiting for one, ending calls that require one, and transferring leadership."""

import asyncio
import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from raftkv import errors
from raftkv.load.scheduler import Scheduler
from raftkv.raft import NodeId, RaftNode, Role
from raftkv.replica.runtime.protocols import Until
from raftkv.system.timeouts import TRANSFER_TIMEOUT_SECONDS

logger = logging.getLogger(__name__)

DOUBT_TICKS = 3
"""Ticks without a sign of a quorum after which the leader is in doubt. A heartbeat is due at every tick."""


@dataclass(eq=False, repr=False)
class Leadership:
    """Tracks the current leader."""

    node: RaftNode
    wake: Callable[[], None]
    until: Until
    scheduler: Scheduler
    timeout_seconds: float
    """The timeout of a request."""
    election_ticks: int
    """The election timeout in ticks."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        # etcd ends streams that require a leader after three election timeouts without one.
        self._max_leaderless_ticks = 3 * self.election_ticks
        self.changes = 0
        """Leaders seen, for metrics."""
        self.in_doubt = False
        """Whether a leader is known, but at the last tick had shown no sign of a quorum for `DOUBT_TICKS`."""
        # A dict, not a set: calls end in the order in which they started, which makes runs reproducible.
        self.calls: dict[Any, None] = {}
        """Callbacks that end the streams of clients that require a leader; each takes the error."""
        self._silent: set[NodeId] = set()
        """Peers to which messages are being lost."""
        self._led_by = 0
        self._lost_at = float("-inf")
        self._leaderless_ticks = 0
        self._waiters: dict[asyncio.Future[None], bool] = {}
        """Futures that complete when a leader is known; True: they have no time limit."""

    async def wait(self, *, indefinitely: bool = True) -> None:
        """Wait until a leader is known. Give up after three leaderless election timeouts, unless `indefinitely`.

        Raises:
            NoLeader: there has been no leader for too long.
            Timeout: there has been no leader since this member started.
        """
        if not self.node.leader:
            await self._wait(indefinitely)

    async def wait_for_quorum(self) -> None:
        """Wait until a leader is known, and not `in_doubt`."""
        if not self.node.leader or self.in_doubt:
            await self._wait(True)

    async def _wait(self, indefinitely: bool) -> None:
        future = self._loop.create_future()
        self._waiters[future] = indefinitely
        try:
            await future
        finally:
            self._waiters.pop(future, None)

    def changed(self, leader: NodeId) -> None:
        """Record the new leader; 0: there is none."""
        self.in_doubt = False
        if leader:
            self.changes += 1
            self._leaderless_ticks = 0
            if leader == self.node.id:
                logger.info("member %x became the leader in term %d", leader, self.node.term)
            else:
                logger.info("member %x follows leader %x in term %d", self.node.id, leader, self.node.term)
            self._wake_waiters()
        else:
            self._lost_at = self._loop.time()
            logger.info("member %x has no leader in term %d", self.node.id, self.node.term)
        self._led_by = leader

    def lost_contact(self, peer: NodeId) -> None:
        """Record that messages to a peer are being lost, so that it is not chosen as a successor."""
        self._silent.add(peer)

    def heard_from(self, peer: NodeId) -> None:
        """Record that a message from a peer has arrived."""
        self._silent.discard(peer)

    def _wake_waiters(self) -> None:
        self.scheduler.end_calls(list(self._waiters), self._wake_waiter)

    def _wake_waiter(self, waiter: asyncio.Future[None]) -> None:
        if self.node.leader and not waiter.done():
            waiter.set_result(None)

    def tick(self) -> None:
        """Update `in_doubt`, and end `calls` when there has been no leader for too many ticks.

        Ticks are counted, not seconds: while a member is suspended, no leader can reach it.
        """
        # Test `_led_by` rather than `node.leader`, which is already cleared in the tick that starts an election.
        # `changed` is only called after that tick.
        if self._led_by:
            self.in_doubt = self.node.ticks_since_quorum() >= DOUBT_TICKS
            if not self.in_doubt:
                # This also covers a leader that was lost and returned between two runs of the Ready loop, for which
                # `changed` is not called.
                self._wake_waiters()
            return
        self._leaderless_ticks += 1
        if self._leaderless_ticks < self._max_leaderless_ticks:
            return
        ends = list(self.calls)
        self.calls.clear()
        error = self._leaderless_error()
        self.scheduler.end_calls(ends, lambda end: end(error()))
        impatient = [future for future, indefinitely in self._waiters.items() if not indefinitely]
        self.scheduler.end_calls(impatient, self._give_up)

    def _give_up(self, waiter: asyncio.Future[None]) -> None:
        if not self._led_by and not waiter.done():
            waiter.set_exception(self._leaderless_error())

    def _leaderless_error(self) -> type[errors.EtcdError]:
        # Return Timeout until the first leader is seen: etcd's client resumes a watch after Timeout, but gives it up
        # after NoLeader. It also resumes with etcd, whose members accept no connections before their first leader.
        return errors.NoLeader if self.changes else errors.Timeout

    def timeout_error(self) -> errors.EtcdError:
        """Return the error for a proposal whose time is up."""
        if self._loop.time() - self._lost_at < self.timeout_seconds:
            return errors.TimeoutDueToLeaderFail()
        return errors.Timeout()

    async def transfer(self, target: NodeId) -> None:
        """Transfer leadership to a voter and wait until this member follows it (dissertation section 3.10).

        Raises:
            NotLeader: this member does not lead.
            BadLeaderTransferee: the target is not a voter.
            TimeoutLeaderTransfer: the target did not take over within the timeout of a request.
        """
        if self.node.role is not Role.LEADER:
            raise errors.NotLeader
        if target not in self.node.conf_state.voters:
            raise errors.BadLeaderTransferee
        if not await self._transfer(target, lambda leader: leader == target, self.timeout_seconds):
            raise errors.TimeoutLeaderTransfer

    async def transfer_leadership(self, among: Collection[NodeId] | None = None) -> None:
        """If this member leads, transfer leadership to the most advanced reachable voter, and wait for it briefly.

        A voter whose disk is stalled comes last. `among` limits the choice.
        """
        node = self.node
        followers, limit = node.followers(), node.config.election_ticks
        # Exclude unreachable voters: their logs may still be complete, but they cannot take over.
        candidates = sorted({*node.conf_state.voters} - {node.id, *self._silent})
        candidates = [voter for voter in candidates if among is None or voter in among]
        if node.role is Role.LEADER and candidates:
            target = max(candidates, key=lambda voter: (followers[voter].disk_ticks < limit, followers[voter].match))
            logger.info("transferring leadership to member %x", target)
            await self._transfer(target, lambda leader: leader not in (0, node.id), TRANSFER_TIMEOUT_SECONDS)

    async def _transfer(self, target: NodeId, done: Callable[[NodeId], bool], seconds: float) -> bool:
        """Transfer leadership, and wait until `done` accepts the current leader. Return False if the time is up."""
        self.node.transfer_leader(target)
        self.wake()
        return await self.until(lambda: done(self.node.leader), seconds)
