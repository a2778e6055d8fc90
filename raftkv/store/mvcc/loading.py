"""Building the index from the history, at a start or for a received store. No value is read.

One sort of all keys would hold the interpreter for seconds, and a received store is loaded in a thread while the member
serves. So each segment is sorted by itself, and cut into buckets at a sample of the keys. Each bucket then merges
sorted runs, which fit into the processor's cache. This module is not compiled, because compiled loops never yield
the interpreter.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, compress, filterfalse, islice, pairwise

from raftkv.store.engine import RecordHistory
from raftkv.store.engine.segment import Segment, inverted
from raftkv.store.mvcc import index
from raftkv.store.mvcc.index import KeyIndex, Page

BUCKET_PAGES = 8
"""Mean number of keys that are sorted at once, in pages of the key index."""


def load_index(history: RecordHistory) -> KeyIndex:
    """Return the index of all records that are not dead."""
    return KeyIndex(_pages(history))


def _pages(history: RecordHistory) -> Iterator[Page]:
    every_key = chain.from_iterable(segment.chain_keys for segment in history.segments)
    bounds = sorted(set(islice(every_key, 0, None, BUCKET_PAGES * index.PAGE_KEYS)))
    keys: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    heads = [array("q") for _ in keys]
    for segment in history.segments:
        some_keys, some_heads = _by_key(segment)
        segment.superseded = bytearray()
        cuts = [0, *(bisect_left(some_keys, bound) for bound in bounds), len(some_keys)]
        for bucket, (low, high) in enumerate(pairwise(cuts)):
            keys[bucket] += some_keys[low:high]
            heads[bucket] += some_heads[low:high]
    while keys:
        # Later records of a key replace earlier ones.
        newest = dict(zip(keys.pop(0), heads.pop(0), strict=True))
        ordered = sorted(newest)
        for start in range(0, len(ordered), index.PAGE_KEYS):
            some = ordered[start : start + index.PAGE_KEYS]
            yield Page(some, array("q", map(newest.__getitem__, some)), history.end - 1)


def _by_key(segment: Segment) -> tuple[list[bytes], array[int]]:
    """Return the keys and signed numbers of the records that may be their key's newest, by key and then by age."""
    keys, numbers, sizes = segment.chain_keys, segment.at_ends(segment.number), segment.at_ends(segment.size)
    chains: Iterable[int] = range(len(keys))
    if 1 in segment.superseded:
        chains = compress(chains, inverted(bytes(segment.superseded)))
    if segment.dead_bytes:
        chains = filterfalse(segment.at_ends(segment.dead).__getitem__, chains)
    ordered = sorted(chains, key=keys.__getitem__)
    return [keys[at] for at in ordered], array("q", [numbers[at] if sizes[at] else -numbers[at] for at in ordered])


def leased_keys(history: RecordHistory, keys: KeyIndex) -> Iterator[tuple[int, bytes]]:
    """Iterate over the lease and the key of each newest version that names a lease."""
    for segment in history.segments:
        leases, numbers = segment.chain_lease, segment.at_ends(segment.number)
        for at in compress(range(len(leases)), leases):
            if keys.get(segment.chain_keys[at]) == numbers[at]:
                yield leases[at], segment.chain_keys[at]
