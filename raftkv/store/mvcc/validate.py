"""Stateless checks of requests before they are proposed, as in etcd's v3rpc package."""

import sys
from typing import Final

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task, finish
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.store.mvcc.duplicates import Writes, check_duplicates

_SORT_ORDERS: Final = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_SORT_TARGETS: Final = frozenset(rpc_pb2.RangeRequest.SortTarget.values())
_MOD: Final = rpc_pb2.Compare.MOD
_EQUAL: Final = rpc_pb2.Compare.EQUAL

PUT_OVERHEAD_BYTES: Final = 256
LEASE_BYTES: Final = 64


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Check a range request.

    Raises:
        EmptyKey: the key is empty.
        InvalidSortOption: the sort order or target is unknown.
    """
    if not request.key:
        raise errors.EmptyKey
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise errors.InvalidSortOption


def check_range_stream(request: rpc_pb2.RangeRequest) -> None:
    """Check a request for a streamed range.

    Raises:
        EmptyKey: the key is empty.
        InvalidSortOption: the sort order or target is unknown.
        StatusError: UNIMPLEMENTED for sorts and revision filters, which need the whole result at once.
    """
    check_range(request)
    ascending = request.sort_target == rpc_pb2.RangeRequest.KEY and request.sort_order == rpc_pb2.RangeRequest.ASCEND
    if request.sort_order != rpc_pb2.RangeRequest.NONE and not ascending:
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_revision_filter(request):
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


def has_revision_filter(request: rpc_pb2.RangeRequest) -> bool:
    """Return whether the request selects keys by their create or mod revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def is_plain_get(request: rpc_pb2.RangeRequest) -> bool:
    """Return whether the request wants the newest version of one key, as it is stored."""
    return not (
        request.range_end or request.revision or request.keys_only or request.count_only or has_revision_filter(request)
    )


def check_put(request: rpc_pb2.PutRequest) -> None:
    """Check a put request.

    Raises:
        EmptyKey: the key is empty.
        ValueProvided: the request has both a value and `ignore_value`.
        LeaseProvided: the request has both a lease and `ignore_lease`.
    """
    if not request.key:
        raise errors.EmptyKey
    if request.ignore_value and request.value:
        raise errors.ValueProvided
    if request.ignore_lease and request.lease:
        raise errors.LeaseProvided


