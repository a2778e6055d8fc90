"""The store: etcd's KV operations on the keyspace.

Writes are called in log order and depend only on the state and the request. Every error is raised before anything
changes, so all members agree. Responses are encoded, without their header.

A transaction (etcd's Txn) runs one of two branches, all or nothing. All its compares, including those of nested
transactions, see the state before the transaction. The operations that will run are then checked. Only after that does
anything change.
"""

import operator
from collections.abc import Callable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final

from raftkv.mvcc import encoding as enc
from raftkv.mvcc.interval import interval
from raftkv.mvcc.keyspace import Event
from raftkv.mvcc.ranges import RangeReader
from raftkv.mvcc.validate import CompareAndPut, as_compare_and_put, txn_is_read_only
from raftkv.pb import kv_pb2, rpc_pb2

_Compare = rpc_pb2.Compare
_SUCCEEDED: Final = b"\x10\x01"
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


class Writer:
    """Applies writes that share a main revision, which becomes current with `commit`."""

    __slots__ = ("_counted", "_events", "_keyspace", "_main")

    def __init__(self, keyspace: RangeReader) -> None:
        self._keyspace = keyspace
        self._main = keyspace.revision + 1
        self._events: list[Event] = []
        self._counted = keyspace.counts.operations

    @property
    def revision(self) -> int:
        """The revision that an operation sees and reports: the new one once something was written."""
        return self._main if self._events else self._main - 1

    def put(self, request: rpc_pb2.PutRequest) -> bytes:
        """Put one key and return the body of the PutResponse."""
        keyspace = self._keyspace
        key, value, lease = request.key, request.value, request.lease
        previous = keyspace.newest(key)
        create, version, old_lease = self._main, 0, 0
        if previous is not None:
            create, version, old_lease = enc.kv_metadata(previous)
            if request.ignore_value:
                value = enc.decode_kv(previous).value
            if lease != old_lease and request.ignore_lease:
                lease = old_lease
        if lease != old_lease and keyspace.leases is not None:
            if old_lease:
                keyspace.leases.detach(old_lease, key)
            if lease:
                keyspace.leases.attach(lease, key)
        encoded_kv = enc.encode_kv(key, create, self._main, version + 1, value, lease)
        keyspace.record_put(key, encoded_kv, previous, self._main, len(self._events))
        keyspace.counts.puts += 1
        keyspace.counts.put_bytes += len(key) + len(value)
        self._events.append(Event(self._main, False, key, encoded_kv, previous))
        return previous if request.prev_kv and previous is not None else b""

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> bytes:
        """Delete an interval and return the body of the DeleteRangeResponse."""
        self._keyspace.counts.delete_ranges += 1
        self._keyspace.counts.ranges += request.prev_kv
        keys = self._keyspace.keys(interval(request.key, request.range_end))
        deleted = self.delete(keys) if keys else []
        body = enc.int_field(b"\x10", len(deleted))
        if request.prev_kv:
            body += b"".join(enc.FIELD_3 + encoded_kv[1:] for encoded_kv in deleted)
        return body

    def delete(self, keys: Sequence[bytes]) -> list[bytes]:
        """Delete live keys and return their last encoded versions."""
        keyspace = self._keyspace
        encoded_kvs = keyspace.record_deletes(keys, self._main, len(self._events))
        if keyspace.leases:
            for key, encoded_kv in zip(keys, encoded_kvs, strict=True):
                if lease := enc.kv_metadata(encoded_kv)[2]:
                    keyspace.leases.detach(lease, key)
        keyspace.counts.deletes += len(keys)
        tombstones = enc.encode_tombstones(keys, self._main)
        self._events += map(Event, repeat(self._main), repeat(True), keys, tombstones, encoded_kvs)
        return encoded_kvs

    def count_txn(self) -> None:
        """Count a transaction if there were several operations since the last call."""
        counts, before = self._keyspace.counts, self._counted
        self._counted = counts.operations
        counts.txns += self._counted > before + 1

    def commit(self) -> None:
        """Make the new revision current if anything was written."""
        self.count_txn()
        if self._events:
            self._keyspace.revision = self._main
            if self._keyspace.on_commit is not None:
                self._keyspace.on_commit(self._events)


