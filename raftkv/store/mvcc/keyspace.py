"""The multi-version keyspace: an index of the keys in memory, over the history of their versions.

A revision is (main, sub): every request that writes takes the next main revision, and numbers its changes from sub 0.
Each change is a record of the history, whose value is the encoded KeyValue, so a range response is a join of stored
bytes. The index leads to a key's newest record, and each record to the one before it.

A *position* is the number of a record. A read before a position sees all earlier records, and no others. Readers never
go beyond `Keyspace.position`, so a large write can append its records over many event loop iterations.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import compress
from operator import not_
from typing import Final

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, OPERATION_COST
from raftkv.pb import rpc_pb2
from raftkv.store.engine import META, Backend, Flush, Tables, View
from raftkv.store.engine.segment import QUOTA_RECORD_BYTES
from raftkv.store.mvcc.attachments import LeaseAttachments
from raftkv.store.mvcc.gaps import GAPS, Gap, encode_gaps, past_gap, stored_gaps
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.mvcc.interval import Interval
from raftkv.store.mvcc.loading import load_index
from raftkv.store.mvcc.records import COMPACTED, CURRENT, NUMBER, stored_compaction, stored_revision

HOP_COST: Final = 2
"""Cost of following a link from one record to an earlier one."""
_SCANNED_PER_UNIT: Final = 16
"""Number of records that cost one unit to scan."""
KEPT_PREVIOUS_BYTES = 256 << 10
KEPT_PREVIOUS_CHANGES: Final = 2048
"""Limits on the previous values that a compaction keeps for the changes at the compacted revision.

