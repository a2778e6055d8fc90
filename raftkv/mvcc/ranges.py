"""Range responses: selection, filters, order and limit, as in etcd's KV API, encoded without the header.

Ranges are read in steps (`raftkv.steps`), whatever their size. Keys are only decoded for filters, and for orders other
than by key.
"""

import itertools
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from raftkv.chunked import ChunkedMessage
from raftkv.mvcc import encoding as enc
from raftkv.mvcc.interval import Interval, interval
from raftkv.mvcc.keyspace import Keyspace
from raftkv.mvcc.table import Position
from raftkv.mvcc.validate import has_revision_filter
from raftkv.mvcc.view import ReadView
from raftkv.pb import rpc_pb2
from raftkv.steps import BYTES_PER_UNIT, LARGE, OPERATION_COST, SORT_COST, Ranking, Steps
from raftkv.wire import field_tag, int_field, true_field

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

LARGE_KEYS: Final = 2_000
"""Number of small keys above which a response is large."""
FIRST_PART_KEYS: Final = 16
MAX_PART_KEYS: Final = 4096


def read_range(
    view: ReadView, request: rpc_pb2.RangeRequest, position: Position, response: ChunkedMessage
) -> Steps[None]:
    """Append the body of the RangeResponse to `response`.

    A request without a revision sees the keyspace before `position`.

    Raises:
        FutureRev: the revision is in the future.
        Compacted: the revision has been compacted.
    """
    if request.revision > 0:
        view.check_revision(request.revision)
        position = (request.revision + 1, 0)
    span = interval(request.key, request.range_end)
    count = yield from view.count(span, position)
    limit, filtered, keys_only = request.limit, has_revision_filter(request), request.keys_only
    field, descending = _SORT_FIELDS.get(request.sort_target), request.sort_order == _DESCEND
    unread = 0 if request.count_only else count
    if 0 < limit < unread and not filtered and (field is None or not request.sort_order):
        # Without an order or filters, etcd sorts only as many keys as it needs to set `more`.
        unread = limit + 1
    ranking: Ranking[tuple[Any, int, bytes]] | None = None
    if field is not None:
        ranking = Ranking(limit=max(limit, 0), descending=descending)
    found = 0
    rest: Interval | None = span
    while unread and not (field is None and 0 < limit < found):
        if rest is None:
            raise RuntimeError(f"{unread} of {count} keys are missing before revision {position}")
        encoded_kvs, size, rest, cost = view.slice(rest, position, unread, descending and field is None)
        unread -= len(encoded_kvs)
        if filtered:
            cost += len(encoded_kvs)
            encoded_kvs = _filter(encoded_kvs, request)
            size = sum(map(len, encoded_kvs))
        before, found = found, found + len(encoded_kvs)
        if ranking is not None and field is not None:
            cost += SORT_COST * len(encoded_kvs)
            kept = ranking.add(_sort_items(encoded_kvs, field, before, descending))
        else:
            while 0 < limit < before + len(encoded_kvs):
                size -= len(encoded_kvs.pop())
            kept = len(encoded_kvs)
            cost += _append(response, encoded_kvs, size, keys_only)
        yield cost
        if kept and view.collected <= LARGE_KEYS:
            view.collected += kept + size // BYTES_PER_UNIT
            if view.collected > LARGE_KEYS:
                yield LARGE
    while ranking is not None and (items := ranking.take(view.keyspace.slice_keys)):
        yield len(items) + _append(response, [item[2] for item in items], -1, keys_only)
    tail = _tail(count, more=0 < limit < found)
    response.add([tail], len(tail))


def _sort_items(encoded_kvs: list[bytes], field: str, before: int, descending: bool) -> list[tuple[Any, int, bytes]]:
    """Return the items to sort for keys that follow `before` others. Ties keep key order, in both directions."""
    sign = -1 if descending else 1
    values = map(attrgetter(field), enc.decode_kvs(encoded_kvs))
    return list(zip(values, itertools.count(sign * before, sign), encoded_kvs, strict=False))


def _append(response: ChunkedMessage, encoded_kvs: list[bytes], size: int, keys_only: bool) -> int:
    """Append keys to a response, with their size if it is known (otherwise -1), and return the cost."""
    if not keys_only:
        response.add(encoded_kvs, size)
        return 0
    response.add([enc.without_value(encoded_kv) for encoded_kv in encoded_kvs])
    return 2 * len(encoded_kvs)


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

    def next_part(self) -> Steps[RangePart]:
        """Return the next part. Steps that do not reach their end leave the stream where it was.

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

    def _read(self, view: ReadView) -> Steps[RangePart]:
        request, rest, count, position = self._request, self._rest, self._count, (self._revision + 1, 0)
        if count is None:
            count = yield from view.count(interval(request.key, request.range_end), position)
            self._count = count
        total = 0 if request.count_only else min(count, request.limit) if request.limit > 0 else count
        wanted = min(total - self._sent, self._part_keys)
        body: list[bytes] = []
        size = 0
        while len(body) < wanted:
            if rest is None:
                raise RuntimeError(f"some of {count} keys are missing at revision {self._revision}")
            end = rest[1]
            encoded_kvs, _, rest, cost = view.slice(rest, position, wanted - len(body))
            for encoded_kv in encoded_kvs:
                piece = enc.without_value(encoded_kv) if request.keys_only else encoded_kv
                size += len(piece)
                if body and size > self._max_bytes:
                    rest, wanted = (enc.kv_key(piece), end), len(body)
                    break
                body.append(piece)
            yield cost + len(encoded_kvs)
        self._rest, self._sent = rest, self._sent + len(body)
        self._part_keys = len(body) if size > self._max_bytes // 2 else min(2 * len(body), MAX_PART_KEYS)
        last = self._sent == total
        if last:
            body.append(_tail(count, more=total < count and not request.count_only))
        return RangePart(b"".join(body), last)


def _tail(count: int, *, more: bool) -> bytes:
    return (_RANGE_HAS_MORE if more else b"") + int_field(_RANGE_COUNT, count)


def _filter(encoded_kvs: list[bytes], request: rpc_pb2.RangeRequest) -> list[bytes]:
    """Return the keys that pass the revision filters."""
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision or _NO_MAXIMUM
    min_create, max_create = request.min_create_revision, request.max_create_revision or _NO_MAXIMUM
    return [
        encoded_kv
        for encoded_kv, kv in zip(encoded_kvs, enc.decode_kvs(encoded_kvs), strict=True)
        if min_mod <= kv.mod_revision <= max_mod and min_create <= kv.create_revision <= max_create
    ]
