"""Building the index from the history, at a start or for a received store. No value is read.

One sort of all keys would hold the interpreter for seconds, and a received store is loaded in a thread while the member
serves. So each segment is sorted by itself, and cut into buckets at a sample of the keys. Each bucket then merges
sorted runs, which fit into the processor's cache. This module is not compiled, because compiled loops never yield
the interpreter.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain, compress, islice, pairwise

from raftkv.store.engine import RecordHistory
from raftkv.store.engine.segment import Segment
from raftkv.store.mvcc import index
from raftkv.store.mvcc.index import KeyIndex, Page

BUCKET_PAGES = 8
"""Mean number of keys that are sorted at once, in pages of the key index."""


def load_index(history: RecordHistory) -> KeyIndex:
    """Return the index of all records that are not dead."""
    every_key = chain.from_iterable(segment.keys for segment in history.segments)
    bounds = sorted(set(islice(every_key, 0, None, BUCKET_PAGES * index.PAGE_KEYS)))
    keys: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    heads = [array("q") for _ in keys]
    for segment in history.segments:
        some_keys, some_heads = _by_key(segment)
        cuts = [0, *(bisect_left(some_keys, bound) for bound in bounds), len(some_keys)]
        for bucket, (low, high) in enumerate(pairwise(cuts)):
            keys[bucket] += some_keys[low:high]
            heads[bucket] += some_heads[low:high]
    pages: list[Page] = []
    while keys:
        # Later records of a key replace earlier ones.
        newest = dict(zip(keys.pop(), heads.pop(), strict=True))
        ordered = sorted(newest)
        for start in reversed(range(0, len(ordered), index.PAGE_KEYS)):
            some = ordered[start : start + index.PAGE_KEYS]
            pages.append(Page(some, array("q", map(newest.__getitem__, some)), history.end - 1))
    pages.reverse()
    return KeyIndex(pages)


def _by_key(segment: Segment) -> tuple[list[bytes], "array[int]"]:
    """Return the keys and signed numbers of a segment's live records, by key, and the versions of a key in order."""
    keys, numbers, sizes = segment.keys, segment.number, segment.size
    rows = sorted(compress(range(len(keys)), segment.alive()), key=keys.__getitem__)
    return [keys[row] for row in rows], array("q", [numbers[row] if sizes[row] else -numbers[row] for row in rows])


def leased_keys(history: RecordHistory, keys: KeyIndex) -> Iterator[tuple[int, bytes]]:
    """Iterate over the lease and the key of each newest version that names a lease."""
    for segment in history.segments:
        for lease, key, number in compress(
            zip(segment.lease, segment.keys, segment.number, strict=True), segment.lease
        ):
            if keys.get(key) == number:
                yield lease, key
