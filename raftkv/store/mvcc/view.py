"""Consistent reads that take many event loop iterations, while the keyspace changes between them.

The keyspace has all versions, so a read only has to remember its position. While a view is open, compaction does not
remove what was readable when it was opened.
"""

from collections.abc import Sequence

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task
from raftkv.store.engine import RecordHistory
from raftkv.store.mvcc.interval import Interval
from raftkv.store.mvcc.keyspace import Keyspace

CHANGES_PER_UNIT = 16
"""Number of later changes for which a count may spend one unit on visiting its keys instead."""


class StoreReplacedError(Exception):
    """A snapshot has replaced the store during a read. Its history may be compacted further, so the read must start
    again."""


class ReadView:
    """The keyspace and its history as they were when the view was opened. It must be closed.

    Reads raise `StoreReplacedError` once a snapshot has replaced the store.
    """

    __slots__ = (
        "_compacted",
        "_generation",
        "_keyspace",
        "_oldest",
        "collected",
        "dry_run",
        "now",
        "response_bytes",
        "revision",
        "unreserved",
    )

    def __init__(self, keyspace: Keyspace, since: int = 0) -> None:
        """Open a view at the current revision.

        With `since`, the changes from that position on stay readable too. Compaction must not have visited them.
        """
        self._keyspace = keyspace
        self.revision = keyspace.revision
        self.now = keyspace.position
        """The position after `revision`."""
        self.collected = 0
        """Cost of the keys that the request has kept for its response."""
        self.response_bytes = 0
        """Bytes of the stored versions in the request's response so far."""
        self.unreserved = 0
        """Memory that the request needs for its response, and has not reserved yet."""
        self.dry_run = False
        """Whether versions only add their memory to `response_bytes`, instead of being read into the response."""
        self._generation = keyspace.generation
        self._compacted = keyspace.compacted_revision
        self._oldest = keyspace.retain(since or self.now)

    def close(self) -> None:
        """Release the view's history, so that compaction can remove it."""
        if self._keyspace.generation == self._generation:
            self._keyspace.release(self._oldest)

    @property
    def keyspace(self) -> Keyspace:
        """The keyspace. Read this property again after each step, because it detects a replaced store."""
        if self._keyspace.generation != self._generation:
            raise StoreReplacedError
        return self._keyspace

    @property
    def history(self) -> RecordHistory:
        """The keyspace's history. Like `keyspace`, read this property again after each step."""
        return self.keyspace.history

    def check_revision(self, revision: int) -> None:
        """Check that a revision can be read. A revision of 0 or less means the newest.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted or skipped.
        """
        if revision > self.revision:
            raise errors.FutureRev
        if revision > 0 and (revision < self._compacted or self._keyspace.is_skipped(revision)):
            raise errors.Compacted

    def count(self, span: Interval, position: int) -> Task[int]:
        """Return the number of keys in an interval before a position.

        It is the current number minus the growth since. If there are more changes to scan than keys, visiting the keys
        is tried first, until that has cost as much as the scan would.
        """
        yield OPERATION_COST
        first_key, end_key = span
        if end_key == first_key + b"\0":
            number, cost = self.keyspace.version_at(first_key, position)
            return 1 if number else 0
        count, end = self.keyspace.count(span), self.history.end
        budget = (end - position - count) // CHANGES_PER_UNIT
        counted, unvisited = 0, span
        while budget > 0:
            some, rest, cost = self.keyspace.count_batch(unvisited, position)
            counted += some
            budget -= cost
            yield cost
            if rest is None:
                return counted
            unvisited = rest
        while position < end:
            growth, position, cost = self.keyspace.growth(span, position, end)
            count -= growth
            yield cost
        return count

    def read(self, numbers: Sequence[int]) -> Task[list[bytes]]:
        """Return the encoded versions with these numbers.

        Raises:
            StoreDamaged: one cannot be read, or fails its checksum.
        """
        encoded_kvs: list[bytes] = []
        while len(encoded_kvs) < len(numbers):
            some = yield from self.history.read_some(numbers, len(encoded_kvs))
            encoded_kvs += some
        return encoded_kvs
