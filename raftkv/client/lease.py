"""Leases that the client keeps alive, and how it detects that one is lost.

A client may rely on a lease until its TTL has passed since it *sent* the last successful renewal. The time of the
response proves nothing, because the response may have been delayed. After that time the lease counts as lost, even if
it still exists on the server.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

from raftkv import errors
from raftkv.client import requests as req
from raftkv.client.connections import Connections, Stream, repeat
from raftkv.client.errors import ClientError, NotConnected, Unavailable, classify
from raftkv.client.failover import PAUSE_SECONDS
from raftkv.client.login import LOGIN_RETRIES
from raftkv.pb import rpc_pb2
from raftkv.status import Code

MAX_ATTEMPT_SECONDS = 3.0
"""Timeout of a renewal. The next attempt goes to another endpoint."""
REVOKE_SECONDS = 5.0
"""Timeout for revoking a lease, including retries."""


class LeaseLost(ClientError):
    """The lease expired, was revoked or could not be renewed in time. Its keys are deleted, or soon will be."""

    def __init__(self, lease_id: int) -> None:
        super().__init__(Code.NOT_FOUND, f"lease {lease_id:016x} is lost")
        self.lease_id = lease_id


class KeepAlive(Stream[rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse]):
    """Renews one lease. Only one task at a time may use it. The lease still exists after `close`."""

    def __init__(self, connections: Connections, lease_id: int) -> None:
        kind = rpc_pb2.LeaseKeepAliveRequest
        super().__init__(connections, "/etcdserverpb.Lease/LeaseKeepAlive", kind, rpc_pb2.LeaseKeepAliveResponse)
        self._renewal = kind(ID=lease_id)
        self._loop = asyncio.get_running_loop()
        self._ttl = 0
        self._due = 0.0
        """Time of the next renewal, after a third of the TTL."""
        self._valid_until = 0.0

    def extend(self, sent: float, ttl: int) -> None:
        """Record that the lease was granted or renewed by a request that was sent at this time."""
        self._ttl = ttl
        self._due = sent + ttl / 3
        self._valid_until = max(self._valid_until, sent + ttl)

    @property
    def valid_seconds(self) -> float:
        """How long the lease can be relied on without another renewal."""
        return max(0.0, self._valid_until - self._loop.time())

    async def renew(self, seconds: float) -> rpc_pb2.LeaseKeepAliveResponse:
        """Renew once, at one endpoint. A TTL of 0 in the response means that the lease does not exist.

        Raises:
            Unavailable: there was no response within `seconds`; the next attempt goes to another endpoint.
            Refused: the server does not permit it.
        """
        sent = self._loop.time()
        retries = 0
        try:
            async with asyncio.timeout(seconds):
                while True:
                    if not self.is_open:
                        await self.open()
                    try:
                        await self.send(self._renewal)
                        response = await self.receive()
                    except ClientError as error:
                        if retries == LOGIN_RETRIES or not self.token_rejected(error):
                            self.leave()
                            raise
                        retries += 1
                    else:
                        if response.TTL > 0:
                            self.extend(sent, response.TTL)
                        return response
        except TimeoutError as error:
            self.leave()
            raise Unavailable(Code.DEADLINE_EXCEEDED, "the lease was not renewed in time") from error

    async def renew_within(self, seconds: float) -> rpc_pb2.LeaseKeepAliveResponse:
        """Renew once, at any endpoint that responds in this time.

        Raises:
            NotConnected: no endpoint could be reached.
            Unavailable: no response arrived, or the stream broke.
            Refused: the server refused the request.
        """
        deadline = self._loop.time() + seconds
        while True:
            try:
                return await self.renew(min(deadline - self._loop.time(), MAX_ATTEMPT_SECONDS))
            except Unavailable as error:
                if isinstance(error, NotConnected) or self._loop.time() + PAUSE_SECONDS >= deadline:
                    raise
                await asyncio.sleep(PAUSE_SECONDS)

    async def renew_when_due(self) -> rpc_pb2.LeaseKeepAliveResponse | None:
        """Wait until a renewal is due, and renew. Return None if the lease expired or does not exist any more."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(self._valid_until):
                await asyncio.sleep(self._due - self._loop.time())
                while True:
                    try:
                        response = await self.renew(min(MAX_ATTEMPT_SECONDS, max(1.0, self._ttl / 3)))
                        return response if response.TTL > 0 else None
                    except ClientError:
                        await asyncio.sleep(PAUSE_SECONDS)
        return None


