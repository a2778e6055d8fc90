"""The operations of transactions. Each builds its request and converts its response. Without I/O."""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, Literal, Never, Protocol, overload

from raftkv.client._core.conditions import BoundKey, Condition
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client._results import Item, Range
from raftkv.client.codecs import Value
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.descriptors import MAX_TXN_NESTING, NESTING_REMEDY

type SortBy = Literal["key", "value", "version", "revision", "create_revision"]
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


type AnyLease = LeaseHandle | int | None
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
    request = pb.PutRequest(key=scope.key_to_write(key), value=scope.encode(value))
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


def one_key(scope: Scope[Any], key: AnyKey | BoundKey[Any]) -> tuple[Scope[Any], AnyKey]:
    """Return the scope in which a key is meant, and its name there. That is `scope`, unless the key is bound.

    Raises:
        TypeError: it is a range.
    """
    if not isinstance(key, BoundKey):
        return scope, key
    if key.key is None or key.end is not None or key.prefix is not None:
        raise TypeError(f"{key!r} is not a single key: only conditions, GetRange and Delete take a range")
    return key.scope, key.key


def _key_range(
    scope: Scope[Any], key: AnyKey | BoundKey[Any] | None, end: AnyKey | None, prefix: AnyKey | None
) -> tuple[bytes, bytes]:
    if not isinstance(key, BoundKey):
        return scope.key_range(key, end, prefix)
    if end is not None or prefix is not None:
        raise TypeError('a bound key has its own range: write namespace.key("a", "z") or namespace.key(prefix="a")')
    return key.scope.key_range(key.key, key.end, key.prefix)


class Unbound:
    """The type argument of a read with a plain key. Its values have the type of the transaction's namespace."""


class Operation[W](ABC):
    """A step of a transaction: `Get`, `GetRange`, `Put`, `Delete` or `Txn`.

    A plain key belongs to the namespace that runs the transaction, and a `BoundKey` to its own. The type argument is
    that of the values which are written to plain keys, so `Operation[V]` fits a `Namespace[V]`.
    """

    @abstractmethod
    def request(self, scope: Scope[Any]) -> pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest:
        """Return the request, for a transaction in `scope`."""

    @abstractmethod
    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> object:
        """Convert the response, for a transaction in `scope` that has ended at `revision`."""

    def __repr__(self) -> str:
        arguments = (f"{name}={value!r}" for name, value in vars(self).items() if not name.startswith("_"))
        return f"{type(self).__name__}({', '.join(arguments)})"


class Get[V](Operation[Never]):
    """Read a key. The result is an `Item`, or None.

    Example:
        colour = Get("colour")
        result = client.txn(then=[Put("colour", "red"), colour])
        print(result[colour].value)  # b'red'
    """

    @overload
    def __init__(self: Get[Unbound], key: AnyKey) -> None: ...

    @overload
    def __init__(self, key: BoundKey[V]) -> None: ...

    def __init__(self, key: AnyKey | BoundKey[V]) -> None:
        self.key = key

    def request(self, scope: Scope[Any]) -> pb.RangeRequest:
        scope, key = one_key(scope, self.key)
        return pb.RangeRequest(key=scope.key(key))

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> object:
        scope, _ = one_key(scope, self.key)
        return scope.first(response.response_range)


