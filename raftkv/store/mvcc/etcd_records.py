"""Records as etcd stores them in its bucket `key`.

This module is compiled, unlike `hashing`, whose long loops must let the event loop's thread run.
"""

import struct
from collections.abc import Iterable, Iterator, Sized
from typing import Final

from raftkv.protocol.checksum import crc32c
from raftkv.protocol.wire import bytes_field, varint
from raftkv.store.engine.view import Batch, Record
from raftkv.store.mvcc.encoding import KV_KEY, kv_body

_JOINED_BYTES: Final = 12 << 10
"""Size from which values are checksummed instead of being collected further, so that they stay in the CPU's cache."""
_pack_key: Final = struct.Struct(">QcQ").pack


def etcd_key(main: int, sub: int) -> bytes:
    """Return the key of the version at a main and sub revision."""
    return _pack_key(main, b"_", sub)


def etcd_item(record: Record) -> tuple[bytes, bytes]:
    """Convert a record to a key and a value."""
    main, sub, key, value = record
    if value:
        return etcd_key(main, sub), kv_body(value)
    return etcd_key(main, sub) + b"t", bytes_field(KV_KEY, key)


def etcd_checksum(batch: Batch, crc: int) -> int:
    """Continue a CRC-32C with the keys and values for some records."""
    mains, subs, keys, values = batch
    parts: list[bytes] = []
    size = 0
    for at, value in enumerate(values):
        revision, body = etcd_item((mains[at], subs[at], keys[at], value))
        parts.append(revision)
        parts.append(body)
        size += len(revision) + len(body)
        if size >= _JOINED_BYTES:
            crc, parts, size = crc32c(b"".join(parts), crc), [], 0
    return crc32c(b"".join(parts), crc)


class KeptByEtcd:
    """Tells which versions etcd would still have.

    etcd removes the versions that a change at the compacted revision has replaced. This store keeps them for watchers
    (docs/etcd.md#watches-and-leases).
    """

    def __init__(self, compacted: int, last_subs: dict[bytes, int]) -> None:
        """`last_subs` has the sub revision of each key's last change at the compacted revision."""
        self._compacted = compacted
        self._last_subs = last_subs

    def has(self, main: int, sub: int, key: bytes) -> bool:
        """Return whether etcd would have the version of a key at a main and sub revision."""
        if key not in self._last_subs or main > self._compacted:
            return True
        return main == self._compacted and sub >= self._last_subs[key]

    def items(self, records: Iterable[Record]) -> Iterator[tuple[bytes, bytes]]:
        """Yield the key and the value of each record that etcd would have."""
        for record in records:
            main, sub, key, value = record
            if not value or self.has(main, sub, key):
                yield etcd_item(record)

    def placeholders(self, sizes: Iterable[tuple[int, int, bytes, int]]) -> Iterator[tuple[bytes, Sized]]:
        """Yield like `items`, from the results of `View.sizes`. Each value is a placeholder of the right length."""
        for main, sub, key, size in sizes:
            if not size:
                yield etcd_item((main, sub, key, b""))
            elif self.has(main, sub, key):
                # etcd's value lacks our tag and length prefix. The prefix is a varint, so search for the body size
                # that adds up to the stored size.
                body = size - 2
                while 1 + len(varint(body)) + body > size:
                    body -= 1
                yield etcd_key(main, sub), range(body)

    def versions(self, batch: Batch, without: dict[bytes, bool]) -> Batch:
        """Return the records that etcd would have, except for deletions and for the keys in `without`."""
        mains, subs, keys, values = batch
        kept = [
            at
            for at, key in enumerate(keys)
            if values[at] and key not in without and self.has(mains[at], subs[at], key)
        ]
        if len(kept) == len(keys):
            return batch
        return (
            [mains[at] for at in kept],
            [subs[at] for at in kept],
            [keys[at] for at in kept],
            [values[at] for at in kept],
        )
