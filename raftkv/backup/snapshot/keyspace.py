"""The keys of a snapshot file and their history, without a server.

Memory holds only stubs. A stub is a version of a key whose value is its sub revision, with which `load` finds the real
value in the file. Only a short value stays in its stub. Every function raises `OfflineError` if the file is damaged.
"""

import functools
from collections.abc import Callable, Iterable, Iterator

from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile, EtcdRecord
from raftkv.backup.snapshot.snapshot_file import OfflineError, Progress, no_progress
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.status import StatusError
from raftkv.store.engine import Backend
from raftkv.store.mvcc.interval import contains, interval

PAGE_BYTES = 1 << 20
"""Size of the values at which a page ends."""
SHORT_BYTES = 128
"""Maximum size of a value that stays in its stub. The rest of a stub needs about as much memory."""
_SHORT = b"="
"""What precedes such a value."""


def load(file: EtcdFile, stub: KeyValue) -> KeyValue:
    """Return a version with its value. A deletion, and a key that was read without its value, stay as they are."""
    if stub.value.startswith(_SHORT):
        kv = KeyValue()
        kv.CopyFrom(stub)
        kv.value = stub.value[len(_SHORT) :]
        return kv
    return file.version(stub.mod_revision, int(stub.value)) if stub.value else stub


def events(file: EtcdFile, wanted: Callable[[bytes], bool], progress: Progress = no_progress) -> Iterator[Event]:
    """Yield all changes of the `wanted` keys, oldest first. `kv` and `prev_kv` are stubs."""
    latest: dict[bytes, KeyValue] = {}
    for main, _, deleted, kv in _stubs(file, wanted, progress):
        if kv.key:
            kv.mod_revision = main
            yield Event(type=Event.DELETE if deleted else Event.PUT, kv=kv, prev_kv=latest.pop(kv.key, None))
            if not deleted:
                latest[kv.key] = kv


def _stubs(file: EtcdFile, wanted: Callable[[bytes], bool], progress: Progress) -> Iterator[EtcdRecord]:
    """Yield a record for each change. Those of other keys have only their revision."""
    for main, sub, deleted, kv in file.records(progress):
        # Make a new message, because one that has held a value keeps its memory.
        stub = KeyValue()
        if kv.key and wanted(kv.key):
            stub.key = kv.key
            if not deleted:
                stub.value = _SHORT + value if len(value := kv.value) <= SHORT_BYTES else b"%d" % sub
            stub.create_revision, stub.mod_revision = kv.create_revision, kv.mod_revision
            stub.version, stub.lease = kv.version, kv.lease
        # An empty record before the compaction would stand for a bumped revision.
        if stub.key or main > file.compacted_revision:
            yield main, sub, deleted, stub


class Keyspace:
    """Answers Range requests as a member would that was restored from the file."""

    def __init__(self, file: EtcdFile, key: bytes, range_end: bytes, progress: Progress = no_progress) -> None:
        """Read the file once.

        Args:
            key, range_end: the range within which all requests must stay.
            progress: called with the bytes read so far, and their total.
        """
        self._file = file
        stubs = _stubs(file, functools.partial(contains, interval(key, range_end)), progress)
        self._store = convert(file, Backend(), stubs)
        self.revisions = range(self._store.next_readable(1), self._store.revision + 1)
        """The revisions that can be read, unless a gap has skipped them."""

    def range(self, request: RangeRequest) -> RangeResponse:
        """Return the response, with stubs. Its header has only the revision.

        Raises:
            OfflineError: the revision is compacted or in the future.
        """
        if request.sort_target == RangeRequest.VALUE and not request.count_only:
            return self._sorted_by_value(request)
        try:
            response = RangeResponse.FromString(b"".join(self._store.range(request)))
        except StatusError as error:
            raise OfflineError(error.message) from error
        response.header.revision = self._store.revision
        return response

    def pages(self, stubs: Iterable[KeyValue]) -> Iterator[RangeResponse]:
        """Yield the keys of a response with their values, in at least one page."""
        page, size = RangeResponse(), 0
        for stub in stubs:
            if size >= PAGE_BYTES:
                yield page
                page, size = RangeResponse(), 0
            page.kvs.append(kv := load(self._file, stub))
            size += len(kv.value)
        yield page

    def _sorted_by_value(self, request: RangeRequest) -> RangeResponse:
        unsorted = RangeRequest()
        unsorted.CopyFrom(request)
        unsorted.sort_target, unsorted.sort_order = RangeRequest.KEY, RangeRequest.NONE
        unsorted.limit, unsorted.keys_only = 0, False
        response = self.range(unsorted)

        def compare(one: KeyValue, other: KeyValue) -> int:
            left, right = load(self._file, one).value, load(self._file, other).value
            return (left > right) - (left < right)

        # Most values differ near their start, so few comparisons have to read them again.
        whole = functools.cmp_to_key(compare)
        stubs = sorted(
            response.kvs,
            key=lambda stub: (load(self._file, stub).value[:SHORT_BYTES], whole(stub)),
            reverse=request.sort_order == request.DESCEND,
        )
        kept = stubs[: request.limit] if request.limit > 0 else stubs
        for stub in kept if request.keys_only else ():
            stub.ClearField("value")
        return RangeResponse(header=response.header, kvs=kept, more=len(kept) < len(stubs), count=response.count)
