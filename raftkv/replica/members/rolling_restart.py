"""Lets members that all want to restart do so one at a time (raftkv/supervision/daemon.py).

A member announces its wish, and then asks the other voters for theirs. Of two that do so together, at least one sees
the other's wish, withdraws its own, and tries again after a random pause. This needs no clock, and writes nothing.
"""

import asyncio
import logging
import random
from dataclasses import dataclass

from raftkv.pb.peer_pb2 import DescribeRequest, RestartState
from raftkv.raft import NodeId, RaftNode
from raftkv.replica.members.probes import CALL_SECONDS, READ_SECONDS, Prober
from raftkv.replica.runtime.protocols import Until
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)

MAX_PAUSE_SECONDS = 1.0
"""Longest pause between two attempts."""
ABSENT_SECONDS = 120.0
"""Time after which a voter that does not serve counts as down, rather than as restarting."""
LEADERLESS_SECONDS = 10.0
"""Time without a leader after which a restart can do no harm. New settings may be what the cluster lacks."""


@dataclass(eq=False, repr=False)
class RollingRestart:
    """Makes and answers the calls of `Peer.DescribeRestart`."""

    node: RaftNode
    prober: Prober
    peers: PeerClient
    until: Until
    rng: random.Random

    def __post_init__(self) -> None:
        self._restarting = False

    async def wait_until_dispensable(self) -> None:
        """Wait until the cluster can spare this member. The caller must then stop it, because others now wait."""
        node, clock = self.node, asyncio.get_running_loop().time
        served_at: dict[NodeId, float] = {}
        reported = ""
        while await self.until(lambda: bool(node.leader), LEADERLESS_SECONDS) and node.id in node.conf_state.voters:
            self._restarting = True
            others = [voter for voter in node.conf_state.voters if voter != node.id]
            states = dict(zip(others, await asyncio.gather(*map(self._ask, others)), strict=True))
            serving = {voter for voter in others if states[voter].serving}
            served_at = dict.fromkeys(others, clock()) | served_at | dict.fromkeys(serving, clock())
            awaited = [voter for voter in others if voter not in serving]
            if node.conf_state.has_quorum(serving):
                awaited = [voter for voter in awaited if clock() - served_at[voter] < ABSENT_SECONDS]
            if not awaited and not any(state.restarting for state in states.values()):
                break
            self._restarting = False
            if awaited and reported != (names := ", ".join(f"{voter:x}" for voter in awaited)):
                logger.warning("the restart waits until these members serve or are removed: %s", names)
                reported = names
            await asyncio.sleep(self.rng.uniform(0, MAX_PAUSE_SECONDS))
        self._restarting = True

    async def _ask(self, voter: NodeId) -> RestartState:
        try:
            return await self.peers.call(voter, rpcs.DESCRIBE_RESTART, DescribeRequest(), timeout=CALL_SECONDS)
        except NoAnswer:
            return RestartState()

    async def answer(self) -> RestartState:
        """Return whether this member serves, and whether it is about to restart."""
        # A member reads even while its log is stalled, but cannot take the caller's place in a quorum then.
        log, commit = self.node.log, self.node.log.commit
        reads, writes = await asyncio.gather(
            self.prober.can_read(), self.until(lambda: log.durable >= commit, READ_SECONDS)
        )
        serving = reads and writes and not self.node.recovering
        return RestartState(serving=serving, restarting=self._restarting)
