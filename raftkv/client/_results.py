"""What reads, transactions and watches return."""

from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from raftkv.pb import rpc_pb2

V = TypeVar("V")


@dataclass(frozen=True, slots=True)
class Header:
    """The member that sent a response, and the state of its store."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int

    @classmethod
    def of(cls, header: rpc_pb2.ResponseHeader) -> "Header":
        """Convert the header of a message."""
        return cls(header.cluster_id, header.member_id, header.revision, header.raft_term)


@dataclass(frozen=True, slots=True)
class Item(Generic[V]):
    """A key and its value at one revision."""

    key: str
    """The key, without the prefix of the namespace. Bytes that are not UTF-8 become surrogates, as in file names."""
    value: V
    revision: int
    """Revision of the last change (etcd's `mod_revision`)."""
    create_revision: int
    version: int
    """Number of puts since the key was created."""
    lease: int
    """ID of the attached lease; 0: none."""


@dataclass(frozen=True, slots=True)
class Range(Generic[V]):
    """The result of reading several keys. It is true if it has any."""

    items: list[Item[V]]
    count: int
    """Number of keys in the range, regardless of the limit."""
    more: bool
    """Whether the limit left keys out."""
    revision: int
    """Revision of the store that was read."""

    def __bool__(self) -> bool:
        return bool(self.items)


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The result of a transaction. It is true if all conditions held."""

    succeeded: bool
    results: list[Any]
    """The result of each operation that ran, in order. The class of an operation describes its result."""
    revision: int
    """Revision of the store after the transaction."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class Event(Generic[V]):
    """The put or the deletion of one key."""

    key: str
    revision: int
    item: Item[V] | None
    """The key after the change; None: it was deleted."""
    previous: Item[V] | None
    """The key before the change, if it existed and the watch asked for it."""

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted."""
        return self.item is None

    @property
    def value(self) -> V | None:
        """The new value; None: the key was deleted."""
        return None if self.item is None else self.item.value


@dataclass(frozen=True, slots=True)
class Batch(Generic[V]):
    """The events of whole revisions. A batch without events reports progress."""

    events: list[Event[V]]
    revision: int
    """Revision up to which all events have now been delivered."""
    header: Header


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """A lease as the leader sees it."""

    id: int
    ttl: int
    """Granted time to live in seconds."""
    remaining: int
    """Seconds until the lease expires, rounded down."""
    keys: list[str]
    """The attached keys in this namespace, sorted, if they were requested."""
