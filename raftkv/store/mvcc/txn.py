"""Transactions (etcd's Txn), which run one of two branches, all or nothing.

A transaction has three phases:
1. Its compares, including those of nested transactions, see the state before the transaction. They select the
   operations that will run, and those are checked. This is a cooperative task that changes nothing.
2. The writes happen in steps as well, and become visible together.
3. The response is assembled in steps. Each range reads the history at its place among the writes, so later writes need
   not wait for it, and members that do not respond skip it.
"""

import operator
from collections.abc import Callable
from itertools import repeat
from typing import Any, Final

from raftkv.load.tasks import BATCH_ITEMS, BYTES_PER_UNIT, OPERATION_COST, Task
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.wire import field_tag, int_field, true_field, varint
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.file_order import WINDOW_VERSIONS, FileOrder
from raftkv.store.mvcc.interval import Interval, interval
from raftkv.store.mvcc.keyspace import Keyspace
from raftkv.store.mvcc.ranges import COUNT_OF_ONE, read_range
from raftkv.store.mvcc.responses import append_deletion, append_put, append_versions
from raftkv.store.mvcc.validate import is_plain_get
from raftkv.store.mvcc.view import ReadView
from raftkv.store.mvcc.writer import Writer

_Compare = rpc_pb2.Compare
_FIELDS: dict[int, str] = {
    _Compare.VERSION: "version",
    _Compare.CREATE: "create_revision",
    _Compare.MOD: "mod_revision",
    _Compare.VALUE: "value",
    _Compare.LEASE: "lease",
}
_RESULTS: dict[int, Callable[[Any, Any], bool]] = {
    _Compare.EQUAL: operator.eq,
    _Compare.NOT_EQUAL: operator.ne,
    _Compare.GREATER: operator.gt,
    _Compare.LESS: operator.lt,
}
SUCCEEDED: Final = true_field(rpc_pb2.TxnResponse, "succeeded")
_TXN_RESPONSES: Final = field_tag(rpc_pb2.TxnResponse, "responses")
RANGE: Final = field_tag(rpc_pb2.ResponseOp, "response_range")
PUT: Final = field_tag(rpc_pb2.ResponseOp, "response_put")
_DELETE: Final = field_tag(rpc_pb2.ResponseOp, "response_delete_range")
_TXN: Final = field_tag(rpc_pb2.ResponseOp, "response_txn")

type Branch = tuple[bool, list[tuple[bytes, Any]]]
"""Whether the compares hold, and the operations that will run: a tag, with the request or the nested branch."""


