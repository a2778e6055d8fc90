"""Estimates the memory of the response to a write before it is proposed (docs/architecture.md#overload)."""

import contextlib
from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import accumulate

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.store.mvcc.interval import interval
from raftkv.store.mvcc.keyspace import Keyspace
from raftkv.store.mvcc.ranges import read_range
from raftkv.store.mvcc.view import ReadView

type Authorize = Callable[[rpc_pb2.RangeRequest], None]


def response_bytes(keyspace: Keyspace, request: rpc_pb2.TxnRequest, authorize: Authorize) -> Task[int]:
    """Return the memory that the response to a valid transaction would need now, if its larger branch ran.

    Args:
        keyspace: the keys, which are only read.
        authorize: called before each range is measured. Its errors end the task.
    """
    puts: dict[bytes, int] = {}
    yield from _collect_puts(request, puts)
    view = ReadView(keyspace)
    view.dry_run = True
    try:
        return (yield from _Estimate(view, puts, authorize).txn(request))
    finally:
        view.close()


def _collect_puts(request: rpc_pb2.TxnRequest, sizes: dict[bytes, int]) -> Task[None]:
    for op in (*request.success, *request.failure):
        if op.HasField("request_put"):
            put = op.request_put
            sizes[put.key] = max(sizes.get(put.key, 0), len(put.key) + len(put.value))
        elif op.HasField("request_txn"):
            yield from _collect_puts(op.request_txn, sizes)
        yield OPERATION_COST


class _Estimate:
    def __init__(self, view: ReadView, puts: dict[bytes, int], authorize: Authorize) -> None:
        self._view = view
        self._authorize = authorize
        self._put_keys = sorted(puts)
        self._put_offsets = list(accumulate((puts[key] for key in self._put_keys), initial=0))

    def txn(self, request: rpc_pb2.TxnRequest) -> Task[int]:
        success = yield from self._branch(request.success)
        failure = yield from self._branch(request.failure)
        return max(success, failure)

    def _branch(self, operations: Iterable[rpc_pb2.RequestOp]) -> Task[int]:
        size = 0
        for op in operations:
            put, deletion = op.request_put, op.request_delete_range
            if op.HasField("request_txn"):
                size += yield from self.txn(op.request_txn)
            elif op.HasField("request_range"):
                size += yield from self._stored(op.request_range)
                size += self._written(op.request_range)
            elif put.prev_kv:
                size += yield from self._stored(rpc_pb2.RangeRequest(key=put.key))
            elif deletion.prev_kv:
                size += yield from self._stored(rpc_pb2.RangeRequest(key=deletion.key, range_end=deletion.range_end))
            yield OPERATION_COST
        return size

    def _stored(self, request: rpc_pb2.RangeRequest) -> Task[int]:
        self._authorize(request)
        view = self._view
        view.response_bytes = 0
        # Applying the entry reports these errors, and only if the branch runs.
        with contextlib.suppress(errors.Compacted, errors.FutureRev):
            yield from read_range(view, request, view.now, ChunkedMessage())
        return view.response_bytes

    def _written(self, request: rpc_pb2.RangeRequest) -> int:
        """Return the size of the transaction's own puts that a range may return."""
        if request.keys_only or request.count_only or request.revision > 0:
            return 0
        first, end = interval(request.key, request.range_end)
        low = bisect_left(self._put_keys, first)
        high = len(self._put_keys) if end is None else bisect_left(self._put_keys, end, low)
        return self._put_offsets[high] - self._put_offsets[low]
