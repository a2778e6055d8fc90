"""Whether this member's history yields to another one, or was kept by an operator (docs/decisions/0043).

Both facts are only ever added, so the members of a history agree by merging what they know, even without a quorum.
`raftkv.server.member.yielding` finds, exchanges and saves them.
"""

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
    member: int = 0
    """The member at whose URL that history has answered; 0: its leader has called, or `kept`."""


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
        """Add facts, and take account of the members that have been removed since the last call."""
        news = set(filter(self.is_news, facts))
        self.facts |= news
        kept = {one.history for one in self.facts if one.kept}
        yields_to = tuple(sorted({one.history for one in self.facts if not self._is_outdated(one)} - kept))
        if news or yields_to != self.yields_to:
            self.yields_to = yields_to
            for listener in self._listeners:
                listener()

    def _is_outdated(self, fact: Fact) -> bool:
        """Return whether a fact comes from an old member list. A member may be forced freely once it is removed."""
        membership = self._membership
        is_replaced = any(fact.member in one.predecessors for one in membership.lineages.values())
        return membership.is_removed(fact.member) and not is_replaced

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