A revision with several changes loses its previous values if it exceeds either limit. Otherwise, deleting all keys
and compacting would free nothing.
"""

type VersionBatch = tuple[list[int], Interval | None, int]
"""Numbers of records, the rest of their interval (None if nothing is left), and the cost of finding them."""


class RevisionRegression(Exception):
    """A replacement store has applied more of the log but has a lower revision, so it started from different data."""


@dataclass(slots=True)
class StoreCounters:
    """Operations since the store was opened, including those in transactions and deletions by expired leases."""

    puts: int = 0
    put_bytes: int = 0
    deletes: int = 0
    """Deleted keys."""
    delete_ranges: int = 0
    """Delete operations, including those that found no key. An ended lease counts as one for each of its keys."""
    ranges: int = 0
    """Reads, including compares and those of previous values."""
    txns: int = 0
    """Transactions with several operations. As in etcd, the compares of one that writes are a transaction of their
    own."""
    compacted: int = 0
    """Versions removed by compaction."""

    @property
    def operations(self) -> int:
        """Total number of puts, delete operations and reads."""
        return self.puts + self.delete_ranges + self.ranges


class Keyspace:
    """All retained versions of all keys of one member.

    Invariants:
    1. `revision` never decreases, not even after a crash or a compaction.
    2. The records from `position` on belong to the write in progress, whose revision is `revision + 1`.
    3. Reads at or above `compacted_revision` return the same before, during and after physical compaction.
    4. Physical compaction removes nothing that a read in progress may need.
    5. No record has a revision that one of `gaps` has skipped, and no gap ends after `revision`.
    """

    def __init__(self, backend: Backend, index: KeyIndex | None = None, *, batch_keys: int = BATCH_ITEMS) -> None:
        """Build the index from the backend, unless `index`, that of the `Importer` that has filled it, is given."""
        self.backend = backend
        self.history = backend.history
        self.index = load_index(self.history) if index is None else index
        self.counts = StoreCounters()
        self.leases = LeaseAttachments()
        self.batch_keys = batch_keys
        """Maximum number of keys per batch."""
        self.generation = 0
        """Number of times that another store has replaced this one."""
        self.revision = stored_revision(backend)
        self.position = self.history.end
        """The position after `revision`."""
        self.compacted_revision = stored_compaction(backend)
        self.gaps = stored_gaps(backend)
        self._floor = self._after = self._trimmed = 0
        """The positions before and after `compacted_revision`, and that of its first change whose previous value is yet
        to be removed."""
        self._kept: list[tuple[int, int]] = []
        """The positions before and after each revision that was the compacted one, until its changes are swept."""
        self._kept_deletions_bytes = 0
        self._locate_compaction()
        self._readers: dict[int, int] = {}
        """Number of reads in progress, by the oldest position that they may read."""
        self.on_release: Callable[[], None] = _ignore
        """Called when `compaction_blocked` may have ended. It may only schedule work."""

    def replace(self, other: Keyspace) -> None:
        """Take over the state of a newer store of the same cluster, which must not be used afterwards.

        A write in progress must not continue. The caller removes the previous backend.

        Raises:
            RevisionRegression: the other store is at a lower revision.
        """
        if other.revision < self.revision:
            raise RevisionRegression(f"a store at revision {other.revision} replaces one at {self.revision}")
        self.backend, self.history, self.index, self.leases = other.backend, other.history, other.index, other.leases
        self.revision, self.position = other.revision, other.position
        self.compacted_revision, self.gaps = other.compacted_revision, other.gaps
        self._kept, self._kept_deletions_bytes = [], 0
        self._locate_compaction()
        self._readers = {}
        self.generation += 1
        self.on_release()

    def index_bytes(self) -> int:
        """Return the memory of all keys and versions, without their values.

        The keys that the compacted revision has deleted do not count. Only a compaction after another write frees them,
        and a full index would refuse that write.
        """
        return self.index.live_bytes + self.history.memory_bytes(self._floor, self._after)

    @property
    def used_bytes(self) -> int:
        """What the quota counts. It omits the deletions of the compacted revision, which only a later write frees."""
        return self.backend.size_in_use_bytes - self._kept_deletions_bytes

    @property
    def deletion_bytes(self) -> int:
        """Most that deleting all keys and leases adds to the files. A tombstone is smaller than a key in the index."""
        return self.index.live_bytes + self.backend.tables_deletion_bytes

    # New revisions

    @property
    def writing(self) -> bool:
        """Whether a write has appended records that are not visible yet."""
        return self.position < self.history.end

    def commit(self) -> None:
        """Make the appended records visible, as the next revision. Without any, the revision stays the same."""
        if self.writing:
            self.revision += 1
            self.position = self.history.end

    def skip_revisions(self, count: int) -> None:
        """Advance the revision without a change. The caller compacts the skipped revisions."""
        self.revision += count

    def leave_gap(self, count: int) -> None:
        """Advance the revision without a change, and make only the skipped revisions unreadable."""
        self.gaps.append(Gap(self.revision, self.revision + count))
        self.skip_revisions(count)
        self.set_meta(GAPS, encode_gaps(self.gaps))

    # Metadata and flushes

    def get_meta(self, name: bytes) -> bytes | None:
        """Return a value stored next to the keys."""
        return self.backend.get(META, name)

    def set_meta(self, name: bytes, value: bytes) -> None:
        """Store a value, which is flushed together with the current state of the keys."""
        self.backend.put(META, name, value)

    def save_revision(self) -> None:
        """Store the current revision in the metadata. No write may be in progress."""
        assert not self.writing, "a revision is incomplete"
        self.set_meta(CURRENT, NUMBER.pack(self.revision))

    def begin_flush(self) -> Flush:
        """Freeze all pending changes together with the current revision. No write may be in progress."""
        self.save_revision()
        return self.backend.begin_flush()

    def flush(self) -> None:
        """Make all pending changes durable. Blocks.

        Raises:
            OSError: the disk fails.
        """
        self.save_revision()
        self.backend.flush()

    def view(self) -> View:
        """Return the current contents, for a thread. No write may be in progress."""
        self.save_revision()
        return self.backend.view()

    def tables(self) -> Tables:
        """Return a copy of the current tables. No write may be in progress."""
        self.save_revision()
        return self.backend.copy_tables()

    # Checks

    def check_put(self, request: rpc_pb2.PutRequest) -> None:
        """Check that a put can be applied, in the same order as etcd.

        Raises:
            LeaseNotFound: the lease does not exist.
            KeyNotFound: `ignore_value` or `ignore_lease` is set, and the key does not exist.
        """
        if request.lease and not self.leases.exists(request.lease):
            raise errors.LeaseNotFound
        needs_key = request.ignore_value or request.ignore_lease
        self.counts.ranges += needs_key or request.prev_kv
        if needs_key and self.index.get(request.key) <= 0:
            raise errors.KeyNotFound

    def check_revision(self, revision: int) -> None:
        """Check that a revision can be read. A revision of 0 or less means the newest.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted or skipped.
        """
        if revision > self.revision:
            raise errors.FutureRev
        if revision > 0 and (revision < self.compacted_revision or self.is_skipped(revision)):
            raise errors.Compacted

    def is_skipped(self, revision: int) -> bool:
        """Return whether a revision lies within a gap."""
        return past_gap(self.gaps, revision) != revision

    def next_readable(self, revision: int) -> int:
        """Return the first revision from `revision` on that is neither compacted nor skipped."""
        return past_gap(self.gaps, max(revision, self.compacted_revision))

    # Finding versions. None of this reads the disk.

    def count(self, span: Interval) -> int:
        """Return the number of keys in an interval, with the changes of a write in progress."""
        return self.index.count(span)

    def newest(self, key: bytes) -> int:
        """Return the number of a key's current version; 0 if the key does not exist."""
        number, _cost = self.version_at(key, self.position)
        return number

    def version_at(self, key: bytes, position: int) -> tuple[int, int]:
        """Return the number of a key's version before a position, or 0, and the cost of finding it."""
        return self._follow(self.index.get(key), position)

    def _follow(self, head: int, position: int) -> tuple[int, int]:
        cost = 1
        while abs(head) >= position:
            segment, row = self.history.find(abs(head))
            head = segment.hop(row, position)
            cost += HOP_COST
        return max(head, 0), cost

    def batch_at(self, span: Interval, position: int, max_keys: int, reverse: bool) -> VersionBatch:
        """Return one batch of the versions that the keys of an interval had at a point in the history.

        The work is bounded, so the batch may have fewer versions, or none, although more follow.

        Args:
            position: the point to read at. Only records with lower numbers are visible.
            max_keys: maximum number of versions.
            reverse: whether to go backwards from the end of the interval.
        """
        keys, heads, rest = self.index.batch(span, self.batch_keys, since=position, reverse=reverse)
        numbers: list[int] = []
        cost = OPERATION_COST
        for at, head in enumerate(heads):
            if len(numbers) == max_keys or cost > 4 * BATCH_ITEMS:
                first, end = span
                return numbers, (first, keys[at - 1]) if reverse else (keys[at], end), cost
            number, hops = self._follow(head, position)
            cost += hops
            if number:
                numbers.append(number)
        return numbers, rest, cost

    def count_batch(self, span: Interval, position: int) -> tuple[int, Interval | None, int]:
        """Count one batch of the keys that an interval had before a position.

        Return their number, the rest of the interval, and the cost.
        """
        _, heads, rest = self.index.batch(span, self.batch_keys, since=position)
        count, cost = 0, OPERATION_COST + len(heads) // _SCANNED_PER_UNIT
        for head in heads:
            if abs(head) < position:
                count += head > 0
            else:
                number, hops = self._follow(head, position)
                count += number > 0
                cost += hops
        return count, rest, cost

    def growth(self, span: Interval, first: int, end: int) -> tuple[int, int, int]:
        """Scan one batch of the records [first, end) for keys that were created or deleted in an interval.

        Return the net change in the number of keys, the position after the batch, and the cost.
        """
        segment, low, high = self.history.run(first, min(end, first + 8 * BATCH_ITEMS))
        chains = slice(segment.chains_before(low), segment.chains_before(high))
        changes = segment.chain_growth[chains]
        lowest, limit = span
        growth = counted = 0
        for key, change in compress(zip(segment.chain_keys[chains], changes, strict=True), changes):
            counted += 1
            if lowest <= key and (limit is None or key < limit):
                growth += change
        return growth, first + high - low, 1 + (high - low) // _SCANNED_PER_UNIT + counted // 8

    def unchanged_since(self, span: Interval, position: int) -> bool:
        """Return whether no key of an interval was written from a position on; False if compaction leaves it unknown.

        This scans all those records in one step.
        """
        if position < self.history.swept:
            return False
        lowest, limit = span
        while position < self.position:
            segment, low, high = self.history.run(position, self.position)
            for key in segment.keys[low:high]:
                if lowest <= key and (limit is None or key < limit):
                    return False
            position += high - low
        return True

    # Compaction

    def retain(self, position: int) -> int:
        """Protect from compaction all that is readable now, and all records from `position` on.

        Return the value to pass to `release`.
        """
        oldest = min(position, self._after)
        self._readers[oldest] = self._readers.get(oldest, 0) + 1
        return oldest

    def release(self, oldest: int) -> None:
        """Undo one call of `retain`."""
        self._readers[oldest] -= 1
        if not self._readers[oldest]:
            del self._readers[oldest]
            self.on_release()

    def compact(self, revision: int) -> None:
        """Make history below `revision` unreadable. `compaction_step` removes it.

        Raises:
            Compacted: the history is already compacted to this revision or a later one.
            FutureRev: the revision is in the future.
        """
        if revision <= self.compacted_revision:
            raise errors.Compacted
        if revision > self.revision:
            raise errors.FutureRev
        self.compacted_revision = revision
        self._locate_compaction()
        self.set_meta(COMPACTED, NUMBER.pack(revision))

    def _locate_compaction(self) -> None:
        self._floor = self.history.first_at(self.compacted_revision)
        self._after = self.history.first_at(self.compacted_revision + 1)
        self._trimmed = self._after if self._keeps_previous_values() else self._floor
        self._kept.append((self._floor, self._after))
        self._kept_deletions_bytes += self._deletions_bytes(self._floor, self._after)

    def _deletions_bytes(self, position: int, end: int) -> int:
        """Return what `Backend.size_in_use_bytes` counts for the deletions between two positions."""
        size_bytes = 0
        while position < end:
            segment, low, high = self.history.run(position, end)
            deleted = list(compress(segment.keys[low:high], map(not_, segment.size[low:high])))
            size_bytes += sum(map(len, deleted)) + QUOTA_RECORD_BYTES * len(deleted)
            position += high - low
        return size_bytes

    def _keeps_previous_values(self) -> bool:
        """Return whether the versions that the compacted revision replaced are small enough to stay.

        They serve as `prev_kv` for watchers that start at that revision. Without a size limit, deleting all keys and
        compacting at that revision would free nothing.
        """
        history, changes = self.history, self._after - self._floor
        if not 1 < changes <= KEPT_PREVIOUS_CHANGES:
            return changes <= 1
        replaced = self._replaced_versions(self._floor, self._after)
        return all(map(history.holds, replaced)) and sum(history.column("size", replaced)) <= KEPT_PREVIOUS_BYTES

    def _replaced_versions(self, first: int, end: int) -> list[int]:
        """Return the versions of earlier revisions that some changes of the compacted revision replaced.

        A transaction can also delete a key that it has put. That version is a change itself, so it must stay.
        """
        return [number for number in self.history.column("previous", range(first, end)) if 0 < number < self._floor]

    def replaced_by(self, number: int, previous: int) -> int:
        """Return the number of the version that change `number` replaced; 0 if there is none or it was compacted.

        `previous` is the change's value in `Segment.previous`.
        """
        return previous if previous > 0 and (number >= self._after or self.history.holds(previous)) else 0

    @property
    def compacting(self) -> bool:
        """Whether compacted history remains to be removed."""
        return self.history.swept < self._floor or self._trimmed < self._after

    @property
    def compaction_blocked(self) -> bool:
        """Whether a read in progress keeps `compaction_step` from removing anything."""
        swept = self.history.swept
        return bool(self._readers) and min(self._readers) <= (swept if swept < self._floor else self._trimmed)

    def compaction_step(self, max_records: int = BATCH_ITEMS) -> bool:
        """Remove compacted history, visiting up to `max_records` changes. Return whether work remains.

        Visiting a change below the compacted revision discards the version that it replaced, and the change itself if
        it is a deletion. All changes at or above the compacted revision remain, and so does each key's version before
        them: reads at that revision may return it, and watchers that start there receive it as `prev_kv`. The exception
        is a large compacted revision, which loses the versions that it replaced (`_keeps_previous_values`).
        """
        history = self.history
        if history.swept >= self._floor:
            end = min([self._trimmed + max_records, self._after, *self._readers])
            for previous in self._replaced_versions(self._trimmed, end):
                self.counts.compacted += history.discard(previous)
            self._trimmed = max(self._trimmed, end)
            return self.compacting
        end = min([history.swept + max_records, self._floor, *self._readers])
        for first, after in self._kept:
            self._kept_deletions_bytes -= self._deletions_bytes(max(first, history.swept), min(after, end))
        self._kept = [kept for kept in self._kept if kept[1] > end]
        while history.swept < end:
            segment, low, high = history.run(history.swept, end)
            for row, previous in enumerate(segment.previous[low:high], low):
                if previous > 0:
                    self.counts.compacted += history.discard(previous)
                if not segment.size[row]:
                    self.counts.compacted += history.discard(history.swept)
                    self.index.forget(segment.keys[row], history.swept)
                history.swept += 1
        return self.compacting


def _ignore() -> None:
    pass
