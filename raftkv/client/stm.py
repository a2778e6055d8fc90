"""Transactions written as plain reads and writes (software transactional memory, STM).

The first read determines a revision, and all later reads use it, so a transaction always sees a consistent state.
Writes are buffered until the end. Then one etcd transaction applies them if no key that was read has changed. Otherwise
it returns the current values, and the function runs again. Committed transactions are therefore serializable: each is
as if it ran alone at the moment of its commit. A transaction without writes needs no commit.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from raftkv import errors
from raftkv.client import requests as req
from raftkv.client.connections import Connections
from raftkv.client.requests import Key
from raftkv.client.threads import LoopThread
from raftkv.pb import kv_pb2, rpc_pb2

T = TypeVar("T")


class AsyncTransaction:
    """Reads and writes of the function given to `AsyncClient.stm`."""

    def __init__(self, connections: Connections, revision: int = 0) -> None:
        self._connections = connections
        self._revision = revision
        """Revision of all reads; 0 before the first one."""
        self._first_read = asyncio.Lock()
        self._found: dict[bytes, kv_pb2.KeyValue | None] = {}
        """Keys known at this revision, from reads or from the commit of the previous attempt that failed."""
        self._read: dict[bytes, None] = {}
        self._writes: dict[bytes, rpc_pb2.RequestOp] = {}

    async def get(self, key: Key) -> bytes | None:
        """Return a key's value, or None. It stays the same until this transaction writes the key."""
        name = req.as_bytes(key)
        written = self._writes.get(name)
        if written is not None:
            return written.request_put.value if written.HasField("request_put") else None
        if not self._revision:
            # Concurrent reads wait for the first one, which determines their revision.
            async with self._first_read:
                if not self._revision:
                    await self._fetch(name)
        if name not in self._found:
            await self._fetch(name)
        self._read[name] = None
        kv = self._found[name]
        return None if kv is None else kv.value

    def put(self, key: Key, value: Key, *, lease: int = 0) -> None:
        """Write a key when the transaction commits."""
        put = rpc_pb2.PutRequest(key=req.as_bytes(key), value=req.as_bytes(value), lease=lease)
        self._writes[put.key] = rpc_pb2.RequestOp(request_put=put)

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction commits."""
        delete = rpc_pb2.DeleteRangeRequest(key=req.as_bytes(key))
        self._writes[delete.key] = rpc_pb2.RequestOp(request_delete_range=delete)

    async def _fetch(self, key: bytes) -> None:
        request = rpc_pb2.RangeRequest(key=key, revision=self._revision)
        self._learn(key, await self._connections.call(req.RANGE, request))

    def _learn(self, key: bytes, response: rpc_pb2.RangeResponse) -> None:
        self._revision = self._revision or response.header.revision
        self._found[key] = response.kvs[0] if response.kvs else None

    async def _commit(self) -> "AsyncTransaction | None":
        """Apply the writes if no key that was read has changed. Return None if that succeeded, otherwise the next
        attempt, which knows the current values.

        Raises:
            OutcomeUnknown: it may have committed. It is not repeated, because it could then take effect twice.
        """
        if not self._writes:
            return None
        request = rpc_pb2.TxnRequest(success=self._writes.values())
        for key in self._read:
            kv = self._found[key]
            unchanged = 0 if kv is None else kv.mod_revision
            request.compare.add(key=key, target=rpc_pb2.Compare.MOD, mod_revision=unchanged)
            request.failure.add().request_range.key = key
        response = await self._connections.call(req.TXN, request)
        if response.succeeded:
            return None
        following = AsyncTransaction(self._connections, response.header.revision)
        for key, op in zip(self._read, response.responses, strict=True):
            following._learn(key, op.response_range)
        return following


async def run(connections: Connections, body: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    """Run a function as a transaction; see `AsyncClient.stm`."""
    attempt: AsyncTransaction | None = AsyncTransaction(connections)
    while attempt is not None:
        try:
            result = await body(attempt)
            attempt = await attempt._commit()
        except errors.Compacted:
            # The revision of its reads was compacted: start again at a newer one.
            attempt = AsyncTransaction(connections)
    return result


def run_in_thread(loop: LoopThread, connections: Connections, body: Callable[[AsyncTransaction], T]) -> T:
    """Run a synchronous function as a transaction, in the caller's thread; see `Client.stm`."""
    attempt: AsyncTransaction | None = AsyncTransaction(connections)
    while attempt is not None:
        try:
            result = body(attempt)
            attempt = loop.run(attempt._commit())
        except errors.Compacted:
            attempt = AsyncTransaction(connections)
    return result