def check_delete_range(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Check a request to delete a range.

    Raises:
        EmptyKey: the key is empty.
    """
    if not request.key:
        raise errors.EmptyKey


class TxnSummary:
    """Properties of a transaction, over all its branches, that `check_txn` collects."""

    __slots__ = ("put_cost", "read_only", "returned_intervals", "returned_keys", "serializable")

    def __init__(self) -> None:
        self.put_cost = 0
        """Size of the larger branch's puts for the quota: as in etcd, key, value and 256 bytes each."""
        self.read_only = True
        self.serializable = True
        """Whether all operations are serializable ranges."""
        self.returned_keys = 0
        """Maximum number of versions in the response, without those of `returned_intervals`."""
        self.returned_intervals = 0
        """Number of operations that return any number of versions."""

    def count_returned(self, range_end: bytes, limit: int) -> None:
        """Count an operation that returns stored versions. `limit` is their maximum number; 0: there is none."""
        if not range_end:
            self.returned_keys += 1
        elif limit > 0:
            self.returned_keys += min(limit, 1 << 32)
        else:
            self.returned_intervals += 1


def check_txn(request: rpc_pb2.TxnRequest, max_ops: int) -> Task[TxnSummary]:
    """Check a transaction.

    As in etcd, a transaction uses as many of `max_ops` as its longest list (compares, success or failure) has elements.
    Each nested transaction may use the rest, so the total is only limited by the size of the request.

    Raises:
        TooManyOps: the transaction exceeds `max_ops`.
        EmptyKey: a compare or an operation has an empty key.
        DuplicateKey: a key would be put twice, or both put and deleted.
        StatusError: an operation fails its own checks.
    """
    summary = TxnSummary()
    success, failure = yield from _check_operations(request, max_ops, summary)
    summary.put_cost = max(success.put_cost, failure.put_cost)
    summary.read_only = not (success.count or failure.count)
    for branch in (success, failure):
        if branch.put_cost and branch.count > 1:
            yield from check_duplicates(branch)
    return summary


def put_cost(request: rpc_pb2.TxnRequest) -> int:
    """Return `TxnSummary.put_cost` of a small, valid transaction."""
    return finish(check_txn(request, sys.maxsize)).put_cost


def has_put(request: rpc_pb2.TxnRequest) -> Task[bool]:
    """Return whether any branch of a transaction contains a put."""
    for branch in (request.success, request.failure):
        for op in branch:
            yield OPERATION_COST
            if op.HasField("request_put") or (op.HasField("request_txn") and (yield from has_put(op.request_txn))):
                return True
    return False


class CompareAndPut:
    """A transaction that puts one key if the mod revision of one key has a given value.

    Kubernetes creates and updates all objects like this. Each access to a nested protobuf message creates a Python
    object, so the parts are looked up once, and checked and applied without the loops for transactions in general.
    """

    __slots__ = ("key", "mod_revision", "put", "txn")

    def __init__(self, txn: rpc_pb2.TxnRequest, key: bytes, mod_revision: int, put: rpc_pb2.PutRequest) -> None:
        """Hold the parts that `as_compare_and_put` has extracted.

        Args:
            txn: the whole request.
            key: the key of its only compare.
            mod_revision: the mod revision that this key must have; 0: the key must not exist.
            put: the only operation of the success branch.
        """
        self.txn = txn
        self.key = key
        self.mod_revision = mod_revision
        self.put = put

    def is_plain(self) -> bool:
        """Return whether the failure branch is empty, or a range of one key that needs no checks."""
        failure = self.txn.failure
        if not failure:
            return True
        get = failure[0].request_range
        return len(failure) == 1 and bool(get.key) and not (get.range_end or get.sort_order or get.sort_target)

    def check(self, max_ops: int) -> int:
        """Check a transaction that `is_plain`, as `check_txn` would, and return its `put_cost`.

        Raises:
            TooManyOps: `max_ops` is less than 1.
            StatusError: the put fails `check_put`.
        """
        if max_ops < 1:
            raise errors.TooManyOps
        put = self.put
        check_put(put)
        return PUT_OVERHEAD_BYTES + len(put.key) + len(put.value)


def as_compare_and_put(request: rpc_pb2.TxnRequest) -> CompareAndPut | None:
    """Return a transaction as a `CompareAndPut`, or None if it has another form. The failure branch is not examined."""
    compares, success = request.compare, request.success
    if len(compares) != 1 or len(success) != 1:
        return None
    compare, put = compares[0], success[0].request_put
    key = compare.key
    if compare.target != _MOD or compare.result != _EQUAL or compare.range_end or not key or not put.key:
        return None
    return CompareAndPut(request, key, compare.mod_revision, put)


def _check_operations(request: rpc_pb2.TxnRequest, max_ops: int, summary: TxnSummary) -> Task[tuple[Writes, Writes]]:
    """Check each compare and operation by itself, and return the writes of both branches."""
    compares, success, failure = request.compare, request.success, request.failure
    left = max_ops - max(len(compares), len(success), len(failure))
    if left < 0:
        raise errors.TooManyOps
    for compare in compares:
        if not compare.key:
            raise errors.EmptyKey
        yield OPERATION_COST
    branches = Writes(), Writes()
    for ops, writes in ((success, branches[0]), (failure, branches[1])):
        for op in ops:
            kind = op.WhichOneof("request")
            serializable = False
            if kind == "request_range":
                get = op.request_range
                check_range(get)
                serializable = get.serializable
                if not get.count_only:
                    summary.count_returned(get.range_end, get.limit)
            elif kind == "request_put":
                put = op.request_put
                check_put(put)
                key = put.key
                writes.add_put(key, PUT_OVERHEAD_BYTES + len(key) + len(put.value))
                if put.prev_kv:
                    summary.returned_keys += 1
            elif kind == "request_delete_range":
                delete = op.request_delete_range
                check_delete_range(delete)
                writes.add_delete(delete.key, delete.range_end)
                if delete.prev_kv:
                    summary.count_returned(delete.range_end, 0)
            elif kind == "request_txn":
                then, otherwise = yield from _check_operations(op.request_txn, left, summary)
                writes.add_txn(then, otherwise)
            else:
                # An empty operation: the same error as in etcd.
                raise errors.KeyNotFound
            summary.serializable = summary.serializable and serializable
            yield OPERATION_COST
    return branches
