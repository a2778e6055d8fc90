"""Whether this member's history is superseded, or was kept by an operator (docs/decisions/0043).

Both facts are only ever added, so the members of a history agree by merging what they know, even without a quorum.
`raftkv.server.member.supersession` finds, exchanges and saves them.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import EntryKind, NodeId, RaftNode
from raftkv.replica.members.precedence import Phase, Side
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer.histories import AGREED_ID, FORCED

SAVE_SECONDS = 60.0
"""Maximum time for which `keep` waits for the disk."""


class Fact(NamedTuple):
    """What is known about another history."""

    history: str
    kept: bool = False
    """True: that history never supersedes this one. False: there is a reason why it does."""
    url: int = 0
    """The `url_hash` of the peer URL at which that history has answered; 0: it was not a listed one, or `kept`."""
    listed_at: int = 0
    """Log index since which that URL had been in the member list."""


def url_hash(url: str) -> int:
    """Return a hash of 64 bits, which stands for a URL in the name of a file."""
    return int.from_bytes(hashlib.sha256(url.encode()).digest()[:8], "big")


def decode_facts(facts: Iterable[peer_pb2.HistoryFact]) -> list[Fact]:
    """Return the facts that another member has sent, except those whose ID would not fit the name of a file."""
    return [Fact(one.history, one.kept, one.url, one.listed_at) for one in facts if AGREED_ID.fullmatch(one.history)]


def described_side(answer: peer_pb2.Description) -> Side:
    """Return the history of a member that has answered `Peer.Describe`. An unknown phase counts as grown."""
    facts = decode_facts(answer.facts)
    phase = Phase(answer.phase) if answer.phase in tuple(Phase) else Phase.GROWN
    return Side(answer.identity.history, answer.identity.ancestors, phase, bool(_unkept(facts)), _kept(facts))


def _kept(facts: Iterable[Fact]) -> set[str]:
    return {one.history for one in facts if one.kept}


def _unkept(facts: list[Fact]) -> tuple[str, ...]:
    return tuple(sorted({one.history for one in facts} - _kept(facts)))


class Standing:
    """The facts that one member knows about other histories."""

    def __init__(self, node: RaftNode, membership: Membership, applied: Callable[[], int], until: Until) -> None:
        """Begin without facts.

        Args:
            node: provides the log, and is only read.
            membership: is only read.
            applied: returns the applied index.
            until: waits for a condition.
        """
        self._node = node
        self._membership = membership
        self._applied = applied
        self._until = until
        self._listeners: list[Callable[[], None]] = []
        self.facts: set[Fact] = set()
        self._saved: set[Fact] = set()
        self.superseded_by: tuple[str, ...] = ()
        """The histories that supersede this one, sorted."""
        self.starting = False
        """Whether this member serves nothing yet, because it was forced and must first ask its former peers."""
        self._started = asyncio.Event()
        self._is_stranger: dict[NodeId, bool] = {}
        """For each member that has answered since the start: whether its last answer was from another history."""

    def begin(self, history: str, saved: list[Fact]) -> None:
        """Continue with the facts that are on the disk. `history` is the ID in the log."""
        self.saved(saved)
        self.add(saved)
        if history.startswith(FORCED) and self.phase is not Phase.GROWN:
            self.starting = True
            self._notify()

    def finish_start(self) -> None:
        """Record that the former peers have been asked."""
        self.starting = False
        self._started.set()
        self._notify()

    async def started(self) -> None:
        """Wait until this member is not `starting`."""
        if self.starting:
            await self._started.wait()

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()

    @property
    def phase(self) -> Phase:
        """The phase of this history. Unapplied entries count, because other members call before the log is replayed."""
        log, applied, own = self._node.log, self._applied(), self._node.id
        if applied < log.snapshot_index:
            return Phase.GROWN
        alone = self._membership.was_always_alone(own)
        for entry in log.slice(applied + 1, log.last_index + 1):
            if entry.kind is EntryKind.CONF_CHANGE:
                change = log_pb2.ConfChange.FromString(entry.data)
                alone = own == change.sole.ID or (alone and change.HasField("update"))
        return Phase.GROWN if not alone else Phase.STARTING if self.starting else Phase.ALONE

    def side(self, history: str, ancestors: tuple[str, ...]) -> Side:
        """Return this member's history, which has this ID and these ancestors, as the rules see it."""
        return Side(history, ancestors, self.phase, bool(self.superseded_by), _kept(self.facts))

    def note_answer(self, member: NodeId, *, is_stranger: bool) -> None:
        """Record whether the process at the URL of a member has another history."""
        if member in self._membership.peers:
            self._is_stranger[member] = is_stranger

    @property
    def displaced(self) -> list[NodeId]:
        """The other members at whose URLs a stranger last answered, sorted. Starting it again may split the cluster."""
        recorded = {one.url for one in self.current}
        return sorted(
            member
            for member, urls in self._membership.peers.items()
            if member != self._node.id and self._is_stranger.get(member, not recorded.isdisjoint(map(url_hash, urls)))
        )

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever `facts`, `superseded_by` or `starting` change."""
        self._listeners.append(listener)

    @property
    def current(self) -> list[Fact]:
        """The facts that no later member list has made void, sorted."""
        return sorted(one for one in self.facts if not self._is_outdated(one))

    @property
    def encoded_facts(self) -> list[peer_pb2.HistoryFact]:
        """The `current` facts, as they are sent to other members."""
        return [peer_pb2.HistoryFact(**one._asdict()) for one in self.current]

    @property
    def unsaved(self) -> list[Fact]:
        """The facts that are not durable yet, sorted."""
        return sorted(self.facts - self._saved)

    def saved(self, facts: Iterable[Fact]) -> None:
        """Record that some facts are durable."""
        self._saved.update(facts)

    def is_news(self, fact: Fact) -> bool:
        """Return whether `add` would keep a fact."""
        return fact not in self.facts and not self._is_outdated(fact)

    def add(self, facts: Iterable[Fact] = ()) -> None:
        """Add facts, and take account of the changes to the member list since the last call."""
        news = set(filter(self.is_news, facts))
        self.facts |= news
        superseded_by = _unkept(self.current)
        if news or superseded_by != self.superseded_by:
            self.superseded_by = superseded_by
            self._notify()

    def _is_outdated(self, fact: Fact) -> bool:
        """Return whether a fact comes from an old member list. Anything may run at a URL that has left the list.

        A URL that is listed again has another index, so it does not revive the fact. A fact from a newer list than
        this member's counts until this member can judge it.
        """
        membership = self._membership
        if not fact.url or membership.changed_at < fact.listed_at:
            return False
        return all((url_hash(url), index) != (fact.url, fact.listed_at) for url, index in membership.listed_at.items())

    async def keep(self) -> tuple[str, ...]:
        """Keep this history for good, durably. Return the histories that have superseded it.

        Raises:
            StatusError: FAILED_PRECONDITION, if it is not superseded.
            Timeout: the decision is in force, but the disk has not recorded it in time.
        """
        others = self.superseded_by
        if not others:
            raise StatusError(Code.FAILED_PRECONDITION, "raftkv: this member's history is not superseded")
        self.add(Fact(one, kept=True) for one in others)
        if not await self._until(lambda: not self.unsaved, SAVE_SECONDS):
            raise errors.Timeout
        return others
