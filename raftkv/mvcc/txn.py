"""Transactions (etcd's Txn), which run one of two branches, all or nothing.

A transaction has three phases:
1. Its compares, including those of nested transactions, see the state before the transaction. They select the
   operations that will run, and those are checked. This takes steps (`raftkv.steps`), and changes nothing.
2. All writes happen in one step.
3. The response is assembled in steps. Each range reads the history at its place among the writes, so later writes need
   not wait for it, and members that do not respond skip it.
"""

import operator
from collections.abc import Callable
from itertools import repeat
from typing import Any, Final

from raftkv.chunked import ChunkedMessage
from raftkv.mvcc import encoding as enc
from raftkv.mvcc.interval import Interval, interval
from raftkv.mvcc.keyspace import Keyspace
from raftkv.mvcc.ranges import COUNT_OF_ONE, read_range
from raftkv.mvcc.table import Position
from raftkv.mvcc.validate import is_plain_get
from raftkv.mvcc.view import ReadView
from raftkv.mvcc.writer import Writer
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.steps import BYTES_PER_UNIT, OPERATION_COST, SLICE_ITEMS, Steps
from raftkv.wire import field_tag, int_field, true_field, varint

_Compare = rpc_pb2.Compare
_MISSING = kv_pb2.KeyValue()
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

Branch = tuple[bool, list[tuple[bytes, Any]]]
"""Whether the compares hold, and the operations that will run: a tag, with the request or the nested branch."""


