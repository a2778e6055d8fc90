"""Building the index from the history, at a start or for a received store. No value is read.

One sort of all keys would hold the interpreter for seconds, and a received store is loaded in a thread while the member
serves. So the keys are distributed by a sample, and each bucket is sorted by itself. This is also faster, because a
bucket fits into the processor's cache. For the same reason, this module is not compiled.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from itertools import compress

from raftkv.mvcc import index
from raftkv.mvcc.index import KeyIndex, Page
from raftkv.storage import History


def load_index(history: History) -> KeyIndex:
    """Return the index of all records that are not dead."""
    stride = max(1, index.PAGE_KEYS // 2)
    sample: set[bytes] = set()
    for segment in history.segments:
        sample.update(segment.keys[::stride])
    bounds = sorted(sample)
    keys: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    heads = [array("q") for _ in keys]
    for segment in history.segments:
        for key, number, size in compress(
            zip(segment.keys, segment.number, segment.size, strict=True), segment.alive()
        ):
            bucket = bisect_right(bounds, key)
            keys[bucket].append(key)
            heads[bucket].append(number if size else -number)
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


def leased_keys(history: History, keys: KeyIndex) -> Iterator[tuple[int, bytes]]:
    """Iterate over the lease and the key of each newest version that names a lease."""
    for segment in history.segments:
        for lease, key, number in compress(
            zip(segment.lease, segment.keys, segment.number, strict=True), segment.lease
        ):
            if keys.get(key) == number:
                yield lease, key
