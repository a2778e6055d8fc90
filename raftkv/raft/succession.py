"""The order in which followers succeed a leader whose process has died.

All followers notice the death at the same moment, so random timeouts cannot keep their campaigns apart. They all ask
for pre-votes at once instead, and the requests decide who continues: the member with the most recent log, and of those
the one with the lowest ID. These rules only withhold pre-votes and delay campaigns, so they cannot affect safety.

A follower considers its leader down when the leader's urgent stream has ended, and an attempt to connect has failed.
Members that have not made the same observation ignore its request, so a minority cannot depose a running leader. A
failover then takes a reconnection, a pre-vote, a vote and the first commit, and waits for no timer. No guarantee rests
on a timeout: reads and renewals ask a quorum, and a new leader starts the timers of leases after every renewal that its
predecessor confirmed.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from .configuration import NodeId
from .log import RaftLog
from .messages import RequestVote

PRE_VOTE_TIMEOUT_TICKS: Final = 2
"""Ticks after which a pre-candidate stops waiting for silent voters. Two, because the first tick may come at once."""


class Succession:
    """One follower's attempt to replace a dead leader. It ends with the term, when a leader is known, or after an
    election timeout."""

    def __init__(self, own: NodeId, dead: NodeId, log: RaftLog) -> None:
        self._own = own
        self._dead = dead
        self._log = log
        self.ticks = 0
        """Ticks since the death was reported."""

    def precedes(self, rival: RequestVote) -> bool:
        """Whether this member comes before the sender of a vote request in the order of succession."""
        own = (self._log.last_term, self._log.last_index, -self._own)
        return own > (rival.last_log_term, rival.last_log_index, -rival.sender)

    def awaits(self, voters: Iterable[NodeId], votes: Mapping[NodeId, bool]) -> bool:
        """Whether a pre-candidate must wait although a quorum has granted its pre-vote.

        It waits for the pre-votes of all surviving voters, for up to `PRE_VOTE_TIMEOUT_TICKS`. A quorum does not single
        out one successor: in a cluster of five, the second in order gets a quorum too.
        """
        return self.ticks < PRE_VOTE_TIMEOUT_TICKS and not all(
            votes.get(voter) for voter in voters if voter != self._dead
        )