class AsyncLease:
    """A lease that is granted on entering the context, kept alive inside it and revoked on leaving it.

    It is renewed when a third of its TTL has passed, at any endpoint that responds. A client that loses it calls
    `on_lost` once, and `check` raises an error from then on.
    """

    id: int = 0
    """ID of the lease, once the context is entered."""
    ttl: int = 0
    """TTL in seconds that the server granted; it may be longer than requested."""
    lost: asyncio.Event
    """Set when the lease is known to be lost."""

    def __init__(self, connections: Connections, ttl: int, on_lost: Callable[["AsyncLease"], None] | None) -> None:
        self._connections = connections
        self._requested_ttl = ttl
        self._on_lost = on_lost
        self.lost = asyncio.Event()
        self._renewals: KeepAlive | None = None
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> "AsyncLease":
        """Grant the lease.

        Raises:
            ClientError: the lease could not be granted. After `OutcomeUnknown`, it may exist until its TTL has passed.
        """
        loop = asyncio.get_running_loop()
        sent = loop.time()
        granted = await self._connections.call(req.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=self._requested_ttl))
        self.id, self.ttl = granted.ID, granted.TTL
        self._renewals = KeepAlive(self._connections, self.id)
        self._renewals.extend(sent, self.ttl)
        self._task = loop.create_task(self._keep_alive(self._renewals))
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if not self.lost.is_set():
            # The lease expires in any case, but others may be waiting for its keys to be deleted.
            request = rpc_pb2.LeaseRevokeRequest(ID=self.id)
            with contextlib.suppress(ClientError, TimeoutError):
                async with asyncio.timeout(REVOKE_SECONDS):
                    await repeat(lambda: self._connections.call(req.LEASE_REVOKE, request))

    @property
    def valid_seconds(self) -> float:
        """How long the lease can be relied on without another renewal, in seconds; 0 if it is lost."""
        return 0.0 if self._renewals is None or self.lost.is_set() else self._renewals.valid_seconds

    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost, even if the client has not noticed its expiry yet."""
        if not self.valid_seconds:
            raise LeaseLost(self.id)

    async def _keep_alive(self, renewals: KeepAlive) -> None:
        with contextlib.closing(renewals):
            while await renewals.renew_when_due() is not None:
                pass
        self.lost.set()
        if self._on_lost is not None:
            self._on_lost(self)


async def keep_alive_once(connections: Connections, lease_id: int) -> rpc_pb2.LeaseKeepAliveResponse:
    """Renew a lease once; see `AsyncClient.lease_keep_alive_once`."""
    with contextlib.closing(KeepAlive(connections, lease_id)) as renewals:
        response = await renewals.renew_within(connections.timeout)
    if response.TTL <= 0:
        raise classify(errors.LeaseNotFound.CODE, errors.LeaseNotFound.TEXT, read=True)
    return response


async def keep_alive(connections: Connections, lease_id: int) -> AsyncIterator[rpc_pb2.LeaseKeepAliveResponse]:
    """Renew a lease until it is lost; see `AsyncClient.lease_keep_alive`."""
    with contextlib.closing(KeepAlive(connections, lease_id)) as renewals:
        response: rpc_pb2.LeaseKeepAliveResponse | None = await renewals.renew_within(connections.timeout)
        while response is not None and response.TTL > 0:
            yield response
            response = await renewals.renew_when_due()
