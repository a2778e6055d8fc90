"""The rule for NOSPACE alarms: only a voter that keeps up with the log may hold one (docs/decisions/0033).

The alarm stops the puts of the whole cluster until its member clears it, which that member does only after it has
applied the alarm. So a member that cannot apply entries raises none. If it stops following the log after it has raised
one, the leader clears it.
"""

import asyncio
import contextlib
import logging

from raftkv.protocol.overload import Overloaded
from raftkv.raft import NodeId, RaftNode
from raftkv.raft.progress import Progress
from raftkv.replica.runtime.protocols import Proposer
from raftkv.replica.state.alarms import Alarms, clear_alarm

logger = logging.getLogger(__name__)

ABSENT_ELECTIONS = 10
"""Election timeouts after which a member that is silent, or waits for its disk, loses its alarm."""


class AlarmOwners:
    """Decides whether this member may raise NOSPACE, and as the leader, whether the others may keep theirs."""

    def __init__(self, node: RaftNode, alarms: Alarms, *, propose: Proposer) -> None:
        """Start by assuming that this member may need a snapshot. `node` and `alarms` are only read."""
        self._node = node
        self._alarms = alarms
        self._propose = propose
        self._absent_ticks = ABSENT_ELECTIONS * node.config.election_ticks
        self._doubted_at = node.log.last_index
        """End of the log when this member last had a reason to think that it needs a snapshot."""
        self._clearing: asyncio.Future[list[bytes]] | None = None

    def may_raise(self) -> bool:
        """Return whether this member is a voter that follows the log.

        A follower is not told that it needs a snapshot until one arrives. An entry that it has accepted since it
        started, lost its leader or was offered a snapshot shows that it needs none.
        """
        node = self._node
        follows = node.log.last_index != self._doubted_at and node.disk.ticks < self._absent_ticks
        return follows and node.id in node.conf_state.voters

    def doubt(self) -> None:
        """Keep this member from raising NOSPACE until it accepts another entry, because it may need a snapshot."""
        self._doubted_at = self._node.log.last_index

    def tick(self) -> None:
        """As the leader, clear an alarm that its member cannot clear."""
        if not self._node.leader:
            self.doubt()
        if self._clearing is not None and not self._clearing.done():
            return
        for member, progress in self._node.followers().items():
            if self._alarms.is_automatic(member) and (reason := self._obstacle(member, progress)):
                # Refused while too many proposals are waiting: the next tick tries again.
                with contextlib.suppress(Overloaded):
                    self._clearing = clear_alarm(self._propose, member, reason)
                    self._clearing.add_done_callback(lambda done: done.cancelled() or done.exception())
                return

    def _obstacle(self, member: NodeId, progress: Progress) -> str:
        """Return why a member may not keep its alarm; empty if it may."""
        if member not in self._node.conf_state.voters:
            return "is a learner"
        if progress.needs_snapshot(self._node.log.snapshot_index):
            return "needs a snapshot"
        if max(progress.observed_silence, progress.disk_ticks) >= self._absent_ticks:
            return "no longer follows the log"
        return ""
