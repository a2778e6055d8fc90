"""Puts and deletions that share one revision."""

from collections.abc import Sequence
from itertools import repeat
from typing import Final

from raftkv.mvcc import encoding as enc
from raftkv.mvcc.interval import interval
from raftkv.mvcc.keyspace import Event, Keyspace
from raftkv.mvcc.table import Position
from raftkv.pb import rpc_pb2
from raftkv.wire import field_tag, int_field

_DELETE_DELETED: Final = field_tag(rpc_pb2.DeleteRangeResponse, "deleted")
_DELETE_PREV_KVS: Final = field_tag(rpc_pb2.DeleteRangeResponse, "prev_kvs")


class Writer:
    """Applies writes that share a main revision, which becomes current with `commit`."""

    __slots__ = ("_counted", "_events", "_keyspace", "_main")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._main = keyspace.revision + 1
        self._events: list[Event] = []
        self._counted = keyspace.counts.operations

    @property
    def position(self) -> Position:
        """The position of the next change."""
        return self._main, len(self._events)

    def put(self, request: rpc_pb2.PutRequest) -> bytes:
        """Put one key and return the body of the PutResponse."""
        keyspace = self._keyspace
        key, value, lease = request.key, request.value, request.lease
        previous = keyspace.newest(key)
        create, version, old_lease = self._main, 0, 0
        if previous is not None:
            create, version, old_lease = enc.kv_metadata(previous)
            if request.ignore_value:
                value = enc.decode_kv(previous).value
            if lease != old_lease and request.ignore_lease:
                lease = old_lease
        if lease != old_lease:
            if old_lease:
                keyspace.leases.detach(old_lease, key)
            if lease:
                keyspace.leases.attach(lease, key)
        encoded_kv = enc.encode_kv(key, create, self._main, version + 1, value, lease)
        keyspace.record_put(key, encoded_kv, previous, self._main, len(self._events))
        keyspace.counts.puts += 1
        keyspace.counts.put_bytes += len(key) + len(value)
        self._events.append(Event(self._main, False, key, encoded_kv, previous))
        return previous if request.prev_kv and previous is not None else b""

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> bytes:
        """Delete an interval and return the body of the DeleteRangeResponse."""
        self._keyspace.counts.delete_ranges += 1
        self._keyspace.counts.ranges += request.prev_kv
        key, range_end = request.key, request.range_end
        if range_end:
            keys = self._keyspace.keys(interval(key, range_end))
        else:
            # Faster than an interval, and a transaction may delete thousands of single keys.
            keys = [] if self._keyspace.newest(key) is None else [key]
        deleted = self.delete(keys) if keys else []
        body = int_field(_DELETE_DELETED, len(deleted))
        if request.prev_kv:
            body += b"".join(_DELETE_PREV_KVS + encoded_kv[1:] for encoded_kv in deleted)
        return body

    def delete(self, keys: Sequence[bytes]) -> list[bytes]:
        """Delete live keys and return their last encoded versions."""
        keyspace = self._keyspace
        encoded_kvs = keyspace.record_deletes(keys, self._main, len(self._events))
        if keyspace.leases:
            for key, encoded_kv in zip(keys, encoded_kvs, strict=True):
                if lease := enc.kv_metadata(encoded_kv)[2]:
                    keyspace.leases.detach(lease, key)
        keyspace.counts.deletes += len(keys)
        tombstones = enc.encode_tombstones(keys, self._main)
        self._events += map(Event, repeat(self._main), repeat(True), keys, tombstones, encoded_kvs)
        return encoded_kvs

    def commit(self) -> None:
        """Make the new revision current if anything was written."""
        counts = self._keyspace.counts
        counts.txns += counts.operations > self._counted + 1
        if self._events:
            self._keyspace.commit(self._main, self._events)
