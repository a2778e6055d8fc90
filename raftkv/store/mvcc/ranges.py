"""Range responses: selection, filters, order and limit, as in etcd's KV API, encoded without the header.

Ranges are read by cooperative tasks (`raftkv.load.tasks`), whatever their size. Keys are selected, filtered and
sorted in memory. Only the values of the response are read, and those by which it is sorted.
"""

from array import array
from dataclasses import dataclass
from typing import Any, Final

from raftkv.load.tasks import BYTES_PER_UNIT, OPERATION_COST, SORT_COST, Ranking, Task
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.wire import field_tag, int_field, true_field
from raftkv.store.engine import RecordHistory
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.file_order import WINDOW_VERSIONS, FileOrder
from raftkv.store.mvcc.interval import Interval, interval
from raftkv.store.mvcc.keyspace import Keyspace
from raftkv.store.mvcc.responses import (
    KEY_ONLY_BYTES,
    LARGE_KEYS,
    VERSION_BYTES,
    allocate,
    append_versions,
    collect,
    count_response,
)
from raftkv.store.mvcc.validate import has_revision_filter
from raftkv.store.mvcc.view import ReadView

_SORT_FIELDS: Final[dict[int, str]] = {
    rpc_pb2.RangeRequest.VERSION: "version",
    rpc_pb2.RangeRequest.CREATE: "create_revision",
    rpc_pb2.RangeRequest.MOD: "mod_revision",
    rpc_pb2.RangeRequest.VALUE: "value",
}
_DESCEND: Final = rpc_pb2.RangeRequest.DESCEND
_NO_MAXIMUM: Final = (1 << 62) - 1
_RANGE_HAS_MORE: Final = true_field(rpc_pb2.RangeResponse, "more")
_RANGE_COUNT: Final = field_tag(rpc_pb2.RangeResponse, "count")
COUNT_OF_ONE: Final = int_field(_RANGE_COUNT, 1)

FIRST_PART_KEYS = 16
MAX_PART_KEYS: Final = 4096
_RANKED_BYTES: Final = 180
"""Memory of a key while it is sorted, besides the value by which it is sorted."""


def read_range(view: ReadView, request: rpc_pb2.RangeRequest, position: int, response: ChunkedMessage) -> Task[None]:
    """Append the body of the RangeResponse to `response`.

    Args:
        request: the validated request.
        position: the point to read at if the request names no revision. Only records before it are visible.

    Raises:
        FutureRev: the revision is in the future.
        Compacted: the revision has been compacted.
    """
    if request.revision > 0:
        view.check_revision(request.revision)
        position = view.history.first_at(request.revision + 1)
    span = interval(request.key, request.range_end)
    count = yield from view.count(span, position)
    limit, filtered = request.limit, has_revision_filter(request)
    field, descending = _SORT_FIELDS.get(request.sort_target), request.sort_order == _DESCEND
    unread = 0 if request.count_only else count
    if 0 < limit < unread and not filtered and (field is None or not request.sort_order):
        # Read only one key beyond the limit, to set `more`. Without a sort order, etcd does so even if there is a sort
        # target, and then sorts only those keys.
        unread = limit + 1
    ranked: _Ranked | None = None
    if field is not None:
        ranked = _Ranked(view, request, field)
        if not filtered and min(unread, limit if limit > 0 else unread) > LARGE_KEYS:
            # Wait for a turn now, before the ranking holds memory.
            yield from collect(view, unread)
    selected = array("q")
    found = 0
    rest: Interval | None = span
    while unread and not (field is None and 0 < limit < found):
        if rest is None:
            raise RuntimeError(f"{unread} of {count} keys are missing before position {position}")
        numbers, rest, cost = view.keyspace.batch_at(rest, position, unread, descending and field is None)
        unread -= len(numbers)
        if filtered:
            cost += len(numbers)
            numbers = _filter(view.history, numbers, request)
        found += len(numbers)
        yield cost
        if ranked is None:
            selected.fromlist(numbers)
            yield from collect(view, len(numbers))
        else:
            yield from ranked.add(numbers)
    if ranked is None:
        if limit > 0:
            del selected[limit:]
        yield from append_versions(view, selected, response, keys_only=request.keys_only)
    else:
        yield from ranked.append_to(response)
    tail = _tail(count, more=0 < limit < found)
    response.add([tail], len(tail))


