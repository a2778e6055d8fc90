"""Translate between the keys and values of a namespace and those in the store. Without I/O."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, cast

from raftkv.client._core.owners import LOCK_MARK
from raftkv.client._results import Event, EventDraft, Item, ItemDraft, Range
from raftkv.client.codecs import BYTES, Codec, Value
from raftkv.client.errors import DecodeError
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.prefix import prefix_end

type AnyKey = str | bytes
"""A key. Text is encoded as UTF-8."""
NO_END = b"\0"
"""The end of a range that includes all keys from the first one on."""
RECIPE_MARK = b"/.raftkv/"
"""What follows the name of a lock or election in its keys. With the codec `BYTES`, they keep etcd's names."""
_ENDS_WITH_LEASE_ID = re.compile(rb"/[1-9a-f][0-9a-f]{10,15}\Z")
"""Matches nearly all IDs that etcd, raftkv and this client choose, but few other names."""
_PUT = kv_pb2.Event.PUT
"""Looking it up in the message's class is slow."""


def key_bytes(key: AnyKey) -> bytes:
    """Return the bytes of a key.

    Raises:
        TypeError: the key is neither text nor bytes.
    """
    if isinstance(key, str):
        return key.encode("utf-8", "surrogateescape")
    if not isinstance(key, bytes):
        raise TypeError(f"a key or prefix must be str or bytes, not {key!r}")
    return key


def key_text(key: bytes) -> str:
    """Return a key as text. `key_bytes` restores it exactly, even if it is not UTF-8."""
    return key.decode("utf-8", "surrogateescape")


def key_range(
    key: AnyKey | None, end: AnyKey | None = None, prefix: AnyKey | None = None, namespace: bytes = b""
) -> tuple[bytes, bytes]:
    r"""Return etcd's `key` and `range_end` for one key, for [key, end), or for all keys with a prefix.

    Args:
        key: the only key, or the first of the range; None if `prefix` is given.
        end: exclusive end of the range; `NO_END`: the end of the namespace.
        prefix: prefix of the keys, instead of `key` and `end`.
        namespace: prefix to which the other arguments are relative.

    Raises:
        TypeError: there is neither a key nor a prefix, or there are both.
        ValueError: `end` is empty.

    Example:
        >>> key_range("a"), key_range("a", "c"), key_range(None, prefix="a"), key_range("a", NO_END, namespace=b"n")
        ((b'a', b''), (b'a', b'c'), (b'a', b'b'), (b'na', b'o'))
    """
    if prefix is not None and key is None and end is None:
        first = namespace + key_bytes(prefix)
        return first or b"\0", prefix_end(first)
    if prefix is not None or key is None:
        raise TypeError('give either a key, a key and an end, or only a prefix, as in prefix="jobs/"')
    first = namespace + key_bytes(key)
    if end is None:
        return first, b""
    if not (after := key_bytes(end)):
        raise ValueError(f"the end of the range from {key!r} is empty: use NO_END for a range without an end")
    return first or b"\0", prefix_end(namespace) if after == NO_END else namespace + after