class GetRange[V](Operation[Never]):
    """Read [key, end), or all keys with a prefix, as `Client.range` does. The result is a `Range`.

    The `limit` also counts the keys of recipes, even if the namespace then leaves them out.

    Example:
        fruit = GetRange(prefix="fruit/")
        result = client.txn(then=[Put("fruit/pear", "ripe"), fruit])
        print([item.key for item in result[fruit]])  # ['fruit/pear']
    """

    @overload
    def __init__(
        self: GetRange[Unbound],
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        limit: int = 0,
        sort_by: SortBy = "key",
        descending: bool = False,
    ) -> None: ...

    @overload
    def __init__(
        self, key: BoundKey[V], *, limit: int = 0, sort_by: SortBy = "key", descending: bool = False
    ) -> None: ...

    def __init__(
        self,
        key: AnyKey | BoundKey[V] | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        limit: int = 0,
        sort_by: SortBy = "key",
        descending: bool = False,
    ) -> None:
        """Describe the read.

        Args:
            key: the first key of the range, or a `BoundKey` for the whole range.
            end: the end of the range, which is excluded.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            limit: the maximum number of keys, applied after sorting; 0: no limit.
            sort_by: the field to sort by.
            descending: reverse the order.
        """
        self.key, self.end, self.prefix = key, end, prefix
        self.limit, self.sort_by, self.descending = limit, sort_by, descending

    def request(self, scope: Scope[Any]) -> pb.RangeRequest:
        if self.sort_by not in _SORT_TARGETS:
            raise ValueError(f"cannot sort by {self.sort_by!r}: use one of {', '.join(_SORT_TARGETS)}")
        first, end = _key_range(scope, self.key, self.end, self.prefix)
        if not end and first.endswith(b"/"):
            raise ValueError(f"{self.key!r} looks like a prefix: write prefix={self.key!r}, or read one key with get")
        request = pb.RangeRequest(key=first, range_end=end, limit=not_negative("limit", self.limit))
        if self.descending or self.sort_by != "key":
            # Without an explicit order, etcd applies the limit before it sorts.
            request.sort_order = pb.RangeRequest.DESCEND if self.descending else pb.RangeRequest.ASCEND
            request.sort_target = _SORT_TARGETS[self.sort_by]
        return request

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> object:
        return (self.key.scope if isinstance(self.key, BoundKey) else scope).range(response.response_range, revision)


class Put[W](Operation[W]):
    """Write a key, attached to `lease` or to none. With `keep_lease`, the key must exist. The result is None.

    Example:
        client.txn(then=[Put("fruit/pear", "ripe"), Put("fruit/plum", "green")])
        print(client.count("fruit/"))  # 2
    """

    @overload
    def __init__(self, key: AnyKey, value: W, *, lease: AnyLease = None, keep_lease: bool = False) -> None: ...

    @overload
    def __init__[T](
        self: Put[Never], key: BoundKey[T], value: Value[T], *, lease: AnyLease = None, keep_lease: bool = False
    ) -> None: ...

    def __init__(
        self, key: AnyKey | BoundKey[Any], value: object, *, lease: AnyLease = None, keep_lease: bool = False
    ) -> None:
        """Describe the write.

        Args:
            key: the key to write.
            value: the new value.
            lease: the lease, or its ID, whose end deletes the key; None: the key has no lease.
            keep_lease: leave the key's lease as it is.
        """
        self.key, self.value, self.lease, self.keep_lease = key, value, lease, keep_lease

    def request(self, scope: Scope[Any]) -> pb.PutRequest:
        request = put_request(*one_key(scope, self.key), self.value, self.lease)
        request.ignore_lease = self.keep_lease
        return request

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> None:
        return None


class Delete(Operation[Never]):
    """Delete one key, [key, end), or all keys with a prefix. The result is the number of keys deleted.

    Example:
        client.put("cart/pear", "2")
        print(client.txn(then=[Delete(prefix="cart/"), Put("order", "2 pears")]).results)  # [1, None]
    """

    # `end` is a keyword. Otherwise `Delete("a", "z")`, meant as two keys, would delete everything between them.
    def __init__(
        self, key: AnyKey | BoundKey[Any] | None = None, *, end: AnyKey | None = None, prefix: AnyKey | None = None
    ) -> None:
        self.key, self.end, self.prefix = key, end, prefix

    def request(self, scope: Scope[Any]) -> pb.DeleteRangeRequest:
        first, end = _key_range(scope, self.key, self.end, self.prefix)
        return pb.DeleteRangeRequest(key=first, range_end=end)

    def result(self, scope: Scope[Any], response: pb.ResponseOp, revision: int) -> int:
        return response.response_delete_range.deleted