class Txn(Writer):
    """Runs one transaction."""

    __slots__ = ("_branches", "_ops")

    def __init__(self, keyspace: RangeReader) -> None:
        super().__init__(keyspace)
        self._branches: list[bool] = []
        """Whether each transaction succeeded: the outer one, then the nested ones in the order of execution."""
        self._ops: list[rpc_pb2.RequestOp] = []
        """The operations that will run, including nested ones."""

    def run(self, request: rpc_pb2.TxnRequest) -> bytes:
        """Run the transaction and return the body of the TxnResponse.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: nothing has changed.
        """
        self._decide(request)
        # etcd checks all puts before all ranges, which decides the error that the client gets.
        for op in self._ops:
            if op.HasField("request_put"):
                self._keyspace.check_put(op.request_put)
        self._check_ranges()
        if not txn_is_read_only(request):
            self.count_txn()
        body = self._execute(request, iter(self._branches))
        self.commit()
        return body

    def _decide(self, request: rpc_pb2.TxnRequest) -> None:
        succeeded = all(map(self._holds, request.compare))
        self._branches.append(succeeded)
        for op in request.success if succeeded else request.failure:
            if op.HasField("request_txn"):
                self._decide(op.request_txn)
            else:
                self._ops.append(op)

    def _holds(self, compare: rpc_pb2.Compare) -> bool:
        self._keyspace.counts.ranges += 1
        if not compare.range_end:
            # Faster than an interval, and nearly every transaction compares single keys.
            encoded_kv = self._keyspace.newest(compare.key)
            if encoded_kv is not None:
                return satisfies(enc.decode_kv(encoded_kv), compare)
        elif encoded_kvs := self._keyspace.select(interval(compare.key, compare.range_end)):
            return all(satisfies(enc.decode_kv(encoded_kv), compare) for encoded_kv in encoded_kvs)
        # A missing key has zeros in all fields, except that it has no value to compare.
        return compare.target != _Compare.VALUE and satisfies(_MISSING, compare)

    def _check_ranges(self) -> None:
        for op in self._ops:
            if op.HasField("request_range"):
                self._keyspace.check_revision(op.request_range.revision)

    def _execute(self, request: rpc_pb2.TxnRequest, branches: Iterator[bool]) -> bytes:
        succeeded = next(branches)
        parts = [_SUCCEEDED] if succeeded else []
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                tag, pieces = b"\x0a", self._keyspace.range(op.request_range, self.revision)
            elif kind == "request_put":
                tag, pieces = b"\x12", [self.put(op.request_put)]
            elif kind == "request_delete_range":
                tag, pieces = b"\x1a", [self.delete_range(op.request_delete_range)]
            else:
                tag, pieces = b"\x22", [self._execute(op.request_txn, branches)]
            # As in etcd, the header of a nested transaction is empty.
            parts.append(_response_op(tag, 0 if kind == "request_txn" else self.revision, b"".join(pieces)))
        return b"".join(parts)


class Store(RangeReader):
    """The keyspace of one member and its operations."""

    def put(self, request: rpc_pb2.PutRequest) -> bytes:
        """Put one key and return the body of the PutResponse.

        Raises:
            LeaseNotFound, KeyNotFound: nothing has changed.
        """
        writer = Writer(self)
        self.check_put(request)
        body = writer.put(request)
        writer.commit()
        return body

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> bytes:
        """Delete an interval and return the body of the DeleteRangeResponse."""
        writer = Writer(self)
        body = writer.delete_range(request)
        writer.commit()
        return body

    def delete_keys(self, keys: Sequence[bytes]) -> None:
        """Delete live keys, in this order and at one revision. Without keys, the revision stays the same."""
        writer = Writer(self)
        self.counts.delete_ranges += len(keys)
        writer.delete(keys)
        writer.commit()

    def txn(self, request: rpc_pb2.TxnRequest | CompareAndPut) -> bytes:
        """Run a transaction and return the body of the TxnResponse.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: in the branch that would run; nothing has changed.
        """
        if not isinstance(request, CompareAndPut):
            simple = as_compare_and_put(request)
            return Txn(self).run(request) if simple is None else self.txn(simple)
        current = self._newest.get(request.key)
        if request.mod_revision != (0 if current is None else enc.kv_mod_revision(current)):
            return Txn(self).run(request.txn)
        self.counts.ranges += 1
        body = self.put(request.put)
        if body:
            return _SUCCEEDED + _response_op(b"\x12", self.revision, body)
        revision = enc.varint(self.revision)
        return _PUT_SUCCEEDED[len(revision)] + revision


def _response_op(tag: bytes, revision: int, body: bytes) -> bytes:
    """Encode an element of `TxnResponse.responses`. Its header has only the revision, unless that is 0."""
    header = enc.int_field(b"\x18", revision)
    size = 2 + len(header) + len(body)
    length = enc.varint(size)
    outer = enc.varint(1 + len(length) + size)
    return b"".join((b"\x1a", outer, tag, length, b"\x0a", enc.varint(len(header)), header, body))


_PUT_SUCCEEDED: Final = {
    size: _SUCCEEDED + _response_op(b"\x12", 128 ** (size - 1), b"")[:-size] for size in range(1, 10)
}
"""The response to a `CompareAndPut` up to the revision at its end, by the size of that revision in bytes."""


def satisfies(kv: kv_pb2.KeyValue, compare: rpc_pb2.Compare) -> bool:
    """Return whether a key satisfies a compare."""
    field = _FIELDS.get(compare.target)
    holds = _RESULTS.get(compare.result)
    if holds is None:
        return True
    # For an unknown target, both sides are equal, as in etcd.
    return holds(0, 0) if field is None else holds(getattr(kv, field), getattr(compare, field))
