"""Gaps: the revisions that a restore or a forced start has skipped.

The cluster before it may have used those revisions for changes that are lost. A client that asks for one has seen such
changes, so it gets etcd's "compacted", and reads everything again. The history on both sides of a gap stays readable.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from raftkv.store.engine import META, Tables

SKIPPED_REVISIONS: Final = 10**9
"""Allowance for the revisions of lost writes: more than a day of 10,000 writes per second."""
GAPS: Final = b"revision_gaps"
"""Name of the gaps in the metadata. A store without gaps lacks it."""
_GAP: Final = struct.Struct(">qq")


class Gap(NamedTuple):
    """Two readable revisions with the same keys. The revisions strictly between them were skipped."""

    before: int
    after: int


def encode_gaps(gaps: Iterable[Gap]) -> bytes:
    """Encode gaps for a store's metadata or a snapshot file."""
    return b"".join(_GAP.pack(*gap) for gap in gaps)


def decode_gaps(encoded: bytes) -> list[Gap]:
    """Decode the result of `encode_gaps`.

    Raises:
        struct.error: it is truncated.
    """
    return list(map(Gap._make, _GAP.iter_unpack(encoded)))


def stored_gaps(tables: Tables) -> list[Gap]:
    """Return the gaps of the store in these tables, oldest first."""
    return decode_gaps(tables.get(META, GAPS) or b"")


def past_gap(gaps: Sequence[Gap], revision: int) -> int:
    """Return the end of the gap that has skipped a revision, or the revision itself if none has.

    >>> [past_gap([Gap(5, 100)], revision) for revision in (5, 6, 99, 101)]
    [5, 100, 100, 101]
    """
    for before, after in gaps:
        if before < revision < after:
            return after
    return revision


def count_back(gaps: Sequence[Gap], revision: int, count: int) -> int:
    """Return the revision that lies `count` writes before `revision`, which must not be before the end of a gap.

    >>> [count_back([Gap(5, 100)], 102, count) for count in (2, 3)]
    [100, 4]
    """
    target = revision - count
    for before, after in reversed(gaps):
        if target < after:
            target -= after - before
    return target


def count_writes(gaps: Sequence[Gap], first: int, last: int) -> int:
    """Return the number of writes after revision `first`, up to `last`, which must not be before the end of a gap.

    >>> [count_writes([Gap(5, 100)], first, 102) for first in (4, 50, 101)]
    [3, 2, 1]
    """
    return last - first - sum(after - max(before, first) for before, after in gaps if after > first)
