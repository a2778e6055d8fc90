"""--from FILE: reads the keys of a snapshot and their history, without a server."""

import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from raftctl import golang
from raftctl.failure import Failure
from raftctl.reading.ranges import Range
from raftkv.backup.snapshot import keyspace
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import MissingDigest, OfflineError
from raftkv.client.rpcs import Rpc
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.system.progress_bars import progress_bars


@contextlib.contextmanager
def refusals() -> Iterator[None]:
    """Turn errors of snapshot files into a Failure."""
    try:
        yield
    except OfflineError as error:
        raise Failure(str(error)) from error


@contextlib.contextmanager
def opened(path: str, *, skip_hash_check: bool = False) -> Iterator[Snapshot]:
    """Verify a file, and keep it open until the block ends.

    Raises:
        Failure: the file cannot be read or is damaged, which may also turn out within the block.
    """
    with refusals():
        try:
            with _progress("checking") as progress:
                file = EtcdFile(path, skip_hash_check=skip_hash_check, progress=progress)
        except MissingDigest as error:
            remedy = "If it is a copy of member/snap/db, which has no hash, use --skip-hash-check"
            raise Failure(f"{error}. {remedy}") from error
        with file:
            yield Snapshot(file)


@contextlib.contextmanager
def _progress(doing: str) -> Iterator[Callable[[int, int], None]]:
    with progress_bars(transient=True) as bars:
        yield bars.counter(doing, golang.humanize)


@dataclass(frozen=True)
class _Listing:
    """Stands in for a client that reads only keys."""

    keys: keyspace.Keyspace

    async def call(self, rpc: Rpc[RangeRequest, RangeResponse], request: RangeRequest) -> RangeResponse:
        return self.keys.range(request)


@dataclass(frozen=True)
class _Pages:
    keys: keyspace.Keyspace
    stubs: RangeResponse

    def __iter__(self) -> Iterator[RangeResponse]:
        return self.keys.pages(self.stubs.kvs)


class Snapshot:
    """An open file, and its `raftctl.reading.changes.Changes`. Each search reads all of it, and shows the progress."""

    confirmed = True

    def __init__(self, file: EtcdFile) -> None:
        self._file = file
        self._seconds = {lease.id: lease.remaining or lease.ttl for lease in file.leases}
        self.compacted_revision = max(file.compacted_revision, 0)

    def remaining(self, lease: int) -> int:
        """Return the seconds that a lease would have after a restore; 0 if the file lacks it."""
        return self._seconds.get(lease, 0)

    def read(self, request: RangeRequest) -> Range:
        """Answer a request. The values are read whenever the pages are iterated.

        Raises:
            Failure: the file lacks the revision.
        """
        keys = self._keys(request)
        stubs = keys.range(request)
        return Range(RangeResponse(header=stubs.header, more=stubs.more, count=stubs.count), _Pages(keys, stubs))

    def listing(self, request: RangeRequest) -> _Listing:
        """Return a `raftkv.admin.browse.tree.Caller` for the range and the revision of a request.

        Raises:
            Failure: the file lacks the revision.
        """
        return _Listing(self._keys(request))

    def _keys(self, request: RangeRequest) -> keyspace.Keyspace:
        with _progress("reading") as progress:
            keys = keyspace.Keyspace(self._file, request.key, request.range_end, progress)
        if request.revision and request.revision not in keys.revisions:
            oldest, newest = keys.revisions[0], keys.revisions[-1]
            problem = f"{self._file.path} has revisions {oldest} to {newest}, but not {request.revision}"
            raise Failure(f"{problem}: use --rev {min(max(request.revision, oldest), newest)}, or another backup")
        for before, after in self._file.gaps:
            if before < request.revision < after:
                raise Failure(
                    f"{self._file.path} lacks revision {request.revision}, because a restore or a forced start skipped "
                    f"from {before} to {after}: use --rev {before}, or a backup from before that"
                )
        return keys

    def sizes(self) -> Iterator[tuple[int, bytes, int | None]]:
        """Yield the revision, the key and the size of the value (None: a deletion) of each change."""
        # Report the compacted revision with an empty key. It is the snapshot's revision if the compaction has
        # removed the last change.
        yield max(self.compacted_revision, 1), b"", None
        with _progress("reading") as progress:
            for revision, _, deleted, kv in self._file.records(progress):
                yield revision, kv.key, None if deleted else len(kv.value)

    def history(self, key: bytes) -> Iterator[Event]:
        """Yield the changes of a key, newest first."""
        return self.histories(key, key.__eq__).get(key, iter(()))

    def histories(self, prefix: bytes, wanted: Callable[[bytes], bool]) -> dict[bytes, Iterator[Event]]:
        """Return the `history` of each `wanted` key with a prefix, even if it was deleted only after the snapshot."""
        found = defaultdict[bytes, list[Event]](list)
        for event in self._stubs(lambda key: key.startswith(prefix) and wanted(key)):
            found[event.kv.key].append(event)
        return {key: map(self._loaded, reversed(stubs)) for key, stubs in found.items()}

    def replay(self, key: bytes, *, prefix: bool) -> Iterator[Event]:
        """Yield the changes of a key or a prefix that a watch would report, oldest first."""
        stubs = self._stubs(lambda one: one.startswith(key) if prefix else one == key)
        return (self._loaded(event) for event in stubs if event.kv.mod_revision >= self.compacted_revision)

    def _stubs(self, wanted: Callable[[bytes], bool]) -> Iterator[Event]:
        with _progress("reading") as progress:
            yield from keyspace.events(self._file, wanted, progress)

    def _loaded(self, event: Event) -> Event:
        previous: KeyValue | None = keyspace.load(self._file, event.prev_kv) if event.HasField("prev_kv") else None
        return Event(type=event.type, kv=keyspace.load(self._file, event.kv), prev_kv=previous)
