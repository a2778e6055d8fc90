"""Locks, and the queue that they share with elections, with the keys that etcd's clients use.

Each participant grants a lease and creates the key `name/lease ID` with it. The owner of the oldest key holds the lock
or leads. The others each wait for the deletion of the key before their own. The create revision of a key is a fencing
token: it is higher than that of every earlier holder.

No other client uses the lease, so creating the key is idempotent. Therefore a request without a response is sent again,
to any endpoint, until the lease is lost.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Self, TypeVar

from raftkv import errors
from raftkv.client import requests as req
from raftkv.client.connections import Connections, repeat
from raftkv.client.errors import ClientError
from raftkv.client.lease import AsyncLease, LeaseLost
from raftkv.client.requests import Key
from raftkv.client.watch import AsyncWatch, WatchCompacted
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.prefix import prefix_end
from raftkv.status import Code

T = TypeVar("T")


class QueuePlaceLost(ClientError):
    """Someone deleted the key that holds a place in the queue, although its lease may still exist."""

    def __init__(self, key: bytes) -> None:
        name = key.decode(errors="backslashreplace")
        super().__init__(Code.FAILED_PRECONDITION, f"place in the queue lost: {name} was deleted")
        self.key = key


def queue(name: Key) -> tuple[bytes, bytes]:
    """Return the range of all keys in a queue: key and range_end."""
    prefix = req.as_bytes(name) + b"/"
    return prefix, prefix_end(prefix)


def oldest(name: Key) -> rpc_pb2.RangeRequest:
    """Return the request for the key of the holder."""
    first, end = queue(name)
    kind = rpc_pb2.RangeRequest
    return kind(key=first, range_end=end, limit=1, sort_target=kind.CREATE, sort_order=kind.ASCEND)


class QueuePlace:
    """A place in a queue. Only one task at a time may use it."""

    def __init__(self, connections: Connections, name: Key, lease: AsyncLease) -> None:
        """`lease` must not be used for anything else."""
        self._connections = connections
        self._name = name
        self.lease = lease
        self.key = queue(name)[0] + b"%x" % lease.id
        self.token = 0
        """Create revision of the key, once it exists."""
        self.revision = 0
        """Revision of the store at which this place became the first one."""

    async def acquire(self, value: bytes, seconds: float | None) -> None:
        """Create the key with `value`, and wait up to `seconds` until it is the oldest. 0: do not wait.

        Raises:
            TimeoutError: it did not become the oldest in time.
            LeaseLost, QueuePlaceLost: it never will.
            Refused: the server does not permit it.
        """
        if not await self._while_leased(self._enter(value)):
            async with asyncio.timeout(seconds):
                await self._while_leased(self._wait())
        self.lease.check()

    async def _while_leased(self, operation: Coroutine[Any, Any, T]) -> T:
        """Run an operation, and cancel it if the lease is lost."""
        task = asyncio.ensure_future(operation)
        lost = asyncio.ensure_future(self.lease.lost.wait())
        try:
            await asyncio.wait((task, lost), return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                return task.result()
            raise LeaseLost(self.lease.id)
        finally:
            task.cancel()
            lost.cancel()
            await asyncio.gather(task, lost, return_exceptions=True)

    async def _enter(self, value: bytes) -> bool:
        """Create the key unless it exists; return whether it is the oldest."""
        request = rpc_pb2.TxnRequest()
        request.compare.add(key=self.key, target=rpc_pb2.Compare.CREATE, create_revision=0)
        put = request.success.add().request_put
        put.key, put.value, put.lease = self.key, value, self.lease.id
        for branch in (request.success, request.failure):
            branch.add().request_range.key = self.key
            branch.add().request_range.CopyFrom(oldest(self._name))
        try:
            response = await repeat(lambda: self._connections.call(req.TXN, request))
        except errors.LeaseNotFound as error:
            raise LeaseLost(self.lease.id) from error
        own, first = (op.response_range.kvs[0] for op in response.responses[-2:])
        self.token, self.revision = own.create_revision, response.header.revision
        return bool(first.key == self.key)

    async def _wait(self) -> None:
        while (predecessor := await self._predecessor()) is not None:
            await self._deletion(predecessor.key)

    async def _predecessor(self) -> kv_pb2.KeyValue | None:
        """Return the key before this one, and set `revision` to that of the response.

        Raises:
            QueuePlaceLost: this key has been deleted.
        """
        first, end = queue(self._name)
        request = rpc_pb2.TxnRequest()
        request.success.add().request_range.key = self.key
        before = request.success.add().request_range
        before.key, before.range_end, before.limit = first, end, 1
        before.max_create_revision = self.token - 1
        before.sort_target, before.sort_order = rpc_pb2.RangeRequest.CREATE, rpc_pb2.RangeRequest.DESCEND
        response = await repeat(lambda: self._connections.call(req.READ_TXN, request))
        own, older = (op.response_range.kvs for op in response.responses)
        if not own or own[0].create_revision != self.token:
            raise QueuePlaceLost(self.key)
        self.revision = response.header.revision
        return older[0] if older else None

    async def _deletion(self, key: bytes) -> None:
        """Wait until a key that existed at `revision` is deleted, or until the history since then is compacted."""
        kind = rpc_pb2.WatchCreateRequest
        request = kind(key=key, start_revision=self.revision + 1, filters=[kind.NOPUT])
        with contextlib.suppress(WatchCompacted):
            async with AsyncWatch(self._connections, request) as watch:
                await repeat(watch.ready)
                async for response in watch:
                    if response.events:
                        return


class AsyncHolder:
    """The holder of a lock or the leader of an election: the owner of the oldest key in a queue."""

    def __init__(
        self,
        connections: Connections,
        name: Key,
        ttl: int,
        on_lost: Callable[[Self], None] | None,
        timeout: float | None = None,
    ) -> None:
        self._connections = connections
        self._name = name
        self._ttl = ttl
        self._timeout = timeout
        self._on_lost = None if on_lost is None else lambda _: on_lost(self)
        self._place: QueuePlace | None = None

    async def _acquire(self, value: bytes, seconds: float | None) -> None:
        """Grant a lease, create a key with it, and wait until that is the oldest; see `QueuePlace.acquire`."""
        lease = AsyncLease(self._connections, self._ttl, self._on_lost)
        await lease.__aenter__()
        try:
            place = QueuePlace(self._connections, self._name, lease)
            await place.acquire(value, seconds)
        except BaseException:
            await lease.__aexit__()
            raise
        self._place = place

    @property
    def _held_place(self) -> QueuePlace:
        assert self._place is not None, "the lock is not held, or this client is not the leader"
        return self._place

    @property
    def lease(self) -> AsyncLease:
        """The lease that the key belongs to."""
        return self._held_place.lease

    @property
    def key(self) -> bytes:
        """The key that represents the lock or the leadership."""
        return self._held_place.key

    @property
    def token(self) -> int:
        """The fencing token: the create revision of `key`, which is higher than that of every earlier holder."""
        return self._held_place.token

    @property
    def revision(self) -> int:
        """The revision of the store when the lock was acquired or the leader elected."""
        return self._held_place.revision

    @property
    def lost(self) -> asyncio.Event:
        """Set when the lease is known to be lost, and with it the lock or the leadership."""
        return self.lease.lost

    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost, even if the client has not noticed its expiry yet."""
        self.lease.check()

    def held(self) -> rpc_pb2.Compare:
        """Return a condition for transactions that is true only as long as the lock or the leadership is held."""
        place = self._held_place
        return rpc_pb2.Compare(key=place.key, target=rpc_pb2.Compare.CREATE, create_revision=place.token)


class AsyncLock(AsyncHolder):
    """A lock that is acquired on entering the context and released on leaving it.

    It is held only as long as its lease exists. After the lease expires, another client may acquire the lock before
    this one notices. To be safe, let the protected resource reject tokens lower than the highest that it has seen, or
    write in transactions that compare `held()`.
    """

    async def __aenter__(self) -> "AsyncLock":
        """Wait for the lock.

        Raises:
            TimeoutError: it was not acquired in time.
            LeaseLost, QueuePlaceLost: it was not acquired, because the place in the queue was lost.
            ClientError: the lease could not be granted.
        """
        await self._acquire(b"", self._timeout)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.lease.__aexit__()
