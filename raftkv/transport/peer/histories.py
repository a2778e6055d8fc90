"""History IDs, and the rule for which of them may belong to the same history (docs/design.md#histories).

    founded-R, forced-R   R is random
    (empty)               a founder that has not learned its ID yet
    restored-H            a restored member that has not learned its ID yet; H is the hash of what was restored
    restored-H-R-T        the ID on which restored members have agreed; R is random, and T the term of its entry

Until a restored member has learned its ID, its calls carry a *claim*, which also tells what its log holds:

    restored-H-R-T?       the first candidate in its log, which may not be committed
    restored-H--T?        no candidate; T is the term of its last entry

Each restore begins another history, even with the same data. If m3 stopped before m2 first started, however, an m2 that
is restored again adopts m3's ID. A restored member that has never started joins the restore that reaches it first. A
founder that stopped before it learned its history is accepted by any later founding with the same flags. A forced
history also records the histories from which it was forced.
"""

import hashlib
import re
from typing import NamedTuple

FOUNDED, RESTORED, FORCED = "founded-", "restored-", "forced-"
"""Prefixes of history IDs, which tell how a history began."""
AGREED_ID = re.compile(r"(founded|forced|restored-[0-9a-f]{16})-[0-9a-f]{16}(-[0-9]{1,20})?")
"""The form of an ID that `is_agreed`."""
_RESTORED = re.compile(r"restored-(\w*)(?:-(\w*)-([0-9]{1,20})\??)?")


def history_id(origin: str, seed: bytes) -> str:
    """Return `origin`, such as `FOUNDED`, followed by a hash of `seed`.

    >>> history_id(RESTORED, b"")
    'restored-e3b0c44298fc1c14'
    """
    return origin + hashlib.sha256(seed).hexdigest()[:16]


def candidate_id(history: str, seed: bytes) -> str:
    """Return a candidate for the ID of a founding or a restore. `history` is the ID with which the member began."""
    return history_id(f"{history}-" if history else FOUNDED, seed)


def agreed_id(candidate: str, term: int) -> str:
    """Return the ID that a candidate becomes if it is the first one in the log. `term` is that of its entry."""
    return f"{candidate}-{term}" if candidate.startswith(RESTORED) else candidate


def claim(history: str, uncommitted: str, last_term: int) -> str:
    """Return the claim of a restored member with the hash `history`, from the first ID in its log, if there is one."""
    return f"{uncommitted}?" if uncommitted else f"{history}--{last_term}?"


def is_agreed(history: str) -> bool:
    """Return whether a member with this ID or claim knows the ID of its history.

    >>> [is_agreed(one) for one in ("", "founded-1", "restored-1", "restored-1-a-2?", "restored-1-a-2")]
    [False, True, False, False, True]
    """
    if history.startswith(RESTORED):
        return history.count("-") == 3 and not history.endswith("?")
    return bool(history)


class _Restored(NamedTuple):
    hash: str
    candidate: str
    term: int
    agreed: bool


def _restored(history: str) -> _Restored | None:
    found = _RESTORED.fullmatch(history)
    return found and _Restored(found[1], found[2] or "", int(found[3] or 0), is_agreed(history))


def _may_follow(one: _Restored, other: _Restored) -> bool:
    """Return whether Raft can safely give the first member the log of the other one.

    Two restores use the same terms for different entries, which Raft would take for equal ones. It does replace the
    entries of earlier terms, and the empty entry with which a leader begins is the same in both.
    """
    return not one.agreed and (one.term < other.term or (one.term == other.term and not one.candidate))


def same_history(one: str, other: str) -> bool:
    """Return whether two members with these IDs or claims may belong to the same history.

    >>> same_history("", "founded-01"), same_history("", "restored-01"), same_history("founded-01", "founded-02")
    (True, False, False)
    >>> [same_history("restored-1-a-2", f"restored-1{end}") for end in ("", "--2?", "-a-2?", "-b-2?", "--3?", "-b-3")]
    [True, True, True, False, False, False]
    """
    if one == other:
        return True
    if not one or not other:
        return (one or other).startswith(FOUNDED)
    first, second = _restored(one), _restored(other)
    if first is None or second is None or first.hash != second.hash:
        return False
    is_equal = (first.candidate, first.term) == (second.candidate, second.term)
    return is_equal or _may_follow(first, second) or _may_follow(second, first)
