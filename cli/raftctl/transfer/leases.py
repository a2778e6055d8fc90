"""The new leases of imported keys. Keys that shared a lease at the source share one at the destination."""

from collections.abc import Sequence

from raftctl.revert.plan import Change
from raftctl.revert.writing import Writer
from raftkv import errors
from raftkv.client import Client
from raftkv.pb.kv_pb2 import KeyValue


class NewLeases:
    """Grants each lease just before its first key is written. `ttls` has the seconds left, by the ID at the source."""

    def __init__(self, client: Client, ttls: dict[int, int]) -> None:
        self._client = client
        self._ttls = ttls
        self._ids: dict[int, int] = {0: 0}
        """ID at the destination, by the ID at the source."""
        self._candidates: dict[int, int] = {}
        """Leases that an interrupted import may have granted, by the ID at the source."""
        self._expired: set[int] = set()
        """IDs at the source of the leases whose successors have expired."""

    def suggest(self, exported: int, present: int) -> None:
        """Note that a key of the lease `exported` is at the destination already, where it has the lease `present`."""
        if present != exported:
            self._candidates[exported] = present

    def write(self, writer: Writer, batch: Sequence[Change]) -> None:
        """Write a batch with new leases. Omit the keys of a lease that has already expired during the import.

        Raises:
            ClientError: a request failed.
        """
        while batch := [change for change in batch if _lease(change) not in self._expired]:
            try:
                writer.write([self._with_new_lease(change) for change in batch])
                return
            except errors.LeaseNotFound:
                leases = {_lease(change) for change in batch} - {0}
                if not (expired := {old for old in leases if self._client.lease_info(self._ids[old]) is None}):
                    raise
                self._expired |= expired

    def _with_new_lease(self, change: Change) -> Change:
        assert change.past is not None
        old = change.past.lease
        if old not in self._ids:
            self._ids[old] = self._provide(old)
        return change._replace(past=KeyValue(value=change.past.value, lease=self._ids[old])) if old else change

    def _provide(self, old: int) -> int:
        earlier = self._client.lease_info(self._candidates[old]) if old in self._candidates else None
        # A lease with another TTL belongs to some client, which would keep the imported keys alive or revoke them.
        if earlier is not None and earlier.ttl == self._ttls[old]:
            return earlier.id
        return self._client.lease(self._ttls[old]).id


def _lease(change: Change) -> int:
    assert change.past is not None
    return change.past.lease
