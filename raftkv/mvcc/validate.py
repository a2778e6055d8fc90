"""Stateless checks of requests before they are proposed, as in etcd's v3rpc package."""

from collections.abc import Sequence
from itertools import chain
from typing import Final

from raftkv import errors
from raftkv.mvcc.interval import Interval, contains, interval
from raftkv.pb import rpc_pb2
from raftkv.status import Code, StatusError

_SORT_ORDERS: Final = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_SORT_TARGETS: Final = frozenset(rpc_pb2.RangeRequest.SortTarget.values())
_MOD: Final = rpc_pb2.Compare.MOD
_EQUAL: Final = rpc_pb2.Compare.EQUAL

PUT_OVERHEAD_BYTES: Final = 256
LEASE_BYTES = 64


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Raises: EmptyKey, InvalidSortOption."""
    if not request.key:
        raise errors.EmptyKey
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise errors.InvalidSortOption


def check_range_stream(request: rpc_pb2.RangeRequest) -> None:
    """Raises: as `check_range`; UNIMPLEMENTED for sorts and revision filters, which need the whole result at once."""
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


def check_put(request: rpc_pb2.PutRequest) -> None:
    """Raises: EmptyKey, ValueProvided, LeaseProvided."""
    if not request.key:
        raise errors.EmptyKey
    if request.ignore_value and request.value:
        raise errors.ValueProvided
    if request.ignore_lease and request.lease:
        raise errors.LeaseProvided


def check_delete_range(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Raises: EmptyKey."""
    if not request.key:
        raise errors.EmptyKey


def check_txn(request: rpc_pb2.TxnRequest, max_ops: int) -> None:
    """Raises: TooManyOps, EmptyKey, DuplicateKey, and the errors of the operations.

    As in etcd, a transaction uses as many of `max_ops` as its longest list (compares, success or failure) has elements.
    Each nested transaction may use the rest, so the total can exceed `max_ops`.
    """
    _check_operations(request, max_ops)
    for branch in (request.success, request.failure):
        # A single operation cannot write a key twice, unless it is a transaction.
        if len(branch) > 1 or (branch and branch[0].HasField("request_txn")):
            _check_writes(branch)


class CompareAndPut:
    """A transaction that puts one key if the mod revision of one key has a given value.

    Kubernetes creates and updates all objects like this. Each access to a nested protobuf message creates a Python
    object, so the parts are looked up once, and checked and applied without the loops for transactions in general.
    """

    __slots__ = ("key", "mod_revision", "put", "txn")

    def __init__(self, txn: rpc_pb2.TxnRequest, key: bytes, mod_revision: int, put: rpc_pb2.PutRequest) -> None:
        self.txn = txn
        self.key = key
        self.mod_revision = mod_revision
        self.put = put

    def check(self, max_ops: int) -> int:
        """Check the transaction like `check_txn`, and return its `put_cost`."""
        failure, put = self.txn.failure, self.put
        if max_ops < 1 or (failure and not (len(failure) == 1 and _is_plain_get(failure[0].request_range))):
            check_txn(self.txn, max_ops)
            return put_cost(self.txn)
        check_put(put)
        return PUT_OVERHEAD_BYTES + len(put.key) + len(put.value)


def _is_plain_get(request: rpc_pb2.RangeRequest) -> bool:
    return bool(request.key) and not request.sort_order and not request.sort_target


def as_compare_and_put(request: rpc_pb2.TxnRequest) -> CompareAndPut | None:
    """Return the parts of a transaction if it has this form, whatever its failure branch is."""
    compares, success = request.compare, request.success
    if len(compares) != 1 or len(success) != 1:
        return None
    compare, put = compares[0], success[0].request_put
    key = compare.key
    if compare.target != _MOD or compare.result != _EQUAL or compare.range_end or not key or not put.key:
        return None
    return CompareAndPut(request, key, compare.mod_revision, put)


def _check_operations(request: rpc_pb2.TxnRequest, max_ops: int) -> None:
    left = max_ops - max(len(request.compare), len(request.success), len(request.failure))
    if left < 0:
        raise errors.TooManyOps
    for compare in request.compare:
        if not compare.key:
            raise errors.EmptyKey
    for op in chain(request.success, request.failure):
        kind = op.WhichOneof("request")
        if kind == "request_range":
            check_range(op.request_range)
        elif kind == "request_put":
            check_put(op.request_put)
        elif kind == "request_delete_range":
            check_delete_range(op.request_delete_range)
        elif kind == "request_txn":
            _check_operations(op.request_txn, left)
        else:
            # An empty operation: the same error as in etcd.
            raise errors.KeyNotFound


def _check_writes(ops: Sequence[rpc_pb2.RequestOp]) -> tuple[set[bytes], list[Interval]]:
    """Return the keys and intervals that a branch puts and deletes.

    The checks follow etcd's order: the deletions of this level, then nested transactions, then the puts of this level.
    Each is compared with everything before it. Only one branch of a nested transaction runs, so its two branches may
    write the same keys.

    Raises:
        DuplicateKey: the branch writes a key twice.
    """
    deletes = [_literal_interval(op.request_delete_range) for op in ops if op.HasField("request_delete_range")]
    puts: set[bytes] = set()
    for op in ops:
        if op.HasField("request_txn"):
            then_puts, then_deletes = _check_writes(op.request_txn.success)
            else_puts, else_deletes = _check_writes(op.request_txn.failure)
            _add_puts(then_puts | else_puts, puts, deletes)
            deletes += then_deletes + else_deletes
    for op in ops:
        if op.HasField("request_put"):
            _add_puts({op.request_put.key}, puts, deletes)
    return puts, deletes


def _add_puts(keys: set[bytes], puts: set[bytes], deletes: list[Interval]) -> None:
    if keys & puts or any(contains(span, key) for span in deletes for key in keys):
        raise errors.DuplicateKey
    puts |= keys


def _literal_interval(request: rpc_pb2.DeleteRangeRequest) -> Interval:
    # etcd compares range_end literally here, so a deletion without an end (range_end "\0") overlaps with nothing.
    return (request.key, request.range_end) if request.range_end else interval(request.key, b"")


def put_cost(request: rpc_pb2.TxnRequest) -> int:
    """Return the size of the larger branch's puts for the quota: as in etcd, key, value and 256 bytes each."""
    return max(_branch_cost(request.success), _branch_cost(request.failure))


def _branch_cost(ops: Sequence[rpc_pb2.RequestOp]) -> int:
    cost = 0
    for op in ops:
        if op.HasField("request_put"):
            cost += PUT_OVERHEAD_BYTES + len(op.request_put.key) + len(op.request_put.value)
        elif op.HasField("request_txn"):
            cost += put_cost(op.request_txn)
    return cost


def txn_is_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether neither branch can write."""
    return all(
        op.HasField("request_range") or (op.HasField("request_txn") and txn_is_read_only(op.request_txn))
        for op in chain(request.success, request.failure)
    )


def txn_is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether all operations are serializable ranges."""
    return all(
        op.HasField("request_range") and op.request_range.serializable for op in chain(request.success, request.failure)
    )
