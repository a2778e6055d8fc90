"""The operations of transactions. Each builds its request and converts its response. Without I/O."""

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal, Protocol, TypeVar

from raftkv.client._core.conditions import Condition
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client._results import Item, Range, TxnResult
from raftkv.pb import rpc_pb2 as pb

V = TypeVar("V")

SortBy = Literal["key", "value", "version", "revision", "create_revision"]
_SORT_TARGETS = {
    "key": pb.RangeRequest.KEY,
    "value": pb.RangeRequest.VALUE,
    "version": pb.RangeRequest.VERSION,
    "revision": pb.RangeRequest.MOD,
    "create_revision": pb.RangeRequest.CREATE,
}


class LeaseHandle(Protocol):
    """A `Lease` or an `AsyncLease`."""

    @property
    def id(self) -> int: ...

    def check(self) -> None: ...


AnyLease = LeaseHandle | int | None
"""A lease, its ID, or None."""


def lease_id(lease: AnyLease) -> int:
    """Return the ID of a lease; 0 for None.

    Raises:
        TypeError: it is not a lease.
        LeaseLost: the lease is known to be lost.
    """
    if lease is None or isinstance(lease, int):
        return lease or 0
    if not hasattr(lease, "id"):
        raise TypeError(f"lease must be a lease from `client.lease(ttl)` or its ID, not {lease!r}")
    lease.check()
    return lease.id


def put_request(scope: Scope[Any], key: AnyKey, value: object, lease: AnyLease) -> pb.PutRequest:
    """Return the request that writes a key.

    Args:
        scope: adds the namespace's prefix to the key, and encodes the value.
        key, value: what to write, as the caller gave them.
        lease: the lease to attach, or its ID; None: no lease.
    """
    request = pb.PutRequest(key=scope.key(key), value=scope.encode(value))
    if lease is not None:
        request.lease = lease_id(lease)
    return request


def not_negative(name: str, number: int) -> int:
    """Return a revision or a limit. etcd would treat a negative one as 0, which hides the mistake.

    Raises:
        TypeError: it is not an integer.
        ValueError: the number is negative.
    """
    if not isinstance(number, int):
        raise TypeError(f"{name} must be an int, not {number!r}")
    if number < 0:
        raise ValueError(f"{name} must be 0 or more, not {number}")
    return number


@dataclass(frozen=True, slots=True)
class Get:
    """Read a key. The result is an `Item`, or None."""

    key: AnyKey

    def request(self, scope: Scope[Any]) -> pb.RangeRequest:
        return pb.RangeRequest(key=scope.key(self.key))

    def result(self, scope: Scope[V], response: pb.ResponseOp, revision: int) -> Item[V] | None:
        return scope.first(response.response_range)


@dataclass(frozen=True, slots=True)
class GetRange:
    """Read [key, end), or all keys with a prefix, as `Client.range` does. The result is a `Range`."""

    key: AnyKey | None = None
    end: AnyKey | None = None
    _: KW_ONLY
    prefix: AnyKey | None = None
    limit: int = 0
    sort_by: SortBy = "key"
    descending: bool = False

    def request(self, scope: Scope[Any]) -> pb.RangeRequest:
        if self.sort_by not in _SORT_TARGETS:
            raise ValueError(f"cannot sort by {self.sort_by!r}: use one of {', '.join(_SORT_TARGETS)}")
        first, end = scope.key_range(self.key, self.end, self.prefix)
        request = pb.RangeRequest(key=first, range_end=end, limit=not_negative("limit", self.limit))
        if self.descending or self.sort_by != "key":
            # Without an explicit order, etcd applies the limit before it sorts.
            request.sort_order = pb.RangeRequest.DESCEND if self.descending else pb.RangeRequest.ASCEND
            request.sort_target = _SORT_TARGETS[self.sort_by]
        return request

    def result(self, scope: Scope[V], response: pb.ResponseOp, revision: int) -> Range[V]:
        return scope.range(response.response_range, revision)


@dataclass(frozen=True, slots=True)
class Put:
    """Write a key, attached to `lease` or to none. With `keep_lease`, the key must exist. The result is None."""

    key: AnyKey
    value: Any
    _: KW_ONLY
    lease: AnyLease = None
    keep_lease: bool = False

    def request(self, scope: Scope[Any]) -> pb.PutRequest:
        request = put_request(scope, self.key, self.value, self.lease)
        request.ignore_lease = self.keep_lease
        return request

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> None:
        return None


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete one key, [key, end), or all keys with a prefix. The result is the number of keys deleted."""

    key: AnyKey | None = None
    # Otherwise `Delete("a", "z")`, meant as two keys, would delete everything between them.
    _: KW_ONLY
    end: AnyKey | None = None
    prefix: AnyKey | None = None

    def request(self, scope: Scope[Any]) -> pb.DeleteRangeRequest:
        first, end = scope.key_range(self.key, self.end, self.prefix)
        return pb.DeleteRangeRequest(key=first, range_end=end)

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> int:
        return response.response_delete_range.deleted


class Txn:
    """A transaction within a transaction, with the arguments of `Client.txn`. The result is a `TxnResult`.

    All conditions refer to the store before the outermost transaction.

    Raises:
        TypeError: an element is not a condition or not an operation.
    """

    def __init__(
        self, *, when: Iterable[Condition] = (), then: "Iterable[Operation]" = (), otherwise: "Iterable[Operation]" = ()
    ) -> None:
        if not all(isinstance(one, Iterable) for one in (when, then, otherwise)):
            raise TypeError("when, then and otherwise must be lists, even of one element")
        self.when, self.then, self.otherwise = tuple(when), tuple(then), tuple(otherwise)
        if wrong := [one for one in self.when if not isinstance(one, Condition)]:
            raise TypeError(
                f'{wrong[0]!r} is not a condition: write one such as Key("a").exists or Key("a").value == x'
            )
        if others := [one for one in self.then + self.otherwise if not isinstance(one, Operation)]:
            raise TypeError(f"{others[0]!r} is not an operation: use Get, GetRange, Put, Delete or Txn")

    def request(self, scope: Scope[Any]) -> pb.TxnRequest:
        return pb.TxnRequest(
            compare=[condition.compare(scope) for condition in self.when],
            success=[request_op(operation.request(scope)) for operation in self.then],
            failure=[request_op(operation.request(scope)) for operation in self.otherwise],
        )

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> TxnResult:
        return self.outcome(scope, response.response_txn, revision)

    def outcome(self, scope: Scope[Any], response: pb.TxnResponse, revision: int) -> TxnResult:
        """Convert the response to this transaction. etcd reports the revision only for the outermost one."""
        ran = zip(self.then if response.succeeded else self.otherwise, response.responses, strict=True)
        return TxnResult(response.succeeded, [one.result(scope, reply, revision) for one, reply in ran], revision)


Operation = Get | GetRange | Put | Delete | Txn


def request_op(request: pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest) -> pb.RequestOp:
    """Return a request as an element of a transaction."""
    if isinstance(request, pb.RangeRequest):
        return pb.RequestOp(request_range=request)
    if isinstance(request, pb.PutRequest):
        return pb.RequestOp(request_put=request)
    if isinstance(request, pb.DeleteRangeRequest):
        return pb.RequestOp(request_delete_range=request)
    return pb.RequestOp(request_txn=request)
