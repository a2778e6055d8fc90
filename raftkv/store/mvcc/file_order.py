"""Reads many versions in the order of the files, so that neighbours share a system call.

Keys are rarely written in their own order, so the versions of adjacent keys lie far apart. Record numbers ascend
through the files, and are sorted here by a bucket sort, which needs no long step.
"""

from array import array
from collections.abc import Sequence
from typing import Final

from raftkv.load.tasks import BATCH_ITEMS, Task
from raftkv.store.mvcc.view import ReadView

WINDOW_VERSIONS = 1 << 16
"""Number of versions to collect before reading them, for a caller that has reserved no memory: about 0.5 MiB."""
_BUCKET_BITS: Final = 8
"""Number of low bits in which the record numbers of a bucket differ."""
_LOW_MASK: Final = (1 << _BUCKET_BITS) - 1
_PLACE_BITS: Final = 40
_PLACE_MASK: Final = (1 << _PLACE_BITS) - 1


class FileOrder:
    """Versions that wait to be read. Each has a *place*: the number of versions that were added before it."""

    def __init__(self, view: ReadView) -> None:
        self._view = view
        self._buckets: dict[int, array[int]] = {}
        """For the high bits of record numbers: their low bits, each combined with its place."""
        self._unread: list[int] = []
        """The keys of `_buckets` in descending order, while they are being read."""
        self._numbers: list[int] = []
        self._places: list[int] = []
        """The next versions to read, and their places."""
        self._added = 0
        self.waiting = 0
        """Number of versions that have not been read."""

    def add(self, numbers: Sequence[int]) -> None:
        """Add a batch of distinct versions. None of them may be a deletion."""
        buckets, place = self._buckets, self._added
        for number in numbers:
            bucket = buckets.get(number >> _BUCKET_BITS)
            if bucket is None:
                bucket = buckets[number >> _BUCKET_BITS] = array("Q")
            bucket.append((number & _LOW_MASK) << _PLACE_BITS | place)
            place += 1
        self._added = place
        self.waiting += len(numbers)

    def read_some(self) -> Task[tuple[list[int], list[int], list[bytes]]]:
        """Read one batch of the waiting versions. Return their places, their numbers, and the encoded versions.

        Raises:
            StoreDamaged: a version cannot be read, or fails its checksum.
        """
        while len(self._numbers) < BATCH_ITEMS and self._buckets:
            if not self._unread:
                self._unread = sorted(self._buckets, reverse=True)
            high = self._unread.pop()
            items: list[int] = self._buckets.pop(high).tolist()
            items.sort()
            for item in items:
                self._numbers.append(high << _BUCKET_BITS | item >> _PLACE_BITS)
                self._places.append(item & _PLACE_MASK)
            yield 1 + len(items) // 8
        encoded_kvs = yield from self._view.history.read_some(self._numbers)
        count = len(encoded_kvs)
        places, numbers = self._places[:count], self._numbers[:count]
        self._places, self._numbers = self._places[count:], self._numbers[count:]
        self.waiting -= count
        return places, numbers, encoded_kvs
