"""The conditions of transactions, written as comparisons: `Key("stock").value == "3"`. Without I/O."""

from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Never, NoReturn

from raftkv.client import codecs
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.pb.rpc_pb2 import Compare

_TARGETS = {
    "value": Compare.VALUE,
    "version": Compare.VERSION,
    "mod_revision": Compare.MOD,
    "create_revision": Compare.CREATE,
    "lease": Compare.LEASE,
}


@dataclass(frozen=True)
class _Keys:
    """What `Key` and `BoundKey` have in common."""

    key: AnyKey | None = None
    end: AnyKey | None = None
    prefix: AnyKey | None = None

    @property
    def exists(self) -> Condition[Never]:
        """Holds if the key exists, or any key of the range."""
        return self.version > 0

    @property
    def missing(self) -> Condition[Never]:
        """Holds if the key does not exist, or no key of the range."""
        return self.version == 0

    @property
    def revision(self) -> Number:
        """The revision of the last change."""
        return Number(self, "mod_revision")

    @property
    def create_revision(self) -> Number:
        """The revision at which the key was created."""
        return Number(self, "create_revision")

    @property
    def version(self) -> Number:
        """The number of puts since the key was created."""
        return Number(self, "version")

    @property
    def lease(self) -> Number:
        """The ID of the attached lease."""
        return Number(self, "lease")


class Key(_Keys):
    """One key, the range [key, end), or all keys with a prefix, in the namespace that runs the transaction.

    A condition on several keys must hold for each one. The revisions, version and lease of a missing key are 0. No
    comparison with its value holds, not even `!=`.
    """

    @property
    def value(self) -> ValueField:
        """The value. For one key, `==` and `!=` compare decoded values. Other conditions compare the stored bytes."""
        return ValueField(self, "value")


@dataclass(frozen=True)
class BoundKey[V](_Keys):
    """A `Key` that keeps the prefix and the codec of its namespace, in whichever transaction it is used.

    `Client.key` returns one. It makes conditions as a `Key` does, and is accepted as the key of any operation.
    """

    _: KW_ONLY
    scope: Scope[V] = field(repr=False)

    @property
    def value(self) -> BoundField[codecs.Value[V]]:
        """The value. For one key, `==` and `!=` compare decoded values. Other conditions compare the stored bytes."""
        return BoundField(self, "value")


@dataclass(frozen=True, eq=False)
class Field:
    """A field of a key. Comparing it with `==`, `!=`, `<` or `>` gives a `Condition`. The subclasses add the types."""

    key: _Keys
    name: str

    def __bool__(self) -> NoReturn:
        raise TypeError("a field of a Key has no value here: compare it, and pass the condition to txn(when=[...])")


class ValueField(Field):
    """A value whose type is known only to the transaction. So the condition has the type of its operand."""

    def __eq__[W](self, other: W) -> Condition[W]:  # type: ignore[override]
        return Condition(self, Compare.EQUAL, other)

    def __ne__[W](self, other: W) -> Condition[W]:  # type: ignore[override]
        return Condition(self, Compare.NOT_EQUAL, other)

    def __lt__[W](self, other: W) -> Condition[W]:
        return Condition(self, Compare.LESS, other)

    def __gt__[W](self, other: W) -> Condition[W]:
        return Condition(self, Compare.GREATER, other)


class BoundField[V](Field):
    """A field of type `V`. Its conditions fit the transactions of any namespace."""

    def __eq__(self, other: V) -> Condition[Never]:  # type: ignore[override]
        return Condition(self, Compare.EQUAL, other)

    def __ne__(self, other: V) -> Condition[Never]:  # type: ignore[override]
        return Condition(self, Compare.NOT_EQUAL, other)

    def __lt__(self, other: V) -> Condition[Never]:
        return Condition(self, Compare.LESS, other)

    def __gt__(self, other: V) -> Condition[Never]:
        return Condition(self, Compare.GREATER, other)


class Number(BoundField[int]):
    """A field that is an integer, which also supports `<=` and `>=`."""

    def __le__(self, other: int) -> Condition[Never]:
        return self < other + 1

    def __ge__(self, other: int) -> Condition[Never]:
        return self > other - 1


@dataclass(frozen=True, eq=False)
class Condition[W]:
    """A comparison that the server evaluates. Create it from a `Key` or a `BoundKey`.

    The type argument is that of the value which the namespace of the transaction has to encode, if there is one.
    """

    field: Field
    result: Compare.CompareResult
    operand: object

    def __bool__(self) -> NoReturn:
        # Otherwise `a and b`, or `1 < field < 5`, would silently drop a condition.
        raise TypeError("only the server can evaluate a condition: list all of them in txn(when=[a, b])")

    def scope(self, default: Scope[Any]) -> Scope[Any]:
        """Return the scope to which the key is bound, or else `default`."""
        return self.field.key.scope if isinstance(self.field.key, BoundKey) else default

    def compare(self, scope: Scope[Any]) -> Compare:
        """Return this condition as etcd's Compare message, in `scope` unless its key is bound to another.

        Raises:
            TypeError: the operand does not have the type of the field, or the server cannot order such values.
        """
        key, name = self.field.key, self.field.name
        scope = self.scope(scope)
        if name != "value" and not isinstance(self.operand, int):
            raise TypeError(f"the {name} of a key must be compared with an int, not {self.operand!r}")
        ordered = self.result in (Compare.LESS, Compare.GREATER)
        if name == "value" and ordered and scope.codec in (codecs.INTEGER, codecs.JSON):
            raise TypeError("the server orders values as bytes, so 10 would be less than 9: use `update` or `stm`")
        first, end = scope.key_range(key.key, key.end, key.prefix)
        message = Compare(key=first, range_end=end, target=_TARGETS[name], result=self.result)
        setattr(message, name, scope.encode(self.operand) if name == "value" else self.operand)
        return message