class Txn:
    """Runs one transaction: either `read`, or `prepare` and then `commit`."""

    __slots__ = ("_bodies", "_branch", "_done", "_keyspace", "_positions", "_ranges", "_reads", "_writes", "brief")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._branch: Branch = (False, [])
        self._reads = 0
        """Number of reads in the first phase, for the metrics."""
        self._ranges = 0
        self._writes: list[tuple[bytes, Any]] = []
        self._bodies: list[bytes] = []
        """The response of each write."""
        self._positions: list[Position] = []
        """The position before the writes, and after each of them."""
        self._done = 0
        """Number of writes that are in the response."""
        self.brief = True
        """Whether the response takes no longer than decoding the request did, because it has no other ranges than
        plain gets."""

    def read(
        self, request: rpc_pb2.TxnRequest, response: ChunkedMessage, checks: Steps[None] | None = None
    ) -> Steps[None]:
        """Run a read-only transaction at the revision of its first step. Append the body of the TxnResponse.

        `checks` run first. Writes during them are not seen, because they may follow the revocation of a permission.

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
            self._positions.append(view.now)
            yield from self._respond(view, self._branch, response)
        finally:
            view.close()

    def prepare(self, request: rpc_pb2.TxnRequest) -> Steps[None]:
        """Evaluate the compares and check the operations. The store must not change until `commit`.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: for the first operation that cannot run, as in etcd.
        """
        view = ReadView(self._keyspace)
        try:
            self._branch = yield from self._decide(view, request)
        finally:
            view.close()
        self._keyspace.counts.txns += self._reads > 1

    def commit(self, response: ChunkedMessage) -> Steps[None]:
        """Apply all writes in the first step. The other steps append the body of the TxnResponse, and are optional."""
        if not self._ranges:
            # Writes are slower while a view is open.
            self._write()
        view = ReadView(self._keyspace)
        try:
            if self._ranges:
                self._write()
            yield 0
            yield from self._respond(view, self._branch, response)
        finally:
            view.close()

    def _decide(self, view: ReadView, request: rpc_pb2.TxnRequest) -> Steps[Branch]:
        keyspace = self._keyspace
        succeeded = True
        for compare in request.compare:
            keyspace.counts.ranges += 1
            self._reads += 1
            if compare.range_end:
                succeeded = yield from _holds_for_all(view, compare)
            else:
                # Faster than an interval, and nearly every transaction compares single keys.
                encoded_kv, cost = view.get(compare.key, view.now)
                succeeded = _holds_for(encoded_kv, compare)
                yield OPERATION_COST + cost + len(encoded_kv or b"") // BYTES_PER_UNIT
            if not succeeded:
                break
        operations: list[tuple[bytes, Any]] = []
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                operations.append((RANGE, self._check_range(view, op.request_range)))
            elif kind == "request_put":
                put, before = op.request_put, keyspace.counts.ranges
                keyspace.check_put(put)
                self._reads += keyspace.counts.ranges - before
                operations.append((PUT, None))
                self._writes.append((PUT, put))
            elif kind == "request_delete_range":
                operations.append((_DELETE, None))
                self._writes.append((_DELETE, op.request_delete_range))
            else:
                self.brief = False
                # Not inside the call, where mypyc 2.4 cannot compile it.
                nested = yield from self._decide(view, op.request_txn)
                operations.append((_TXN, nested))
            yield OPERATION_COST
        return succeeded, operations

    def _check_range(self, view: ReadView, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeRequest:
        view.check_revision(request.revision)
        self._ranges += 1
        if not is_plain_get(request) or self._ranges > SLICE_ITEMS:
            self.brief = False
        return request

    def _write(self) -> None:
        writer = Writer(self._keyspace)
        self._keyspace.counts.ranges += self._ranges
        self._positions.append(writer.position)
        for tag, request in self._writes:
            self._bodies.append(writer.put(request) if tag == PUT else writer.delete_range(request))
            self._positions.append(writer.position)
        writer.commit()

    def _respond(self, view: ReadView, branch: Branch, response: ChunkedMessage) -> Steps[None]:
        succeeded, operations = branch
        if succeeded:
            response.add([SUCCEEDED])
        # Popping releases the operations step by step.
        operations.reverse()
        while operations:
            tag, operand = operations.pop()
            cost = OPERATION_COST
            if tag == _TXN:
                nested = ChunkedMessage()
                yield from self._respond(view, operand, nested)
                # As in etcd, the header of a nested transaction is empty.
                cost += _embed(response, tag, 0, nested)
            elif tag != RANGE:
                body = self._bodies[self._done]
                self._done += 1
                response.add([op_head(tag, self._revision(), len(body)), body])
            elif is_plain_get(operand):
                encoded_kv, reading = view.get(operand.key, self._position())
                pieces = [] if encoded_kv is None else [encoded_kv, COUNT_OF_ONE]
                response.add([op_head(tag, self._revision(), sum(map(len, pieces))), *pieces])
                cost += reading
            else:
                keys = ChunkedMessage()
                yield from read_range(view, operand, self._position(), keys)
                cost += _embed(response, tag, self._revision(), keys)
            yield cost

    def _revision(self) -> int:
        """Return the revision that an operation reports: the new one once something was written."""
        main, sub = self._positions[self._done]
        return main if sub else main - 1

    def _position(self) -> Position:
        """Return the position of a range. After the last write, it is that of the next revision, which reads faster."""
        position = self._positions[self._done]
        return (position[0] + 1, 0) if position[1] and position == self._positions[-1] else position


def _holds_for_all(view: ReadView, compare: rpc_pb2.Compare) -> Steps[bool]:
    yield OPERATION_COST
    rest: Interval | None = interval(compare.key, compare.range_end)
    empty = True
    while rest is not None:
        encoded_kvs, _, rest, cost = view.slice(rest, view.now, SLICE_ITEMS)
        holds = _all_satisfy(encoded_kvs, compare)
        yield cost + len(encoded_kvs)
        if not holds:
            return False
        empty = empty and not encoded_kvs
    return not empty or _holds_for(None, compare)


def _holds_for(encoded_kv: bytes | None, compare: rpc_pb2.Compare) -> bool:
    if encoded_kv is not None:
        return satisfies(enc.decode_kv(encoded_kv), compare)
    # A missing key has zeros in all fields, except that it has no value to compare.
    return compare.target != _Compare.VALUE and satisfies(_MISSING, compare)


def _all_satisfy(encoded_kvs: list[bytes], compare: rpc_pb2.Compare) -> bool:
    field, holds = _FIELDS.get(compare.target), _RESULTS.get(compare.result)
    if field is None or holds is None:
        return not encoded_kvs or satisfies(_MISSING, compare)
    found = map(operator.attrgetter(field), enc.decode_kvs(encoded_kvs))
    return all(map(holds, found, repeat(getattr(compare, field))))


def satisfies(kv: kv_pb2.KeyValue, compare: rpc_pb2.Compare) -> bool:
    """Return whether a key satisfies a compare."""
    field = _FIELDS.get(compare.target)
    holds = _RESULTS.get(compare.result)
    if holds is None:
        return True
    # For an unknown target, both sides are equal, as in etcd.
    return holds(0, 0) if field is None else holds(getattr(kv, field), getattr(compare, field))


def op_head(tag: bytes, revision: int, body_bytes: int) -> bytes:
    """Encode an element of `TxnResponse.responses` up to its body. Its header has only the revision, if any."""
    header = int_field(enc.HEADER_REVISION, revision)
    size = 2 + len(header) + body_bytes
    length = varint(size)
    outer = varint(1 + len(length) + size)
    return b"".join((_TXN_RESPONSES, outer, tag, length, enc.RESPONSE_HEADER, varint(len(header)), header))


def _embed(response: ChunkedMessage, tag: bytes, revision: int, body: ChunkedMessage) -> int:
    """Append an element of `TxnResponse.responses`, and return the cost."""
    response.add([op_head(tag, revision, body.bytes)])
    response.extend(body)
    return len(body.parts)
