"""The new leases of imported keys. Keys that shared a lease at the source share one at the destination."""

from raftctl.revert.writing import Writer
from raftctl.transfer.leases import for_each
from raftkv import errors
from raftkv.client import Client
from raftkv.pb.rpc_pb2 import TxnRequest


class NewLeases:
    """Grants each lease just before its first key is written. `ttls` has the seconds left, by the ID at the source."""

    def __init__(self, client: Client, ttls: dict[int, int]) -> None:
        self._client = client
        self._ttls = ttls
        self._ids: dict[int, int] = {}
        """ID at the destination, by the ID at the source."""
        self._candidates: dict[int, int] = {}
        """Leases that an interrupted import may have granted, by the ID at the source."""
        self._expired: set[int] = set()
        """IDs at the source of the leases whose successors have expired."""

    def suggest(self, exported: int, present: int) -> None:
        """Note that a key of the lease `exported` is at the destination already, where it has the lease `present`."""
        if present != exported:
            self._candidates[exported] = present

    def write(self, writer: Writer, request: TxnRequest) -> None:
        """Write a transaction with new leases. Omit the keys of a lease that has already expired during the import.

        Raises:
            ClientError: a request failed.
        """
        leases = {operation.request_put.lease for operation in request.success} - {0} if self._ttls else set()
        self._ids |= for_each(self._provide, (old for old in leases if old not in self._ids))
        while (renewed := self._with_new_leases(request) if leases else request).success:
            try:
                writer.write(renewed)
                return
            except errors.LeaseNotFound:
                infos = for_each(lambda old: self._client.lease_info(self._ids[old]), leases - self._expired)
                if not (expired := {old for old, info in infos.items() if info is None}):
                    raise
                self._expired |= expired

    def _with_new_leases(self, request: TxnRequest) -> TxnRequest:
        renewed = TxnRequest()
        for compare, write, read in zip(request.compare, request.success, request.failure, strict=True):
            if (old := write.request_put.lease) not in self._expired:
                renewed.compare.append(compare)
                renewed.success.append(write)
                renewed.failure.append(read)
                if old:
                    renewed.success[-1].request_put.lease = self._ids[old]
        return renewed

    def _provide(self, old: int) -> int:
        earlier = self._client.lease_info(self._candidates[old]) if old in self._candidates else None
        # A lease with another TTL belongs to some client, which would keep the imported keys alive or revoke them.
        if earlier is not None and earlier.ttl == self._ttls[old]:
            return earlier.id
        return self._client.lease(self._ttls[old]).id
