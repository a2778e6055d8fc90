"""The policy for rewriting segments, which frees the space and memory of dead records, and keeps files few.

Only adjacent segments are merged, so the history stays in order, and watches, hashes and backups read sequentially.
"""

from collections.abc import Callable, Sequence

from raftkv.store.engine.segment import Segment

SMALL_BYTES = 2 << 20
SMALL_SHARE = 512
"""A segment counts as small below `SMALL_BYTES`, or below the store's size divided by this number."""
MERGED = 4
"""Minimum number of small segments that become one."""
COPY_RATIO = 32
"""Maximum bytes that are copied to free one byte of an index, unless memory is short."""
URGENT_SHARE = 1 / 20
"""Dead share of an index from which its segment is rewritten when memory is short."""
DEAD_SHARE = 1 / 2
LOW_DISK_SHARE = 1 / 10
"""Dead share of a segment from which it is rewritten: normally, and when disk space is low."""

type Fits = Callable[[Sequence[Segment]], bool]


def choose(
    segments: Sequence[Segment],
    live_bytes: int,
    *,
    swept: int = 0,
    urgent: bool = False,
    dead_share: float = DEAD_SHARE,
    fits: Fits = bool,
) -> Sequence[Segment]:
    """Return the adjacent segments to rewrite next, if any.

    A segment is rewritten when half of it is dead. Each byte that is copied then frees another one, and the files are
    less than twice as large as the data in use. It is also rewritten when half of its index is dead, which takes memory
    however small the values are. A compressed one is rewritten once compaction has passed it, because its table may
    hold deleted keys.

    Args:
        segments: all segments that have files.
        live_bytes: the size of the store.
        swept: number of the first record that compaction has not visited.
        urgent: whether memory is short, so that a much smaller dead share suffices.
        dead_share: the dead share from which a segment is rewritten. The largest share goes first.
        fits: returns whether the disk has room for a copy of some segments.
    """
    wasteful = [one for one in segments if one.dead_bytes and one.dead_bytes >= dead_share * one.stored_bytes]
    for segment in sorted(filter(_rewritable, wasteful), key=lambda one: -one.dead_bytes / one.stored_bytes):
        if fits([segment]):
            return [segment]
    for segment in filter(_rewritable, segments):
        is_cheap = segment.live_bytes <= COPY_RATIO * segment.dead_index_bytes
        is_due = (is_cheap and _dead_index_share(segment) >= 1 / 2) or (urgent and frees_memory(segment))
        if (is_due or (segment.key_table is not None and segment.number[-1] < swept)) and fits([segment]):
            return [segment]
    small_bytes = max(SMALL_BYTES, live_bytes // SMALL_SHARE)
    sizes = [segment.live_bytes if _rewritable(segment) else small_bytes for segment in segments]
    for first in range(len(segments)):
        largest = total = 0
        for last in range(first, len(segments)):
            largest, total = max(largest, sizes[last]), total + sizes[last]
            if largest >= small_bytes:
                break
            # Merge only if the result is at least twice the largest input, so that a record is copied only a
            # logarithmic number of times.
            if last + 1 - first >= MERGED and 2 * largest <= total and fits(segments[first : last + 1]):
                return segments[first : last + 1]
    return []


def frees_memory(segment: Segment) -> bool:
    """Return whether a segment is worth rewriting when memory is short."""
    return _rewritable(segment) and _dead_index_share(segment) >= URGENT_SHARE


def _dead_index_share(segment: Segment) -> float:
    return segment.dead_index_bytes / (segment.stored_bytes - segment.values_bytes)


def _rewritable(segment: Segment) -> bool:
    """Return whether a segment has a file without known damage. Rewriting a damaged one would fail every time."""
    return segment.file is not None and not segment.file.problem