class _Ranked:
    """The versions of a range that is sorted by a field of `mvccpb.KeyValue`, as far as they are within its limit."""

    def __init__(self, view: ReadView, request: rpc_pb2.RangeRequest, field: str) -> None:
        descending = request.sort_order == _DESCEND
        self._view = view
        self._field = field
        self._keys_only = request.keys_only
        self._keeps_versions = field == "value" and request.limit <= 0 and not request.keys_only and not view.dry_run
        """Whether the versions that were read for their values are kept for the response. With a limit, they displace
        each other, so the memory to reserve for the response is known only at the end."""
        self._ranking: Ranking[tuple[Any, int, Any]] = Ranking(limit=max(request.limit, 0), descending=descending)
        """The field, the place in key order, and the record number or with `_keeps_versions` the encoded version."""
        self._sign = -1 if descending else 1
        """The factor of each place. Ties keep key order, in both directions."""
        self._added = 0
        self._unread = FileOrder(view)

    def add(self, numbers: list[int]) -> Task[None]:
        """Add the next batch of versions, in key order."""
        if self._field == "value":
            self._unread.add(numbers)
            if self._unread.waiting >= WINDOW_VERSIONS:
                yield from self._read_values()
        else:
            fields = self._view.history.column(self._field, numbers)
            places = list(range(self._added, self._added + len(numbers)))
            self._added += len(numbers)
            yield from self._rank(fields, places, numbers, 0)

    def _read_values(self) -> Task[None]:
        while self._unread.waiting:
            places, numbers, encoded_kvs = yield from self._unread.read_some()
            values = enc.values_of(encoded_kvs)
            size: int = sum(map(len, values))
            if self._keeps_versions:
                size += sum(map(len, encoded_kvs)) + VERSION_BYTES * len(values)
            yield from self._rank(values, places, encoded_kvs if self._keeps_versions else numbers, size)

    def _rank(self, fields: list[Any], places: list[int], versions: list[Any], size: int) -> Task[None]:
        """Rank a batch. `size` is the memory of its fields and versions, if they are not numbers (bytes)."""
        sign = self._sign
        kept = self._ranking.add([(fields[at], sign * place, versions[at]) for at, place in enumerate(places)])
        size = kept * size // max(1, len(places))
        if marker := allocate(self._view, kept * _RANKED_BYTES + size):
            yield marker
        yield SORT_COST * len(places)
        yield from collect(self._view, kept + size // BYTES_PER_UNIT)

    def append_to(self, response: ChunkedMessage) -> Task[None]:
        """Append the versions in their order. Errors are those of `append_versions`."""
        view = self._view
        yield from self._read_values()
        selected = array("q")
        while items := self._ranking.take(view.keyspace.batch_keys):
            versions = [item[2] for item in items]
            if self._keeps_versions:
                size: int = sum(map(len, versions))
                count_response(view, size)
                response.add(versions, size)
            else:
                selected.fromlist(versions)
            yield len(items)
        yield from append_versions(view, selected, response, keys_only=self._keys_only)


@dataclass(slots=True)
class RangePart:
    """Part of a streamed range: the body of a RangeResponse. Only the last part has `count` and `more`."""

    body: bytes
    last: bool


class RangeStream:
    """Reads a range without sorting or filters in parts: disjoint, in key order and at one revision.

    The first parts are small, so that the client can start early. Later parts grow up to `max_bytes`, or to a single
    larger key-value pair. The client sets the pace, so compaction only waits while a part is being read.
    """

    def __init__(self, keyspace: Keyspace, request: rpc_pb2.RangeRequest, max_bytes: int) -> None:
        """Prepare to read a range.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted.
        """
        keyspace.counts.ranges += 1
        keyspace.check_revision(request.revision)
        self._keyspace = keyspace
        self._request = request
        self._max_bytes = max_bytes
        self._revision = request.revision if request.revision > 0 else keyspace.revision
        self._rest: Interval | None = interval(request.key, request.range_end)
        self._count: int | None = None
        self._sent = 0
        self._part_keys = FIRST_PART_KEYS

    def next_part(self) -> Task[RangePart]:
        """Return the next part. A task that does not finish leaves the stream where it was.

        Raises:
            Compacted: the revision of the stream has been compacted since the previous part.
        """
        view = ReadView(self._keyspace)
        try:
            view.check_revision(self._revision)
            yield OPERATION_COST
            return (yield from self._read(view))
        finally:
            view.close()

    def _read(self, view: ReadView) -> Task[RangePart]:
        request, rest, count = self._request, self._rest, self._count
        position = view.history.first_at(self._revision + 1)
        if count is None:
            count = yield from view.count(interval(request.key, request.range_end), position)
            self._count = count
        total = 0 if request.count_only else min(count, request.limit) if request.limit > 0 else count
        wanted = min(total - self._sent, self._part_keys)
        selected: list[int] = []
        size = 0
        while len(selected) < wanted:
            if rest is None:
                raise RuntimeError(f"some of {count} keys are missing at revision {self._revision}")
            _, end = rest
            numbers, rest, cost = view.keyspace.batch_at(rest, position, wanted - len(selected), False)
            for number in numbers:
                segment, row = view.history.find(number)
                size += len(segment.keys[row]) + KEY_ONLY_BYTES if request.keys_only else segment.size[row]
                if selected and size > self._max_bytes:
                    rest, wanted = (segment.keys[row], end), len(selected)
                    break
                selected.append(number)
            yield cost + len(numbers)
        response = ChunkedMessage()
        yield from append_versions(view, selected, response, keys_only=request.keys_only)
        body = list(response)
        self._rest, self._sent = rest, self._sent + len(body)
        self._part_keys = len(body) if size > self._max_bytes // 2 else min(2 * len(body), MAX_PART_KEYS)
        last = self._sent == total
        if last:
            body.append(_tail(count, more=total < count and not request.count_only))
        return RangePart(b"".join(body), last)


def _tail(count: int, *, more: bool) -> bytes:
    return (_RANGE_HAS_MORE if more else b"") + int_field(_RANGE_COUNT, count)


def _filter(history: RecordHistory, numbers: list[int], request: rpc_pb2.RangeRequest) -> list[int]:
    """Return the versions that pass the revision filters."""
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision or _NO_MAXIMUM
    min_create, max_create = request.min_create_revision, request.max_create_revision or _NO_MAXIMUM
    passed = []
    for number in numbers:
        segment, row = history.find(number)
        if min_mod <= segment.mod_revision[row] <= max_mod and min_create <= segment.create_revision[row] <= max_create:
            passed.append(number)
    return passed
