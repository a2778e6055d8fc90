"""Whether this member's history is superseded (docs/design.md#histories).

The members of a history tell each other what they have found, so they agree even without a quorum.
`raftkv.server.member.supersession` applies the rules, exchanges the results and saves them.
"""

import hashlib
from collections.abc import Callable
from typing import NamedTuple

from raftkv.pb import peer_pb2
from raftkv.raft import NodeId
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer.histories import AGREED_ID


class Successor(NamedTuple):
    """A history that supersedes this member's, and where it was found."""

    history: str
    url: int = 0
    """The `url_hash` of the listed peer URL at which it has answered; 0: its leader has called."""
    listed_at: int = 0
    """Log index since which that URL had been in the member list."""


def url_hash(url: str) -> int:
    """Return a hash of 64 bits, which stands for a URL in the name of a file."""
    return int.from_bytes(hashlib.sha256(url.encode()).digest()[:8], "big")


def decode_successor(sent: peer_pb2.Successor) -> Successor | None:
    """Return what another member has sent; None if it is unset, or its ID would not fit the name of a file."""
    return Successor(sent.history, sent.url, sent.listed_at) if AGREED_ID.fullmatch(sent.history) else None


class Standing:
    """What one member knows about other histories."""

    def __init__(self, membership: Membership) -> None:
        """Begin as a member that is not superseded. `membership` is only read."""
        self._membership = membership
        self._listeners: list[Callable[[], None]] = []
        self._found: list[Successor] = []
        self.successor: Successor | None = None
        """The history that supersedes this one; None if none does. Of several, the first that was found."""
        self._strangers: set[NodeId] = set()

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever `successor` changes."""
        self._listeners.append(listener)

    @property
    def encoded(self) -> peer_pb2.Successor | None:
        """The `successor`, as it is sent to other members."""
        return self.successor and peer_pb2.Successor(**self.successor._asdict())

    def update(self, found: Successor | None = None) -> None:
        """Record a successor, and take account of the changes to the member list since the last call."""
        if found and found not in self._found:
            self._found.append(found)
        self._found = [one for one in self._found if not self._is_void(one)]
        before, self.successor = self.successor, next(iter(self._found), None)
        if self.successor != before:
            for listener in self._listeners:
                listener()

    def _is_void(self, found: Successor) -> bool:
        """Return whether a lagging member has found a successor at a URL that has left the list since.

        A URL that is listed again has another index, so it revives nothing. A successor from a newer list than this
        member's counts until this member has that list.
        """
        membership = self._membership
        if not found.url or membership.changed_at < found.listed_at:
            return False
        return (found.url, found.listed_at) not in {(url_hash(url), at) for url, at in membership.listed_at.items()}

    def note_answer(self, member: NodeId, *, is_stranger: bool) -> None:
        """Record whether the process at the URL of a member has another history."""
        (self._strangers.add if is_stranger else self._strangers.discard)(member)

    @property
    def displaced(self) -> list[NodeId]:
        """The other members at whose URLs a stranger last answered, sorted. Starting it again may split the cluster."""
        return sorted(self._strangers & self._membership.peers.keys())
