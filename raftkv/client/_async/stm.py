"""Transactions written as plain reads and writes (software transactional memory, STM).

The first read determines a revision, and all later reads use it, so a transaction always sees a consistent state.
Writes are buffered until the end. Then one etcd transaction applies them if no key that was read has changed. Otherwise
the function runs again. Committed transactions are therefore serializable: each is as if it ran alone at the moment of
its commit. A transaction without writes needs no commit.
"""

from typing import Generic, TypeVar

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.operations import AnyLease, Delete, Put, Txn, lease_id
from raftkv.client._core.scope import AnyKey, Scope, key_bytes, key_text
from raftkv.pb import kv_pb2, rpc_pb2

V = TypeVar("V")


class AsyncTransaction(Generic[V]):
    """The reads and writes of one run of the function given to `AsyncClient.stm`."""

    def __init__(self, session: AsyncSession, scope: Scope[V], deadline: Deadline) -> None:
        self._session = session
        self._scope = scope
        self._deadline = deadline
        self._revision = 0
        """Revision of all reads; 0 before the first one."""
        self._read: dict[bytes, kv_pb2.KeyValue | None] = {}
        self._writes: dict[bytes, Put | Delete] = {}
        self._finished = False
        self.compacted = False
        """Whether a read has failed because the revision of this run was compacted."""

    async def get(self, key: AnyKey) -> V | None:
        """Return a key's value, or None. It stays the same until this transaction writes the key.

        etcd RPC: `KV.Range`.

        Raises:
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.
            Compacted: the revision of this run was compacted. Let it pass, so that `stm` starts again.
            RuntimeError: the transaction has ended.
        """
        name = self._name(key)
        if (written := self._writes.get(name)) is not None:
            return self._scope.decode(key_text(name), written.value) if isinstance(written, Put) else None
        while name not in self._read:
            await self._fetch(name)
        kv = self._read[name]
        return None if kv is None else self._scope.item(kv).value

    def put(self, key: AnyKey, value: V | str, *, lease: AnyLease = None) -> None:
        """Write a key when the transaction commits.

        Raises:
            LeaseLost: the lease is known to be lost, so nothing was sent.
            RuntimeError: the transaction has ended.
        """
        self._writes[self._name(key)] = Put(key, self._scope.encode(value), lease=lease_id(lease))

    def delete(self, key: AnyKey) -> None:
        """Delete a key when the transaction commits.

        Raises:
            RuntimeError: the transaction has ended.
        """
        self._writes[self._name(key)] = Delete(key)

    def finish(self) -> Txn | None:
        """End the run, and return its commit with encoded values; None: it has no writes. `stm` calls this."""
        self._finished = True
        unchanged = [Key(key).revision == (0 if kv is None else kv.mod_revision) for key, kv in self._read.items()]
        return Txn(when=unchanged, then=self._writes.values()) if self._writes else None

    def _name(self, key: AnyKey) -> bytes:
        if self._finished:
            raise RuntimeError("the transaction has ended: use it only inside the function given to `stm`")
        return key_bytes(key)

    async def _fetch(self, name: bytes) -> None:
        request = rpc_pb2.RangeRequest(key=self._scope.key(name), revision=self._revision)
        seconds = self._deadline.request_seconds(self._session.timeout)
        try:
            response = await self._session.connections.call(rpcs.RANGE, request, seconds)
        except errors.Compacted:
            self.compacted = True
            raise
        revision = request.revision or response.header.revision
        self._revision = self._revision or revision
        # Of several first reads at the same time, one determines the revision. The others may have to be repeated.
        if revision == self._revision:
            self._read[name] = response.kvs[0] if response.kvs else None
