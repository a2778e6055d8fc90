"""A leader whose disk is stalled transfers its leadership to a member with a much faster one.

Such a leader still sends heartbeats, so no follower starts an election. But it cannot change the members or flush its
store, and it applies only a limited amount of entries. After that it cannot confirm the renewal of a lease or answer
its own clients. The transfer needs no write on its disk. It does need the votes of a quorum of the others, so the
leader stays unless their disks work: an election on slow disks only adds an outage.

1. A disk is stalled when a write of the log has taken an election timeout.
2. A stalled leader transfers only if a quorum of the other voters is not stalled, and is four times as fast.
3. That quorum must first acknowledge an empty entry, because an idle follower cannot know that its disk has stalled.
4. A member that has stalled within the last 60 election timeouts takes over only from a stall of three election
   timeouts. Short stalls on all disks therefore move leadership to each member at most once in that time.
5. A member with a slow disk lengthens its election timeout, so fast ones campaign first, and an election on slow disks
   has time to finish. A stalled member refuses a transfer. It may still campaign in the end, because its log may be the
   only complete one.

Renewals, and writes through healthy members, pause for the transfer. Afterwards, writes and linearizable reads through
the stalled member time out. If a quorum needs the stalled disk, nothing is committed, but reads and renewals continue.
Only the renewal of a lease with a checkpoint waits.
"""

import logging
from contextlib import suppress

from raftkv.raft import NodeId, Progress, ProgressState, ProposalDropped, RaftNode, Role

logger = logging.getLogger(__name__)

SPEED_RATIO = 4
"""Factor by which a follower's writes must be faster than the stalled one."""
RELAPSE_ELECTIONS = 3
"""Election timeouts that a stall must last before a member that has recently stalled itself may take over."""
MAX_RETRY_ELECTIONS = 16
"""Maximum election timeouts between two attempts. The pause doubles, because an attempt blocks proposals."""


class StalledLeaderPolicy:
    """Transfers leadership away from a stalled disk.

    Invariants:
    1. The probe, the attempts and the pause belong to one late write of one term's leader.
    """

    def __init__(self, node: RaftNode) -> None:
        """Create the policy for `node`, which it may ask to append an empty entry and to transfer leadership."""
        self._node = node
        self._election_ticks = node.config.election_ticks
        self._probe_index = 0
        """Index of an empty entry appended during the stall. A follower that holds it has a working disk."""
        self._attempts: list[NodeId] = []
        self._pause_ticks = 0
        self._explained = False

    def tick(self, blocked_ticks: int) -> None:
        """Work towards a transfer if this member leads and its disk is stalled: probe the followers, then choose one.

        `blocked_ticks` is the time by which the oldest write in progress is late.
        """
        node = self._node
        if node.role is not Role.LEADER or blocked_ticks < self._election_ticks:
            self._probe_index, self._attempts, self._pause_ticks = 0, [], 0
            # Keep the flag while stalls recur, so that a series of slow writes causes only one warning.
            self._explained = self._explained and node.disk.stalled_recently
            return
        if self._pause_ticks:
            self._pause_ticks -= 1
            return
        voters = node.conf_state.voters
        faster = {
            peer: progress
            for peer, progress in node.followers().items()
            if peer in voters and self._is_faster(progress, blocked_ticks)
        }
        if not node.conf_state.has_quorum(faster):
            self._explain(blocked_ticks)
        elif not self._probe_index:
            with suppress(ProposalDropped):
                node.propose([b""])
                self._probe_index = node.log.last_index
        elif self._probe_succeeded(faster) and (successor := self._choose(faster, blocked_ticks)):
            logger.warning("transferring leadership to member %x, because the disk is stalled", successor)
            node.transfer_leader(successor)
            self._pause_ticks = self._election_ticks * min(2 ** len(self._attempts), MAX_RETRY_ELECTIONS)
            self._attempts.append(successor)

    def _is_faster(self, follower: Progress, blocked_ticks: int) -> bool:
        """Whether a follower responds, and its disk is not stalled and much faster than ours."""
        # Assume the worst: the follower's write may have continued since its last response, and may have lasted one
        # tick more than it has counted.
        ticks = follower.disk_ticks + follower.silent_ticks
        return ticks <= self._election_ticks and SPEED_RATIO * (ticks + 1) <= blocked_ticks

    def _probe_succeeded(self, faster: dict[NodeId, Progress]) -> bool:
        """Whether a quorum of these followers has written the probe, and so can write its votes.

        A follower that waits for a snapshot counts without it: only our successor can send that snapshot.
        """
        return self._node.conf_state.has_quorum(
            {
                peer
                for peer, follower in faster.items()
                if follower.match >= self._probe_index or follower.state is ProgressState.SNAPSHOT
            }
        )

    def _choose(self, faster: dict[NodeId, Progress], blocked_ticks: int) -> NodeId:
        """Return the best successor, or 0 if none of these followers may take over yet."""
        long = blocked_ticks >= RELAPSE_ELECTIONS * self._election_ticks
        ranked = [
            (self._attempts.count(peer), follower.stalled_recently, -follower.match, follower.disk_ticks, peer)
            for peer, follower in faster.items()
            if follower.match >= self._probe_index and (long or not follower.stalled_recently)
        ]
        if not ranked:
            return 0
        *_, best = min(ranked)
        return best

    def _explain(self, blocked_ticks: int) -> None:
        # Warn only about a long stall: as it continues, followers with somewhat slow disks may still qualify.
        if not self._explained and blocked_ticks >= RELAPSE_ELECTIONS * self._election_ticks:
            self._explained = True
            logger.warning("keeping leadership despite the stalled disk: no quorum of other voters has faster disks")
