"""Puts and deletions that share one revision. Large deletions take many steps, and stay invisible until the commit."""

from collections.abc import Sequence
from typing import Final

from raftkv.load.tasks import OPERATION_COST, Task
from raftkv.pb import rpc_pb2
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.interval import Interval, interval
from raftkv.store.mvcc.keyspace import Keyspace

DELETE_COST: Final = 2
"""Cost of deleting one key."""


class Writer:
    """Applies writes that share a main revision, which becomes current with `commit`. There is one writer at a time."""

    __slots__ = ("_counted", "_keyspace")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._counted = keyspace.counts.operations

    def value_for(self, request: rpc_pb2.PutRequest) -> Task[bytes]:
        """Return the value that a put stores: its own, or with `ignore_value` the current one.

        Raises:
            StoreDamaged: the current one cannot be read, or fails its checksum.
        """
        if not request.ignore_value:
            return request.value
        keyspace = self._keyspace
        head = keyspace.index.get(request.key)
        if head <= 0:
            # The same transaction has deleted the key, so no value is left to keep. As in etcd, the check for duplicate
            # keys misses open-ended deletions.
            return b""
        found = yield from keyspace.history.read_some([head])
        return enc.decode_kv(found[0]).value

    def put(self, request: rpc_pb2.PutRequest, value: bytes) -> None:
        """Put one key, with the result of `value_for`. The request must have passed `Keyspace.check_put`."""
        keyspace = self._keyspace
        history, main, lease = keyspace.history, keyspace.revision + 1, request.lease
        key, previous = keyspace.index.set(request.key, history.end)
        create, version, old_lease = main, 0, 0
        if previous > 0:
            segment, row = history.find(previous)
            _, create, version, old_lease = segment.fields(row)
            if lease != old_lease and request.ignore_lease:
                lease = old_lease
        if lease != old_lease:
            if old_lease:
                keyspace.leases.detach(old_lease, key)
            if lease:
                keyspace.leases.attach(lease, key)
        version += 1
        history.append(
            key,
            enc.encode_kv(key, create, main, version, value, lease),
            revision=main,
            sub=history.end - keyspace.position,
            create_revision=create,
            version=version,
            lease=lease,
            previous=previous,
        )
        keyspace.counts.puts += 1
        keyspace.counts.put_bytes += len(key) + len(value)

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> Task[None]:
        """Delete an interval."""
        keyspace = self._keyspace
        keyspace.counts.delete_ranges += 1
        keyspace.counts.ranges += request.prev_kv
        rest: Interval | None = interval(request.key, request.range_end)
        while rest is not None:
            keys, previous, rest = keyspace.index.delete_some(rest, keyspace.batch_keys, keyspace.history.end)
            if keys:
                if keyspace.leases:
                    for key, lease in zip(keys, keyspace.history.column("lease", previous), strict=True):
                        keyspace.leases.detach(lease, key)
                self._append_deletions(keys, previous)
            yield OPERATION_COST + DELETE_COST * (len(keys) if rest is None else keyspace.batch_keys)

    def delete_attached(self, keys: Sequence[bytes]) -> None:
        """Delete a batch of the keys of a lease that ends. They stay attached to it."""
        index, first = self._keyspace.index, self._keyspace.history.end
        self._keyspace.counts.delete_ranges += len(keys)
        self._append_deletions(list(keys), [index.set(key, -number)[1] for number, key in enumerate(keys, first)])

    def _append_deletions(self, keys: list[bytes], previous: list[int]) -> None:
        keyspace = self._keyspace
        sub = keyspace.history.end - keyspace.position
        keyspace.history.append_deletions(keys, previous, revision=keyspace.revision + 1, first_sub=sub)
        keyspace.counts.deletes += len(keys)

    def commit(self) -> None:
        """Make the new revision current if anything was written."""
        counts = self._keyspace.counts
        counts.txns += counts.operations > self._counted + 1
        self._keyspace.commit()
