"""Linearizable reads that wait until the leader has confirmed its leadership (dissertation section 6.4)."""

from collections.abc import Callable
from dataclasses import dataclass, field

from .configuration import NodeId


@dataclass(slots=True)
class Read:
    """A read to confirm: its requester, its context, and the commit index when it arrived."""

    context: bytes
    requester: NodeId
    index: int


@dataclass(eq=False, repr=False, slots=True)
class Round:
    """Reads confirmed by one round of heartbeats, and the followers that have acknowledged it."""

    reads: list[Read]
    acks: set[NodeId] = field(default_factory=set)


class ReadRounds:
    """The rounds in progress during one leader's term, oldest first.

    Rounds are identified by a number that is never reused within the term, not by the context of a request, which may
    repeat. So a delayed acknowledgement confirms its own round or none. It also confirms all older rounds, because the
    follower still followed this leader after they had started.

    Invariants:
    1. A read joins a round only until the first heartbeat of that round has been returned in a Ready.
    """

    def __init__(self) -> None:
        self._rounds: dict[bytes, Round] = {}
        self._number = 0
        self._open: Round | None = None

    def add(self, read: Read, leader: NodeId) -> bytes | None:
        """Add a read to the round whose heartbeats are still unsent, or start a new round.

        Return the name of a new round, which the caller must send as the context of heartbeats; otherwise None.
        """
        if self._open is not None:
            self._open.reads.append(read)
            return None
        self._number += 1
        name = self._number.to_bytes(8, "big")
        self._open = self._rounds[name] = Round([read], {leader})
        return name

    def announced(self) -> None:
        """Record that heartbeats have been returned in a Ready: later reads need another round."""
        self._open = None

    def newest(self) -> bytes:
        """Return the name of the latest round in progress, or an empty name."""
        return next(reversed(self._rounds), b"")

    def acknowledge(
        self, name: bytes, follower: NodeId, wins: Callable[[set[NodeId]], bool]
    ) -> tuple[list[Read], set[NodeId]]:
        """Count an acknowledgement. Return the reads that it confirms, oldest first, and the followers that
        acknowledged them."""
        answered = self._rounds.get(name)
        if answered is None:
            return [], set()
        answered.acks.add(follower)
        if not wins(answered.acks):
            return [], answered.acks
        confirmed: list[Read] = []
        for older in list(self._rounds):
            confirmed += self._rounds.pop(older).reads
            if older == name:
                break
        if self._open is answered:
            self._open = None
        return confirmed, answered.acks
