"""Whether this member's history yields to another one, or was kept by an operator (docs/decisions/0043).

Both facts are only ever added, so the members of a history agree by merging what they know, even without a quorum.
`raftkv.server.member.yielding` finds, exchanges and saves them.
"""

import hashlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.state.membership import Membership

SAVE_SECONDS = 60.0
"""Maximum time for which `keep` waits for the disk."""


class Fact(NamedTuple):
    """What is known about another history."""

    history: str
    kept: bool = False
    """True: this history never yields to that one. False: it has a reason to."""
    url: int = 0
    """The `url_hash` of the peer URL at which that history has answered; 0: its leader has called, or `kept`."""
    listed_at: int = 0
    """Log index since which that URL had been in the member list."""


def url_hash(url: str) -> int:
    """Return a hash of 64 bits, which stands for a URL in the name of a file."""
    return int.from_bytes(hashlib.sha256(url.encode()).digest()[:8], "big")


class Standing:
    """The facts that one member knows about other histories."""

    def __init__(self, membership: Membership, until: Until) -> None:
        """Begin without facts. `membership` is only read, and `until` waits for a condition."""
        self._membership = membership
        self._until = until
        self._listeners: list[Callable[[], None]] = []
        self.facts: set[Fact] = set()
        self._saved: set[Fact] = set()
        self.yields_to: tuple[str, ...] = ()
        """The histories to which this one yields, sorted."""

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever `facts` or `yields_to` change."""
        self._listeners.append(listener)

    @property
    def current(self) -> list[Fact]:
        """The facts that no later member list has made void, sorted."""
        return sorted(one for one in self.facts if not self._is_outdated(one))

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
        kept = {one.history for one in self.facts if one.kept}
        yields_to = tuple(sorted({one.history for one in self.current} - kept))
        if news or yields_to != self.yields_to:
            self.yields_to = yields_to
            for listener in self._listeners:
                listener()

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
        """Stop yielding for good, durably. Return the histories to which this one has yielded.

        Raises:
            StatusError: FAILED_PRECONDITION, if it yields to none.
            Timeout: the decision is in force, but the disk has not recorded it in time.
        """
        others = self.yields_to
        if not others:
            raise StatusError(Code.FAILED_PRECONDITION, "raftkv: this member does not yield to another history")
        self.add(Fact(one, kept=True) for one in others)
        if not await self._until(lambda: not self.unsaved, SAVE_SECONDS):
            raise errors.Timeout
        return others
