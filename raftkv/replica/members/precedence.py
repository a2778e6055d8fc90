"""Which of two histories with one cluster ID supersedes the other when they meet (docs/decisions/0043).

The rules use neither I/O nor a clock. scripts/histories_table.py derives the table of all pairs from them.
"""

from collections.abc import Collection
from enum import Enum, IntEnum
from typing import NamedTuple


class Phase(IntEnum):
    """How far a history has come. Of two siblings, the one in the lower phase is superseded."""

    STARTING = 1
    """Its only voter was forced, and has not finished asking its former peers since its start."""
    ALONE = 2
    """Its only voter has never had another member in this history."""
    GROWN = 3
    """It has, or has had, more than one member."""


class Side(NamedTuple):
    """A history, as one of its members describes it."""

    history: str
    ancestors: Collection[str] = ()
    phase: Phase = Phase.GROWN
    superseded: bool = False
    kept_against: Collection[str] = ()


class Contact(Enum):
    """How a member has met another history."""

    LISTED_URL = "it has answered at a URL in this member's list"
    FORMER_URL = "it has answered at the URL of a peer that this member had before its forced start"
    LEADER = "its leader has called, and lists this member"


def is_superseded(own: Side, other: Side, contact: Contact) -> bool:
    """Return whether meeting the history `other` is a reason to consider `own` superseded.

    >>> old, forced = Side("founded-1"), Side("forced-2", ["founded-1"], Phase.ALONE)
    >>> is_superseded(old, forced, Contact.LISTED_URL), is_superseded(forced, old, Contact.LEADER)
    (True, False)
    >>> is_superseded(forced, old._replace(kept_against=["forced-2"]), Contact.FORMER_URL)
    True
    """
    if other.history == own.history or other.history in own.kept_against:
        return False
    if contact is Contact.LISTED_URL:
        return own.history in other.ancestors
    if own.phase is Phase.GROWN:
        return False
    if contact is Contact.LEADER:
        return not other.superseded and other.history not in own.ancestors
    if own.history in other.kept_against:
        return True
    return _are_rivals(own, other) and (own.phase, own.history) < (other.phase, other.history)


def must_wait(own: Side, other: Side) -> bool:
    """Return whether a forced member that starts must ask a former peer again, because that one starts too.

    The other one may have missed this member, and be about to serve.
    """
    return other.phase is Phase.STARTING and _are_rivals(own, other)


def _are_rivals(own: Side, other: Side) -> bool:
    """Return whether two histories are siblings, and neither is superseded.

    A copy that was forced from a forced history shares its ancestors too, but must not stop it.
    """
    is_related = other.history == own.history or other.history in own.ancestors or own.history in other.ancestors
    return not (is_related or own.superseded or other.superseded) and any(
        one in other.ancestors for one in own.ancestors
    )
