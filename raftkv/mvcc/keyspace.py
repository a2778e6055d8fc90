"""The multi-version keyspace: newest versions in memory, history in the backend.

A revision is (main, sub): every request that writes takes the next main revision, and numbers its changes from sub 0.
The newest version of every live key is kept in key order as an encoded KeyValue, so that a range response is a join of
stored bytes, and a count is the difference of two positions. `_history` lists the retained revisions of keys that have
more than one live version: older versions or a tombstone. The values of older versions are only in the backend's
revision table, from which everything in memory can be rebuilt.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, islice
from typing import Final

from raftkv import errors
from raftkv.mvcc import encoding as enc
from raftkv.mvcc.attachments import LeaseAttachments
from raftkv.mvcc.backend import META, REVISIONS, Backend, Flush
from raftkv.mvcc.interval import Interval
from raftkv.mvcc.records import COMPACTED, CURRENT, DELETED, NUMBER, REVISION, stored_compaction, stored_revision
from raftkv.mvcc.table import KeyLifetimes, Position, ShardedDict, SortedTable
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.steps import BYTES_PER_UNIT, OPERATION_COST, SLICE_ITEMS
from raftkv.wire import bytes_field, field_tag, varint

_WATCH_EVENTS: Final = field_tag(rpc_pb2.WatchResponse, "events")
_EVENT_DELETE: Final = field_tag(kv_pb2.Event, "type") + varint(kv_pb2.Event.DELETE)
_EVENT_PREV_KV: Final = field_tag(kv_pb2.Event, "prev_kv")

COMPACTION_KEYS = 100
"""Number of keys that compaction reads ahead."""
VERSIONS_PER_STEP = 10
"""Maximum number of versions removed in one step of compaction."""
SLICE_BYTES: Final = 1 << 20
"""Size after which a slice ends."""
BACKEND_READ_COST: Final = 64
"""Cost of reading an old version from the backend, which may have to decode a block of many."""
SUPERSEDED_BYTES: Final = 64 << 20
"""Maximum size of the versions cached for reads in progress. Each counts as at least a kibibyte."""

Slice = tuple[list[bytes], int, Interval | None, int]
"""Encoded keys, their size, the rest of their interval (None if nothing is left), and the cost of reading them."""
Version = tuple[int, int, bool]
"""One retained version of a key: main revision, sub revision, whether it is a tombstone."""
Versions = tuple[Version, ...] | list[Version]
"""The versions of one key, oldest first.

