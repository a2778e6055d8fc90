"""What reads and watches return."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar

from raftkv.pb import rpc_pb2


@dataclass(frozen=True, slots=True)
class Header:
    """The member that sent a response, and the state of its store."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int

    @classmethod
    def of(cls, header: rpc_pb2.ResponseHeader) -> Header:
        """Convert the header of a message."""
        return cls(header.cluster_id, header.member_id, header.revision, header.raft_term)


class ItemDraft:
    """An `Item` that can still be assigned to. Setting its `__class__` to `Item` freezes it.

    The constructor of a frozen dataclass calls `object.__setattr__` for each field, which takes longer than all the
    rest of a large read.
    """

    __slots__ = ("__weakref__", "create_revision", "key", "lease", "revision", "value", "version")


class EventDraft:
    """An `Event` that can still be assigned to, as `ItemDraft` is an `Item`."""

    __slots__ = ("__weakref__", "item", "key", "previous", "revision")


class _PickledByName:
    """Lets `pickle` and `copy` restore a frozen dataclass with slots."""

    __slots__ = ()
    __dataclass_fields__: ClassVar[dict[str, Any]]

    def __getstate__(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self.__dataclass_fields__}

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name in self.__dataclass_fields__:
            object.__setattr__(self, name, state[name])


@dataclass(frozen=True)
class Item[V](ItemDraft, _PickledByName):
    """A key and its value at one revision."""

    __slots__ = ()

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


@dataclass(frozen=True)
class Range[V]:
    """The result of reading several keys. Its length, its iteration and its indexes are those of `items`."""

    items: list[Item[V]]
    count: int
    """Number of keys in the range, regardless of the limit. With `more`, it may include the keys of recipes."""
    more: bool
    """Whether the limit left keys out."""
    revision: int
    """Revision of the store that was read."""

    def __len__(self) -> int:
        return len(self.items)

    def __iter__(self) -> Iterator[Item[V]]:
        return iter(self.items)

    def __getitem__(self, index: int) -> Item[V]:
        return self.items[index]


@dataclass(frozen=True)
class Event[V](EventDraft, _PickledByName):
    """The put or the deletion of one key."""

    __slots__ = ()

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


@dataclass(frozen=True)
class Batch[V]:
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