class TxnExecutor:
    """Runs one transaction: either `read`, or `write` and then optionally `respond`."""

    __slots__ = ("_branch", "_done", "_keyspace", "_positions", "_ranges", "_reads", "_revision", "_writes")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._branch: Branch = (False, [])
        self._reads = 0
        """Number of reads in the first phase, for the metrics."""
        self._ranges = 0
        self._writes: list[tuple[bytes, Any]] = []
        self._revision = keyspace.revision
        """The revision before the writes."""
        self._positions = [keyspace.position]
        """The position before the writes, and after each of them."""
        self._done = 0
        """Number of writes that are in the response."""

    def read(
        self, request: rpc_pb2.TxnRequest, response: ChunkedMessage, checks: Task[None] | None = None
    ) -> Task[None]:
        """Run a read-only transaction at the revision of its first step. Append the body of the TxnResponse.

        `checks` is a task that runs first, such as authorization. The revision is fixed before it starts, because a
        write that is applied during the checks may follow the revocation of the caller's permission.

        Raises:
            Compacted, FutureRev: in the branch that runs.
        """
        view = ReadView(self._keyspace)
        try:
            if checks is not None:
                yield from checks
            self._branch = yield from self._decide(view, request)
            self._keyspace.counts.ranges += self._ranges
            self._keyspace.counts.txns += self._reads + self._ranges > 1
            yield from self._respond(view, self._branch, response)
        finally:
            view.close()

    def write(self, request: rpc_pb2.TxnRequest) -> Task[None]:
        """Evaluate the compares, check the operations and apply the writes. Nothing else may write meanwhile.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: for the first operation that cannot run, as in etcd.
                Nothing has changed.
        """
        keyspace = self._keyspace
        view = ReadView(keyspace)
        try:
            self._branch = yield from self._decide(view, request)
        finally:
            view.close()
        keyspace.counts.txns += self._reads > 1
        writer = Writer(keyspace)
        keyspace.counts.ranges += self._ranges
        for tag, operation in self._writes:
            if tag == PUT:
                value = yield from writer.value_for(operation)
                writer.put(operation, value)
                yield OPERATION_COST + len(value) // BYTES_PER_UNIT
            else:
                yield from writer.delete_range(operation)
            self._positions.append(keyspace.history.end)
        writer.commit()

    def respond(self, response: ChunkedMessage) -> Task[None]:
        """Append the body of the TxnResponse. The first step must directly follow the last one of `write`."""
        view = ReadView(self._keyspace)
        try:
            yield from self._respond(view, self._branch, response)
        finally:
            view.close()

    def _decide(self, view: ReadView, request: rpc_pb2.TxnRequest) -> Task[Branch]:
        keyspace = self._keyspace
        succeeded = True
        for compare in request.compare:
            keyspace.counts.ranges += 1
            self._reads += 1
            if compare.range_end:
                succeeded = yield from _holds_for_all(view, compare)
            else:
                # Look up a single key directly: that is faster than an interval, and by far the most common compare.
                number, cost = view.keyspace.version_at(compare.key, view.now)
                succeeded = yield from _all_satisfy(view, [number] if number else [], compare)
                yield OPERATION_COST + cost
            if not succeeded:
                break
        operations: list[tuple[bytes, Any]] = []
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                view.check_revision(op.request_range.revision)
                self._ranges += 1
                operations.append((RANGE, op.request_range))
            elif kind == "request_put":
                put, before = op.request_put, keyspace.counts.ranges
                keyspace.check_put(put)
                self._reads += keyspace.counts.ranges - before
                operations.append((PUT, put))
                self._writes.append((PUT, put))
            elif kind == "request_delete_range":
                operations.append((_DELETE, op.request_delete_range))
                self._writes.append((_DELETE, op.request_delete_range))
            else:
                # A separate statement, because mypyc cannot compile this `yield from` inside the call below.
                nested = yield from self._decide(view, op.request_txn)
                operations.append((_TXN, nested))
            yield OPERATION_COST
        return succeeded, operations

    def _respond(self, view: ReadView, branch: Branch, response: ChunkedMessage) -> Task[None]:
        succeeded, operations = branch
        if succeeded:
            response.add([SUCCEEDED])
        # Pop the operations, so that their memory is freed step by step instead of all at once.
        operations.reverse()
        while operations:
            tag, operand = operations.pop()
            body, position = ChunkedMessage(), self._positions[self._done]
            if tag == _TXN:
                yield from self._respond(view, operand, body)
            elif tag == PUT:
                self._done += 1
                yield from append_put(view, operand, position, body)
            elif tag == _DELETE:
                self._done += 1
                yield from append_deletion(view, operand, position, self._positions[self._done], body)
            elif not is_plain_get(operand):
                yield from read_range(view, operand, position, body)
            else:
                number, _cost = view.keyspace.version_at(operand.key, position)
                if number:
                    yield from append_versions(view, [number], body)
                    body.add([COUNT_OF_ONE])
            # An operation reports the new revision once something was written. As in etcd, the header of a nested
            # transaction is empty.
            written = self._positions[self._done] > self._positions[0]
            response.add([op_head(tag, 0 if tag == _TXN else self._revision + written, body.bytes)])
            response.extend(body)
            yield OPERATION_COST + len(body.parts)


def _holds_for_all(view: ReadView, compare: rpc_pb2.Compare) -> Task[bool]:
    yield OPERATION_COST
    rest: Interval | None = interval(compare.key, compare.range_end)
    unread = FileOrder(view)
    empty = True
    while rest is not None:
        numbers, rest, cost = view.keyspace.batch_at(rest, view.now, BATCH_ITEMS, False)
        yield cost + len(numbers)
        empty = empty and not numbers
        if compare.target == _Compare.VALUE and compare.result in _RESULTS:
            unread.add(numbers)
            if rest is None or unread.waiting >= WINDOW_VERSIONS:
                while unread.waiting:
                    _places, _numbers, encoded_kvs = yield from unread.read_some()
                    if not all(map(_RESULTS[compare.result], enc.values_of(encoded_kvs), repeat(compare.value))):
                        return False
                    yield len(encoded_kvs)
        elif numbers:
            holds = yield from _all_satisfy(view, numbers, compare)
            if not holds:
                return False
    return not empty or (yield from _all_satisfy(view, [], compare))


def _all_satisfy(view: ReadView, numbers: list[int], compare: rpc_pb2.Compare) -> Task[bool]:
    """Return whether all versions of a batch satisfy a compare. An empty batch stands for a missing key."""
    field, holds = _FIELDS.get(compare.target), _RESULTS.get(compare.result)
    if not numbers and field == "value":
        return False
    if holds is None:
        return True
    if field is None:
        # For an unknown target, both sides are equal, as in etcd.
        return holds(0, 0)
    found: list[Any]
    if field == "value":
        encoded_kvs = yield from view.read(numbers)
        found = enc.values_of(encoded_kvs)
    else:
        found = view.history.column(field, numbers)
    # For a missing key, every field except the value compares as 0.
    return all(map(holds, found or [0], repeat(getattr(compare, field))))


def op_head(tag: bytes, revision: int, body_bytes: int) -> bytes:
    """Encode an element of `TxnResponse.responses` up to its body. Its header has only the revision, if any."""
    header = int_field(enc.HEADER_REVISION, revision)
    size = 2 + len(header) + body_bytes
    length = varint(size)
    outer = varint(1 + len(length) + size)
    return b"".join((_TXN_RESPONSES, outer, tag, length, enc.RESPONSE_HEADER, varint(len(header)), header))
