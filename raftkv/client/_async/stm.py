"""Transactions written as plain reads and writes (software transactional memory, STM).

The first read determines a revision, and all later reads use it, so a transaction always sees a consistent state.
Writes are buffered until the end. Then one etcd transaction applies them if no key that was read has changed. Otherwise
the function runs again. Committed transactions are therefore serializable: each is as if it ran alone at the moment of
its commit. A transaction without writes needs no commit.
"""

from typing import Any, NamedTuple, overload

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import BoundKey, Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.operations import AnyLease, Delete, Put, Txn, lease_id, one_key
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client.codecs import Value
from raftkv.pb import kv_pb2, rpc_pb2


class _Written(NamedTuple):
    encoded: bytes
    lease: int


class AsyncTransaction[V]:
    """The reads and writes of one run of the function given to `AsyncClient.stm`.

    A plain key belongs to the namespace that runs `stm`, and a `BoundKey` to its own.
    """

    def __init__(self, session: AsyncSession, scope: Scope[V], deadline: Deadline) -> None:
        self._session = session
        self._scope = scope
        self._deadline = deadline
        self._revision = 0
        """Revision of all reads; 0 before the first one."""
        self._read: dict[bytes, kv_pb2.KeyValue | None] = {}
        """The keys that were read, by their stored names."""
        self._writes: dict[bytes, _Written | None] = {}
        """Each written key, by its stored name; None: it is deleted."""
        self._finished = False
        self.compacted = False
        """Whether a read has failed because the revision of this run was compacted."""

    @overload
    async def get(self, key: AnyKey) -> V | None: ...

    @overload
    async def get[T](self, key: BoundKey[T]) -> T | None: ...

    async def get(self, key: AnyKey | BoundKey[Any]) -> object:
        """Return a key's value, or None. It stays the same until this transaction writes the key.

        etcd RPC: `KV.Range`.

        Raises:
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.
            Compacted: the revision of this run was compacted. Let it pass, so that `stm` starts again.
            RuntimeError: the transaction has ended.

        Example:
            async def deposit(transaction):
                balance = await transaction.get("ann") or 0
                transaction.put("ann", balance + 30)
                return balance + 30
            print(await client.namespace("accounts/", codec=codecs.INTEGER).stm(deposit))  # 30
        """
        scope, name = self._locate(key)
        if name in self._writes:
            written = self._writes[name]
            return None if written is None else scope.decode(scope.name(name), written.encoded)
        while name not in self._read:
            await self._fetch(name)
        kv = self._read[name]
        return None if kv is None else scope.item(kv).value

    @overload
    def put(self, key: AnyKey, value: Value[V], *, lease: AnyLease = None) -> None: ...

    @overload
    def put[T](self, key: BoundKey[T], value: Value[T], *, lease: AnyLease = None) -> None: ...

    def put(self, key: AnyKey | BoundKey[Any], value: object, *, lease: AnyLease = None) -> None:
        """Write a key when the transaction commits.

        Raises:
            LeaseLost: the lease is known to be lost, so nothing was sent.
            RuntimeError: the transaction has ended.

        Example:
            async def deposit(transaction):
                balance = await transaction.get("ann") or 0
                transaction.put("ann", balance + 30)
                return balance + 30
            print(await client.namespace("accounts/", codec=codecs.INTEGER).stm(deposit))  # 30
        """
        scope, name = self._locate(key)
        self._writes[scope.key_to_write(scope.name(name))] = _Written(scope.encode(value), lease_id(lease))

    def delete(self, key: AnyKey | BoundKey[Any]) -> None:
        """Delete a key when the transaction commits.

        Raises:
            RuntimeError: the transaction has ended.

        Example:
            async def publish(transaction):
                transaction.put("page", await transaction.get("draft"))
                transaction.delete("draft")
            await client.put("draft", "hello")
            await client.stm(publish)
            print(await client.get("draft"))  # None
        """
        _, name = self._locate(key)
        self._writes[name] = None

    def finish(self) -> Txn[bytes] | None:
        """End the run, and return its commit with stored keys and values; None: it has no writes. `stm` calls this."""
        self._finished = True
        unchanged = [Key(key).revision == (0 if kv is None else kv.mod_revision) for key, kv in self._read.items()]
        writes = [
            Delete(key) if put is None else Put(key, put.encoded, lease=put.lease) for key, put in self._writes.items()
        ]
        return Txn(when=unchanged, then=writes) if writes else None

    def _locate(self, key: AnyKey | BoundKey[Any]) -> tuple[Scope[Any], bytes]:
        """Return the scope of a key, and its stored name."""
        if self._finished:
            raise RuntimeError("the transaction has ended: use it only inside the function given to `stm`")
        scope, name = one_key(self._scope, key)
        return scope, scope.key(name)

    async def _fetch(self, name: bytes) -> None:
        request = rpc_pb2.RangeRequest(key=name, revision=self._revision)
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
