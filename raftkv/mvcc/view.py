"""Consistent reads that take many event loop iterations, while the keyspace changes between them.

The keyspace has all versions, so a read only has to remember its revision. While a view is open, compaction does not
remove what was readable when it was opened.
"""

from raftkv import errors
from raftkv.mvcc.interval import Interval
from raftkv.mvcc.keyspace import Keyspace, Slice
from raftkv.mvcc.table import Position
from raftkv.steps import OPERATION_COST, Steps


class StoreReplacedError(Exception):
    """A snapshot has replaced the store during a read. Its history may be compacted further, so the read must start
    again."""


class ReadView:
    """The keyspace and its history as they were when the view was opened. It must be closed.

    All reads raise StoreReplacedError.
    """

    __slots__ = ("_compacted", "_generation", "collected", "keyspace", "now", "revision")

    def __init__(self, keyspace: Keyspace) -> None:
        self.keyspace = keyspace
        self.revision = keyspace.revision
        self.now: Position = (keyspace.revision + 1, 0)
        """The position after `revision`."""
        self.collected = 0
        """Cost of the keys that the request has kept for its response."""
        self._generation = keyspace.generation
        self._compacted = keyspace.retain_history()

    def close(self) -> None:
        """Let compaction continue."""
        self.keyspace.release_history(self._compacted)

    def check_revision(self, revision: int) -> None:
        """Check that a revision can be read. A revision of 0 or less means the newest.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted.
        """
        if revision > self.revision:
            raise errors.FutureRev
        if 0 < revision < self._compacted:
            raise errors.Compacted

    def get(self, key: bytes, position: Position) -> tuple[bytes | None, int]:
        """Return the encoded version of a key before a position, or None, and the cost of reading it."""
        self._check_store()
        return self.keyspace.version_at(key, position)

    def count(self, span: Interval, position: Position) -> Steps[int]:
        """Return the number of keys in an interval before a position."""
        yield OPERATION_COST
        self._check_store()
        count = self.keyspace.count(span)
        if self.keyspace.changed_since(position):
            growth = yield from self.keyspace.lifetimes.growth_since(position, span)
            count -= growth
        return count

    def slice(self, span: Interval, position: Position, max_keys: int, reverse: bool = False) -> Slice:
        """Return the result of `Keyspace.slice_at`."""
        self._check_store()
        return self.keyspace.slice_at(span, position, max_keys, reverse)

    def _check_store(self) -> None:
        if self.keyspace.generation != self._generation:
            raise StoreReplacedError