Up to `FEW_VERSIONS` are a tuple, because the garbage collector stops tracking tuples that hold only numbers, and tuples
of these. Otherwise a million deleted keys would be three million more objects for a collection, which stops the event
loop.
"""
FEW_VERSIONS = 8
Previous = bytes | Callable[[], bytes | None] | None
"""The encoded version that a change replaced, or a function that reads it when it is needed."""


class RevisionRegression(Exception):
    """A store that has applied more of the log has a lower revision, so the two did not start from the same data."""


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
        return self.puts + self.delete_ranges + self.ranges


class Event:
    """One change of one key. Its encoded forms are shared by all watchers."""

    __slots__ = ("_plain", "_with_previous", "deleted", "encoded_kv", "key", "previous", "revision")

    def __init__(self, revision: int, deleted: bool, key: bytes, encoded_kv: bytes, previous: Previous) -> None:
        self.revision = revision
        self.deleted = deleted
        self.key = key
        self.encoded_kv = encoded_kv
        """The new version; for a deletion, only key and mod revision."""
        self.previous = previous
        self._plain = self._with_previous = b""

    def encoded(self, with_previous: bool) -> bytes:
        """Return the event as an element of `WatchResponse.events`."""
        if not with_previous:
            self._plain = self._plain or self._encode(None)
            return self._plain
        if not self._with_previous:
            self._with_previous = self._encode(self.previous() if callable(self.previous) else self.previous)
        return self._with_previous

    def _encode(self, previous: bytes | None) -> bytes:
        body = _EVENT_DELETE + self.encoded_kv if self.deleted else self.encoded_kv
        return bytes_field(_WATCH_EVENTS, body if previous is None else body + _EVENT_PREV_KV + previous[1:])


CommitListener = Callable[[Sequence[Event]], None]
"""Receives the changes of each new revision."""


class Keyspace:
    """All retained versions of all keys of one member.

    Invariants:
    1. `revision` never decreases, not even after a crash or a compaction.
    2. `_history` lists all retained versions of its keys, oldest first, including the newest.
    3. Reads at or above `compacted_revision` return the same before, during and after physical compaction.
    4. Physical compaction pauses while a read is in progress that started before the compaction.
    """

    def __init__(self, backend: Backend, *, slice_keys: int = SLICE_ITEMS) -> None:
        """Load the newest versions and the revisions of older ones from the backend."""
        self.backend = backend
        self.counts = StoreCounters()
        self.leases = LeaseAttachments()
        self._listeners: list[CommitListener] = []
        self._newest: SortedTable[bytes] = SortedTable()
        self._history: SortedTable[Versions] = SortedTable()
        self._subs: ShardedDict[int] = ShardedDict()
        """Sub revision, unless 0, of live keys that are not in `_history`."""
        self.lifetimes = KeyLifetimes()
        self._compaction: Iterator[None] | None = None
        self._readers: dict[int, int] = {}
        """Number of reads in progress, by the compacted revision at their start."""
        self._superseded: dict[Position, bytes] = {}
        """Cache of the versions replaced during those reads, by their position."""
        self._superseded_bytes = 0
        self.slice_keys = slice_keys
        """Maximum number of keys per slice."""
        self.generation = 0
        """Number of times that another store has replaced this one."""
        self.revision = stored_revision(backend)
        self.compacted_revision = stored_compaction(backend)
        self._load()

    def _load(self) -> None:
        newest: dict[bytes, bytes] = {}
        history: dict[bytes, Versions] = {}
        for packed, record in self.backend.scan(REVISIONS):
            main, sub = REVISION.unpack(packed)
            deleted = record.startswith(DELETED)
            key = record[1:] if deleted else enc.kv_key(record)
            if main > self.compacted_revision and (deleted or key not in newest):
                self.lifetimes.add(main, sub, key, created=not deleted)
            versions = history.get(key)
            if versions is not None:
                history[key] = _append(versions, (main, sub, deleted))
            elif key in newest:
                first = (enc.kv_mod_revision(newest[key]), self._subs.pop(key, 0), False)
                history[key] = (first, (main, sub, deleted))
            elif deleted:
                history[key] = ((main, sub, True),)
            elif sub:
                self._subs[key] = sub
            if deleted:
                newest.pop(key, None)
            else:
                newest[key] = record
        self._newest.update(newest)
        self._history.update(history)
        if self.compacted_revision > 0:
            self._compaction = self._compact_history()

    def replace(self, other: "Keyspace") -> None:
        """Take over the state of a newer store of the same cluster, which must not be used afterwards.

        The caller closes the previous backend.

        Raises:
            RevisionRegression: the other store is at a lower revision.
        """
        if other.revision < self.revision:
            raise RevisionRegression(f"a store at revision {other.revision} replaces one at {self.revision}")
        self.backend = other.backend
        self.revision, self.compacted_revision = other.revision, other.compacted_revision
        self._newest, self._history, self._subs = other._newest, other._history, other._subs
        self.lifetimes, self.leases = other.lifetimes, other.leases
        self.generation += 1
        self._compaction = self._compact_history() if self.compacted_revision > 0 else None

    # New revisions

    def subscribe(self, listener: CommitListener) -> None:
        """Call `listener` with the changes of each later revision."""
        self._listeners.append(listener)

    def unsubscribe(self, listener: CommitListener) -> None:
        """Stop calling a listener."""
        self._listeners.remove(listener)

    def commit(self, revision: int, events: Sequence[Event]) -> None:
        """Make a revision current, after its changes have been recorded."""
        self.revision = revision
        for listener in self._listeners:
            listener(events)

    def skip_revisions(self, count: int) -> None:
        """Advance the revision without a change, as a restore does with `--bump-revision`."""
        self.revision += count

    # Metadata and flushes

    def get_meta(self, name: bytes) -> bytes | None:
        """Return a value stored next to the keys."""
        return self.backend.get(META, name)

    def set_meta(self, name: bytes, value: bytes) -> None:
        """Store a value, which is flushed together with the current state of the keys."""
        self.backend.put(META, name, value)

    def begin_flush(self) -> Flush | None:
        """Freeze all pending changes together with the current revision."""
        self.set_meta(CURRENT, NUMBER.pack(self.revision))
        return self.backend.begin_flush()

    # Reads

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
        if needs_key and request.key not in self._newest:
            raise errors.KeyNotFound

    def check_revision(self, revision: int) -> None:
        """Check that a revision can be read. A revision of 0 or less means the newest.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted.
        """
        if revision > self.revision:
            raise errors.FutureRev
        if 0 < revision < self.compacted_revision:
            raise errors.Compacted

    def newest(self, key: bytes) -> bytes | None:
        """Return the encoded newest version of a key; None if it does not exist."""
        return self._newest.get(key)

    def count(self, span: Interval) -> int:
        """Return the number of live keys in the interval."""
        low, high = self._newest.positions(span)
        return high - low

    def keys(self, span: Interval) -> list[bytes]:
        """Return the live keys of the interval, in order."""
        low, high = self._newest.positions(span)
        return list(self._newest.islice(low, high))

    def select(self, span: Interval) -> list[bytes]:
        """Return the encoded live keys of the interval, in key order. Not for requests: it blocks."""
        return self._newest.values(self._newest.keys(span))

    # Reads of any revision, for `ReadView`

    def retain_history(self) -> int:
        """Keep all history that is readable now until `release_history`, and return the argument for that call."""
        compacted = self.compacted_revision
        self._readers[compacted] = self._readers.get(compacted, 0) + 1
        return compacted

    def release_history(self, compacted: int) -> None:
        """Undo one call of `retain_history`."""
        self._readers[compacted] -= 1
        if not self._readers[compacted]:
            del self._readers[compacted]
            if self._superseded and not self._readers:
                self._superseded, self._superseded_bytes = {}, 0

    def changed_since(self, position: Position) -> bool:
        """Return whether there may be changes at or after a position."""
        return position[0] <= self.revision

    def version_at(self, key: bytes, position: Position) -> tuple[bytes | None, int]:
        """Return the encoded version of a key before a position, or None, and the cost of reading it."""
        if not self.changed_since(position):
            return self._newest.get(key), 1
        versions = self._history.get(key)
        if versions is None:
            # A key with a single version had the same value then, unless it was created later.
            newest = self._newest.get(key)
            if newest is None or (enc.kv_mod_revision(newest), self._subs.get(key, 0)) >= position:
                return None, 1
            return newest, 1
        earlier = bisect_left(versions, position)
        if not earlier or versions[earlier - 1][2]:
            return None, 1
        if earlier == len(versions):
            return self._newest.get(key), 1
        main, sub, _ = versions[earlier - 1]
        cached = self._superseded.get((main, sub))
        if cached is not None:
            return cached, 1
        return self.backend.get(REVISIONS, REVISION.pack(main, sub)), BACKEND_READ_COST

    def slice_at(self, span: Interval, position: Position, max_keys: int, reverse: bool) -> Slice:
        """Return up to `max_keys` keys from the start of an interval, or from its end, as they were before a position.

        The work is bounded, so the slice may have fewer keys, or none, although more follow.
        """
        changed = self.changed_since(position)
        size = self.slice_keys if changed else min(self.slice_keys, max_keys)
        keys = list(islice(self._newest.keys(span, reverse), size))
        more = len(keys) == size
        stale: set[bytes] | None = None
        if changed:
            past = list(islice(self._history.keys(span, reverse), size))
            stale = self._stale_keys(keys, past, position)
            if deleted := [key for key in past if key not in self._newest]:
                keys = sorted(keys + deleted, reverse=reverse)
                stale.update(deleted)
            more = more or len(past) == size or len(keys) > size
            del keys[size:]
        cost = OPERATION_COST + len(keys)
        if stale:
            encoded_kvs, examined, reading = self._versions_at(keys, stale, position, max_keys)
            cost += reading
        else:
            encoded_kvs = self._newest.values(keys[:max_keys])
            examined = len(encoded_kvs)
        size_bytes = sum(map(len, encoded_kvs))
        if size_bytes > SLICE_BYTES:
            sizes = list(accumulate(map(len, encoded_kvs)))
            del encoded_kvs[bisect_right(sizes, SLICE_BYTES) + 1 :]
            size_bytes, examined = sizes[len(encoded_kvs) - 1], keys.index(enc.kv_key(encoded_kvs[-1])) + 1
        rest: Interval | None = None
        if more or examined < len(keys):
            last = keys[examined - 1]
            rest = (span[0], last) if reverse else (last + b"\0", span[1])
        return encoded_kvs, size_bytes, rest, cost + size_bytes // BYTES_PER_UNIT

    def _stale_keys(self, live: list[bytes], past: list[bytes], position: Position) -> set[bytes]:
        """Return keys that may have changed at or after a position. `past` are the keys with history."""
        created = self.lifetimes.created_since(position, 4 * len(live))
        stale = set(live) if created is None else created.intersection(live)
        stale.update(
            [
                key
                for key, versions in zip(past, self._history.values(past), strict=True)
                if versions[-1][0] >= position[0]
            ]
        )
        return stale

    def _versions_at(
        self, keys: list[bytes], stale: set[bytes], position: Position, max_keys: int
    ) -> tuple[list[bytes], int, int]:
        """Return the versions of the first keys before a position, the number of keys examined, and the cost."""
        encoded_kvs: list[bytes] = []
        examined = cost = 0
        for key in keys:
            examined += 1
            if key in stale:
                encoded_kv, reading = self.version_at(key, position)
                cost += reading
            else:
                encoded_kv = self._newest[key]
            if encoded_kv is not None:
                encoded_kvs.append(encoded_kv)
            if len(encoded_kvs) == max_keys or cost > 2 * SLICE_ITEMS:
                break
        return encoded_kvs, examined, cost

    # History

    def changes_from(self, first: int) -> Generator[Event]:
        """Iterate over all changes since revision `first`, in order. The store must not change during the iteration.

        The previous versions must be read before the changes are compacted.
        """
        for packed, record in self.backend.revisions(REVISION.pack(first, 0)):
            main, sub = REVISION.unpack(packed)
            deleted = record.startswith(DELETED)
            key = record[1:] if deleted else enc.kv_key(record)
            encoded_kv = enc.encode_tombstones([key], main)[0] if deleted else record
            yield Event(main, deleted, key, encoded_kv, partial(self.version_before, key, main, sub))

    def version_before(self, key: bytes, main: int, sub: int) -> bytes | None:
        """Return the encoded version of a key before a revision; None if the key did not exist then.

        The revision must not be below the compacted one. The key must have been changed since.
        """
        return self.version_at(key, (main, sub))[0]

    # Compaction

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
        self.set_meta(COMPACTED, NUMBER.pack(revision))
        self._compaction = self._compact_history()

    @property
    def compacting(self) -> bool:
        """Whether compacted history remains to be removed."""
        return self._compaction is not None

    def compaction_step(self, max_keys: int = 100) -> bool:
        """Remove the compacted history of up to `max_keys` keys (by default, in 1 ms). Return whether any is left."""
        if self._compaction is None:
            return False
        if self._readers and min(self._readers) < self.compacted_revision:
            return True
        for _ in range(max_keys):
            if next(self._compaction, self) is self:
                self._compaction = None
                return False
        return True

    def _compact_history(self) -> Iterator[None]:
        """Yield after each key, and after every `VERSIONS_PER_STEP` versions of a key."""
        self.lifetimes.forget(self.compacted_revision)
        first: bytes | None = b""
        while first is not None:
            # Keys may be added between two steps, but only compaction removes them from `_history`.
            keys = list(islice(self._history.irange(first), COMPACTION_KEYS))
            for key in keys:
                yield from self._compact_key(key)
                yield
            first = keys[-1] + b"\0" if keys else None

    def _compact_key(self, key: bytes) -> Iterator[None]:
        """Keep all changes at or above the compacted revision, and the version before the first of them.

        Reads at the compacted revision may return that version, and watchers that start there receive it as `prev_kv`.
        """
        versions = self._history[key]
        keep = bisect_left(versions, (self.compacted_revision, 0)) - 1
        if keep >= 0 and versions[keep][2]:
            keep += 1
        keep = max(keep, 0)
        for number, (main, sub, _) in enumerate(islice(versions, keep), 1):
            self.backend.delete(REVISIONS, REVISION.pack(main, sub))
            if not number % VERSIONS_PER_STEP:
                # These versions can no longer be read. If another compaction starts before all are removed, it deletes
                # them again.
                yield
        self.counts.compacted += keep
        # The key may have new versions since the last yield.
        kept = self._history[key][keep:]
        if len(kept) > 1 or (kept and kept[0][2]):
            self._history[key] = tuple(kept) if len(kept) <= FEW_VERSIONS else kept
            return
        self._history.pop(key)
        if kept and kept[0][1]:
            self._subs[key] = kept[0][1]

    # Writes, called by `Writer`

    def record_put(self, key: bytes, encoded_kv: bytes, newest: bytes | None, main: int, sub: int) -> None:
        """Store a new version of a key. `newest` is the version that it replaces, if any."""
        if newest is None:
            self.lifetimes.add(main, sub, key, created=True)
        if newest is not None or key in self._history:
            self._add_version(key, newest, (main, sub, False))
        elif sub:
            self._subs[key] = sub
        self._newest[key] = encoded_kv
        self.backend.put(REVISIONS, REVISION.pack(main, sub), encoded_kv)

    def record_deletes(self, keys: Sequence[bytes], main: int, first_sub: int) -> list[bytes]:
        """Store tombstones of live keys and return their last encoded versions.

        The deletions share a revision, so they block the event loop together: a hundred thousand of them must take less
        than an election timeout.
        """
        encoded_kvs = list(map(self._newest.pop, keys))
        records = {}
        for sub, (key, encoded_kv) in enumerate(zip(keys, encoded_kvs, strict=True), first_sub):
            self._add_version(key, encoded_kv, (main, sub, True))
            records[REVISION.pack(main, sub)] = DELETED + key
        self.lifetimes.add_deletions(main, first_sub, keys)
        self.backend.put_revisions(records)
        return encoded_kvs

    def _add_version(self, key: bytes, newest: bytes | None, version: Version) -> None:
        versions = self._history.get(key)
        if self._readers and newest is not None:
            self._cache_superseded(key, newest, versions)
        if versions is None:
            assert newest is not None, "a key without history has a live version"
            first = (enc.kv_mod_revision(newest), self._subs.pop(key, 0), False)
            self._history[key] = (first, version)
        elif (longer := _append(versions, version)) is not versions:
            self._history[key] = longer

    def _cache_superseded(self, key: bytes, newest: bytes, versions: Versions | None) -> None:
        """Keep a version that reads in progress may need. From the backend, they might not keep up with the writes."""
        size = max(len(newest), 1024)
        self._superseded_bytes += size
        if self._superseded_bytes > SUPERSEDED_BYTES:
            self._superseded, self._superseded_bytes = {}, size
        self._superseded[
            enc.kv_mod_revision(newest), self._subs.get(key, 0) if versions is None else versions[-1][1]
        ] = newest


def _append(versions: Versions, version: Version) -> Versions:
    """Return the versions with a newer one added. A list is changed in place."""
    if isinstance(versions, list):
        versions.append(version)
        return versions
    return (*versions, version) if len(versions) < FEW_VERSIONS else [*versions, version]
