"""The conditions of transactions, written as comparisons: `Key("stock").value == "3"`. Without I/O."""

from dataclasses import dataclass
from typing import Any, NoReturn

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


@dataclass(frozen=True, slots=True)
class Key:
    """One key, the range [key, end), or all keys with a prefix. A condition on several keys must hold for each one.

    The revisions, version and lease of a missing key are 0. No comparison with its value holds, not even `!=`.
    """

    key: AnyKey | None = None
    end: AnyKey | None = None
    prefix: AnyKey | None = None

    @property
    def exists(self) -> "Condition":
        """Holds if the key exists, or any key of the range."""
        return self.version > 0

    @property
    def missing(self) -> "Condition":
        """Holds if the key does not exist, or no key of the range."""
        return self.version == 0

    @property
    def value(self) -> "Field":
        """The value. The server compares the encoded bytes."""
        return Field(self, "value")

    @property
    def revision(self) -> "Number":
        """The revision of the last change."""
        return Number(self, "mod_revision")

    @property
    def create_revision(self) -> "Number":
        """The revision at which the key was created."""
        return Number(self, "create_revision")

    @property
    def version(self) -> "Number":
        """The number of puts since the key was created."""
        return Number(self, "version")

    @property
    def lease(self) -> "Number":
        """The ID of the attached lease."""
        return Number(self, "lease")


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A field of a key. Comparing it with `==`, `!=`, `<` or `>` gives a `Condition`."""

    key: Key
    name: str

    def __eq__(self, other: object) -> "Condition":  # type: ignore[override]
        return Condition(self, Compare.EQUAL, other)

    def __ne__(self, other: object) -> "Condition":  # type: ignore[override]
        return Condition(self, Compare.NOT_EQUAL, other)

    def __lt__(self, other: object) -> "Condition":
        return Condition(self, Compare.LESS, other)

    def __gt__(self, other: object) -> "Condition":
        return Condition(self, Compare.GREATER, other)

    def __bool__(self) -> NoReturn:
        raise TypeError("a field of a Key has no value here: compare it, and pass the condition to txn(when=[...])")


class Number(Field):
    """A field that is an integer, which also supports `<=` and `>=`."""

    def __le__(self, other: int) -> "Condition":
        return self < other + 1

    def __ge__(self, other: int) -> "Condition":
        return self > other - 1


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """A comparison that the server evaluates. Create it from a `Key`."""

    field: Field
    result: Compare.CompareResult
    operand: Any

    def __bool__(self) -> NoReturn:
        # Otherwise `a and b`, or `1 < field < 5`, would silently drop a condition.
        raise TypeError("only the server can evaluate a condition: list all of them in txn(when=[a, b])")

    def compare(self, scope: Scope[Any]) -> Compare:
        """Return this condition as etcd's Compare message, with the prefix and codec of `scope`.

        Raises:
            TypeError: the operand does not have the type of the field, or the server cannot order such values.
        """
        key, name = self.field.key, self.field.name
        if name != "value" and not isinstance(self.operand, int):
            raise TypeError(f"the {name} of a key must be compared with an int, not {self.operand!r}")
        ordered = self.result in (Compare.LESS, Compare.GREATER)
        if name == "value" and ordered and scope.codec in (codecs.INTEGER, codecs.JSON):
            raise TypeError("the server orders values as bytes, so 10 would be less than 9: use `update` or `stm`")
        first, end = scope.key_range(key.key, key.end, key.prefix)
        message = Compare(key=first, range_end=end, target=_TARGETS[name], result=self.result)
        setattr(message, name, scope.encode(self.operand) if name == "value" else self.operand)
        return message