@dataclass(frozen=True)
class Scope[V]:
    """The prefix and the codec of a namespace. Methods that decode values raise `DecodeError`."""

    prefix: bytes
    codec: Codec[V]
    with_recipes: bool = False
    """Whether ranges include the keys of locks and elections. With the codec `BYTES`, they always do."""

    @cached_property
    def hides_recipes(self) -> bool:
        """Whether ranges leave out the keys of locks and elections, which are not the program's data."""
        return self.codec is not BYTES and not self.with_recipes

    def showing_recipes(self) -> Scope[V]:
        """Return the same scope, but with the keys of recipes."""
        return replace(self, with_recipes=True)

    def hides(self, stored: bytes, value: bytes | None = None, lease: int = 0) -> bool:
        """Return whether ranges leave out a stored key. `value` is None if it was not read."""
        if not self.hides_recipes:
            return False
        if RECIPE_MARK in stored:
            return True
        # Other locks and elections name their keys after their leases. So do some service registries, which are data.
        return lease != 0 and value is not None and stored.endswith(b"/%x" % lease) and not self._is_value(value)

    def may_hide(self, stored: bytes) -> bool:
        """Return whether `hides` needs a key's value and lease. etcd 3.7 omits both when it lists only keys."""
        return self.hides_recipes and RECIPE_MARK not in stored and _ENDS_WITH_LEASE_ID.search(stored) is not None

    def hides_event(self, event: kv_pb2.Event) -> bool:
        """Return whether watches of a range leave out an event. Only `prev_kv` has the lease of a deleted key."""
        kv = event.kv if event.type == _PUT else event.prev_kv
        return self.hides(event.kv.key, kv.value, kv.lease)

    def _is_value(self, stored: bytes) -> bool:
        try:
            self.decode("", stored)
        except DecodeError:
            return False
        return stored != b"" and not stored.startswith(LOCK_MARK)

    def visible(self, response: rpc_pb2.RangeResponse) -> Sequence[kv_pb2.KeyValue]:
        """Return the keys of a response with values, except for those that are hidden."""
        if not self.hides_recipes:
            return response.kvs
        return [kv for kv in response.kvs if not self.hides(kv.key, kv.value, kv.lease)]

    def key(self, key: AnyKey) -> bytes:
        """Return a key as it is stored."""
        return self.prefix + key_bytes(key)

    def key_to_write(self, key: AnyKey) -> bytes:
        """Return a key as it is stored.

        Raises:
            ValueError: ranges would leave it out.
        """
        stored = self.key(key)
        if self.hides(stored):
            mark = key_text(RECIPE_MARK)
            raise ValueError(
                f"the key {key_text(stored)!r} contains {mark}, which marks the keys of locks and elections, "
                "so scans would leave it out: choose another name, or use the codec BYTES"
            )
        return stored

    def name(self, stored: bytes) -> str:
        """Return a stored key without the prefix."""
        return key_text(stored[len(self.prefix) :])

    def names(self, stored: Iterable[bytes]) -> list[str]:
        """Return the `name` of each stored key that has the prefix."""
        prefix = self.prefix
        return [key.removeprefix(prefix).decode("utf-8", "surrogateescape") for key in stored if key.startswith(prefix)]

    def key_range(self, key: AnyKey | None, end: AnyKey | None, prefix: AnyKey | None) -> tuple[bytes, bytes]:
        """Return `key_range` within this namespace."""
        return key_range(key, end, prefix, self.prefix)

    def encode(self, value: Value[V]) -> bytes:
        """Return a value as it is stored. The codec decides whether it accepts text."""
        stored: object = self.codec.encode(cast(V, value))
        if not isinstance(stored, bytes):
            raise TypeError(f"the codec's `encode` must return bytes, not {type(stored).__name__}")
        return stored

    def decode(self, name: str, stored: bytes) -> V:
        """Return the value of the key with this name."""
        try:
            return self.codec.decode(stored)
        except Exception as error:
            raise DecodeError(name, stored, str(error)) from error

    def item(self, kv: kv_pb2.KeyValue) -> Item[V]:
        """Convert a key and its value."""
        # This runs for every key that is read, so it avoids calls.
        item: Any = ItemDraft()
        item.key = name = kv.key.removeprefix(self.prefix).decode("utf-8", "surrogateescape")
        item.value = kv.value if self.codec is BYTES else self.decode(name, kv.value)
        item.revision = kv.mod_revision
        item.create_revision = kv.create_revision
        item.version = kv.version
        item.lease = kv.lease
        item.__class__ = Item
        return item  # type: ignore[no-any-return]

    def first(self, response: rpc_pb2.RangeResponse) -> Item[V] | None:
        """Convert the first key of a response, if it has one."""
        kvs = response.kvs
        return self.item(kvs[0]) if kvs else None

    def range(self, response: rpc_pb2.RangeResponse, revision: int) -> Range[V]:
        """Convert the response to a read at `revision`."""
        items = [self.item(kv) for kv in self.visible(response)]
        return Range(items, response.count - (len(response.kvs) - len(items)), response.more, revision)

    def event(self, message: kv_pb2.Event, previous: bool = True) -> Event[V]:
        """Convert an event of a watch, which has asked for the `previous` values or not."""
        event: Any = EventDraft()
        if message.type == _PUT:
            event.item = item = self.item(message.kv)
            event.key, event.revision = item.key, item.revision
        else:
            kv = message.kv
            event.item, event.key, event.revision = None, self.name(kv.key), kv.mod_revision
        event.previous = self.item(message.prev_kv) if previous and message.HasField("prev_kv") else None
        event.__class__ = Event
        return event  # type: ignore[no-any-return]