class Txn[W](Operation[W]):
    """A transaction within a transaction, with the arguments of `Client.txn`. The result is a `TxnResult`.

    All conditions refer to the store before the outermost transaction.

    Raises:
        TypeError: an element is not a condition or not an operation.
        ValueError: it contains more than 48 levels of transactions.

    Example:
        default = Txn(when=[Key("colour").missing], then=[Put("colour", "red")])
        result = client.txn(then=[Put("size", "large"), default])
        print(result[default].succeeded)  # True
    """

    def __init__(
        self,
        *,
        when: Iterable[Condition[W]] = (),
        then: Iterable[Operation[W]] = (),
        otherwise: Iterable[Operation[W]] = (),
    ) -> None:
        if not all(isinstance(one, Iterable) for one in (when, then, otherwise)):
            raise TypeError("when, then and otherwise must be lists, even of one element")
        # With mutable attributes, type checkers would not infer that `W` is covariant.
        self.when: Final = tuple(when)
        self.then: Final = tuple(then)
        self.otherwise: Final = tuple(otherwise)
        if wrong := [one for one in self.when if not isinstance(one, Condition)]:
            raise TypeError(
                f'{wrong[0]!r} is not a condition: write one such as Key("a").exists or Key("a").value == x'
            )
        if others := [one for one in self.then + self.otherwise if not isinstance(one, Operation)]:
            raise TypeError(f"{others[0]!r} is not an operation: use Get, GetRange, Put, Delete or Txn")
        inner = [one._levels for one in self.then + self.otherwise if isinstance(one, Txn)]
        self._levels: int = max(inner, default=-1) + 1
        if self._levels > MAX_TXN_NESTING:
            raise ValueError(f"the transaction is nested too deeply: {NESTING_REMEDY}")

    def request(self, scope: Scope[Any]) -> pb.TxnRequest:
        return pb.TxnRequest(
            compare=[condition.compare(scope) for condition in self.when],
            success=[request_op(operation.request(scope)) for operation in self.then],
            failure=[request_op(operation.request(scope)) for operation in self.otherwise],
        )

    def result[V](self, scope: Scope[V], response: pb.ResponseOp, revision: int) -> TxnResult[V]:
        return self.outcome(scope, response.response_txn, revision)

    def outcome[V](self, scope: Scope[V], response: pb.TxnResponse, revision: int) -> TxnResult[V]:
        """Convert the response to this transaction. etcd reports the revision only for the outermost one."""
        ran = self.then if response.succeeded else self.otherwise
        results = [one.result(scope, reply, revision) for one, reply in zip(ran, response.responses, strict=True)]
        return TxnResult(response.succeeded, results, revision, ran)


@dataclass(frozen=True)
class TxnResult[V]:
    """The result of a transaction in a namespace with values of type `V`. It is true if all conditions held.

    `result[operation]` is the result of an operation that ran, also in a nested transaction, with its exact type. For
    any other operation, it raises `KeyError`.
    """

    succeeded: bool
    results: list[object]
    """The result of each operation that ran, in order. The class of an operation describes its result."""
    revision: int
    """Revision of the store after the transaction."""
    operations: tuple[Operation[object], ...] = field(default=(), repr=False, compare=False)
    """The operations that ran."""

    def __bool__(self) -> bool:
        return self.succeeded

    def __contains__(self, operation: object) -> bool:
        return operation in self._by_operation

    @overload
    def __getitem__(self, operation: Get[Unbound]) -> Item[V] | None: ...

    @overload
    def __getitem__[T](self, operation: Get[T]) -> Item[T] | None: ...

    @overload
    def __getitem__(self, operation: GetRange[Unbound]) -> Range[V]: ...

    @overload
    def __getitem__[T](self, operation: GetRange[T]) -> Range[T]: ...

    @overload
    def __getitem__(self, operation: Delete) -> int: ...

    @overload
    def __getitem__(self, operation: Txn[object]) -> TxnResult[V]: ...

    def __getitem__(self, operation: Operation[object]) -> object:
        if operation not in (results := self._by_operation):
            raise KeyError(f"{operation!r} did not run: pass the same object as in the branch that was taken")
        return results[operation]

    @cached_property
    def _by_operation(self) -> dict[object, object]:
        found: dict[object, object] = dict(zip(self.operations, self.results, strict=True))
        for result in self.results:
            if isinstance(result, TxnResult):
                found |= result._by_operation
        return found


def spare_levels(txn: Txn[object]) -> int:
    """Return how many more transactions the server accepts around this one."""
    return MAX_TXN_NESTING - txn._levels


def request_op(request: pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest) -> pb.RequestOp:
    """Return a request as an element of a transaction."""
    if isinstance(request, pb.RangeRequest):
        return pb.RequestOp(request_range=request)
    if isinstance(request, pb.PutRequest):
        return pb.RequestOp(request_put=request)
    if isinstance(request, pb.DeleteRangeRequest):
        return pb.RequestOp(request_delete_range=request)
    return pb.RequestOp(request_txn=request)
