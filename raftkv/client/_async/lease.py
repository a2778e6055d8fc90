"""The handle of a lease: it renews and revokes the lease, and reports its loss."""

import math
import secrets
import time
import weakref
from dataclasses import replace
from typing import Self

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.lease_stream import EXPIRED, AsyncLeaseStream, Validity, revoke
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.deadline import MIN_REQUEST_SECONDS, Deadline
from raftkv.client.errors import ClientError, LeaseLost, Refused, typed
from raftkv.pb import rpc_pb2

_GRANT_RANDOM_ID = replace(rpcs.LEASE_GRANT, repeatable=True)


class AsyncLease:
    """A lease. Inside an `async with` block it is kept alive, and at the end of the block it is revoked.

    Outside a block, it expires after its TTL unless `renew` is called. A lease that is lost stays lost.
    """

    def __init__(self, session: AsyncSession, stream: AsyncLeaseStream, validity: Validity) -> None:
        # Keep the session alive as long as the lease. Store the stream separately, because a fork replaces the
        # session's.
        self._session = session
        self._stream = stream
        self._validity = validity
        self._entered = False

    @classmethod
    async def grant(cls, session: AsyncSession, ttl: int, lease_id: int = 0, timeout: float | None = None) -> Self:
        """Grant a lease. Programs use `AsyncClient.lease`, which lists the errors.

        Args:
            session: the state of the client.
            ttl: the requested TTL in seconds.
            lease_id: the ID; 0: a random one.
            timeout: the time limit in seconds; None: that of the client.
        """
        # With a random ID, a request without a response can be sent again: if the lease exists then, it is ours.
        request = rpc_pb2.LeaseGrantRequest(TTL=valid_ttl(ttl), ID=lease_id or secrets.randbits(62) + 1)
        stream = session.leases
        sent, deadline = time.monotonic(), Deadline(session.timeout if timeout is None else timeout)
        try:
            rpc = rpcs.LEASE_GRANT if lease_id else _GRANT_RANDOM_ID
            granted = (await stream.connections.call(rpc, request, timeout)).TTL
        except errors.LeaseExist:
            if lease_id:
                raise
            granted = 0
        # Renew at once after a slow grant, as during an election. The TTL is counted from when the request was sent, so
        # much of it is already used up.
        if time.monotonic() - sent >= granted / 3:
            sent = time.monotonic()
            renewal = rpc_pb2.LeaseKeepAliveRequest(ID=request.ID)
            seconds = deadline.request_seconds(timeout or session.timeout)
            granted = (await stream.connections.call(rpcs.LEASE_KEEP_ALIVE, renewal, seconds)).TTL
        return cls(session, stream, Validity(request.ID, granted, sent))

    def __repr__(self) -> str:
        return f"<lease {self.id:016x}, ttl {self.ttl} s{', lost' if self.lost else ''}>"

    async def __aenter__(self) -> Self:
        """Renew the lease whenever a third of its TTL has passed, at any endpoint that responds.

        etcd RPC: `Lease.LeaseKeepAlive`.

        Raises:
            LeaseLost: it is lost already.
            RuntimeError: another block is already keeping it alive.
        """
        self.check()
        if self._entered:
            raise RuntimeError(f"lease {self.id:016x} is already kept alive: grant another lease for this block")
        # If an exception from a signal handler skips the end of the block, the lease must still expire.
        weakref.finalize(self, self._stream.remove, self._validity)
        self._entered = True
        try:
            self._stream.add(self._validity)
        except BaseException:
            # A signal handler has raised an exception, so no block will end the renewals.
            self.abandon()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        """Revoke the lease. If no member responds, it expires after its TTL."""
        try:
            await self.revoke()
        except ClientError:
            pass
        finally:
            # A signal handler may have raised an exception before `revoke` did this.
            self.abandon()

    @property
    def id(self) -> int:
        """The ID of the lease."""
        return self._validity.id

    @property
    def ttl(self) -> int:
        """The TTL in seconds that the server granted. It may be longer than requested."""
        return self._validity.ttl

    @property
    def remaining(self) -> float:
        """Seconds for which the lease can be relied on without another renewal; 0 if it is lost."""
        return 0.0 if self.lost else max(0.0, self._validity.until - time.monotonic())

    @property
    def lost(self) -> bool:
        """Whether the lease may have expired, is known to be revoked, or belongs to a client that was closed."""
        return bool(self.loss)

    @property
    def loss(self) -> str:
        """Why the lease is lost; empty if it is not."""
        loss, problem = self._validity.loss() or self._stream.connections.ended, self._stream.problem
        return f"{loss} ({problem})" if loss == EXPIRED and self._entered and problem else loss

    def check(self) -> None:
        """Make sure that the lease can be relied on.

        Raises:
            LeaseLost: it is lost.

        Example:
            async with client.lease(ttl=60) as lease:
                for step in ("export", "upload"):
                    lease.check()  # Stop before the next step if the lease is lost.
        """
        if loss := self.loss:
            raise LeaseLost(f"lease {self.id:016x} is lost: {loss}")

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the loss of the lease; None: no limit. Return whether it is lost.

        A revocation by someone else is noticed at the next renewal.

        Example:
            async with client.lease(ttl=60) as lease:
                print(await lease.wait_lost(timeout=0.1))  # False
        """
        deadline = Deadline(timeout)
        while not self.lost and deadline.remaining:
            # Poll every second outside a `with` block: closing the client notifies only the leases that it keeps alive.
            until = min(deadline.at, self._validity.until, math.inf if self._entered else time.monotonic() + 1.0)
            await self._validity.changed.wait_for(lambda: self.lost, until)
        return self.lost

    async def renew(self, *, timeout: float | None = None) -> None:
        """Renew the lease once.

        etcd RPC: `Lease.LeaseKeepAlive`.

        Raises:
            LeaseLost: it is lost.

        Example:
            lease = await client.lease(ttl=60)
            await lease.renew()  # Outside a block, nothing else renews it.
        """
        self.check()
        sent, request = time.monotonic(), rpc_pb2.LeaseKeepAliveRequest(ID=self.id)
        self._validity.renewed((await self._stream.connections.call(rpcs.LEASE_KEEP_ALIVE, request, timeout)).TTL, sent)
        self.check()

    def abandon(self) -> None:
        """Stop renewing the lease, and count it as lost. It expires on the server after its TTL.

        Example:
            lease = await client.lease(ttl=60)
            lease.abandon()
            print(lease.lost)  # True
        """
        self._validity.lose("this client has given it up")

    async def revoke(self, *, timeout: float | None = None) -> None:
        """Revoke the lease and delete its keys, unless that has happened already.

        etcd RPC: `Lease.LeaseRevoke`.

        Example:
            lease = await client.lease(ttl=60)
            await client.put("workers/1", "busy", lease=lease)
            await lease.revoke()
            print(await client.get("workers/1"))  # None
        """
        if timeout is None:
            # Waiting longer than the lease lasts would not delete its keys sooner.
            timeout = min(self._session.timeout, max(self._validity.until - time.monotonic(), MIN_REQUEST_SECONDS))
        self.abandon()
        if self._entered:
            self._stream.remove(self._validity)
        await revoke(self._stream.connections, self.id, timeout)


def valid_ttl(ttl: int) -> int:
    """Return the TTL of a lease.

    Raises:
        ValueError: it is not a whole number above 0.
    """
    if not isinstance(ttl, int) or ttl <= 0:
        raise ValueError(f"ttl must be a whole number of seconds above 0, not {ttl!r}")
    return ttl


def lease_not_found() -> ClientError:
    """Return etcd's error for a lease that does not exist. A renewal reports that as a TTL of 0 instead."""
    return typed(Refused, errors.LeaseNotFound.CODE, errors.LeaseNotFound.TEXT)
