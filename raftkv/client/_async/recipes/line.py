"""The line of a queue's idle workers. Only the first watches the queue; each other one watches the worker before it.

The line only saves requests. Any worker may claim a job at any time, so a lost place does no harm. That is why it is
not a lock, which would need requests of its own: the line is read together with the queue, and left with the claim.
"""

import contextlib
import secrets
from collections.abc import Sequence
from typing import Any

from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import AsyncLease
from raftkv.client._core.operations import Get, GetRange, Operation, Put, TxnResult, Unbound
from raftkv.client._core.scope import Scope
from raftkv.client.errors import ClientError
from raftkv.pb import rpc_pb2


class _LastInLine(GetRange[Unbound]):
    """Read the last worker that has joined up to a revision; 0: no limit."""

    def __init__(self, revision: int) -> None:
        super().__init__(prefix="idle/", limit=1, sort_by="revision", descending=True)
        self.revision = revision

    def request(self, scope: Scope[Any]) -> rpc_pb2.RangeRequest:
        request = super().request(scope)
        request.max_mod_revision = self.revision
        return request


class AsyncPlace:
    """A worker's place in the line, and its lease, which becomes that of its job. Timeouts are in seconds."""

    def __init__(self, keys: AsyncKeyspace[bytes], ttl: int) -> None:
        self._keys = keys
        self._ttl = ttl
        self._lease: AsyncLease | None = None
        self.key = f"idle/{secrets.token_hex(8)}"
        """The same for each lease, so that a worker never waits behind a key that it failed to delete."""
        self.joined = 0
        """The revision at which the worker joined the line; 0: it is not in the line."""
        self.predecessor: str | None = None
        """The key before this one at the last read; None: the worker is the first."""

    async def lease(self, timeout: float) -> AsyncLease:
        """Return the lease, which is kept alive. Grant one if necessary."""
        if self._lease is None or self._lease.lost:
            await self.leave(timeout)
            self._lease = await self._keys.lease(self._ttl, timeout=timeout)
            await self._lease.__aenter__()
        return self._lease

    async def join(self, reads: Sequence[Operation[bytes]], timeout: float) -> TxnResult[bytes]:
        """Go to the end of the line, and run `reads` in the same transaction."""
        last, put = _LastInLine(0), Put(self.key, b"", lease=(await self.lease(timeout)).id)
        try:
            result = await self._keys.txn(then=[*reads, last, put], timeout=timeout)
        except ClientError:
            # The write may still arrive. With the lease of a running job, it would hold up the line.
            await self.leave(timeout)
            raise
        self.joined = result.revision
        self._follow(result, last)
        return result

    async def read(self, reads: Sequence[Operation[bytes]], timeout: float) -> TxnResult[bytes]:
        """Run `reads`, and update the place in the same transaction."""
        if not self.joined:
            return await self._keys.txn(then=reads, timeout=timeout)
        own, last = Get(self.key), _LastInLine(self.joined - 1)
        result = await self._keys.txn(then=[*reads, own, last], timeout=timeout)
        if result[own] is None:
            self.joined = 0
        self._follow(result, last)
        return result

    def hand_over(self) -> None:
        """Leave the lease to a job, whose claim has deleted `key`."""
        self._lease, self.joined = None, 0

    async def leave(self, timeout: float) -> None:
        """Revoke the lease, if there is one. If no member responds, it expires."""
        lease, self._lease, self.joined = self._lease, None, 0
        if lease is not None:
            with contextlib.suppress(ClientError):
                await lease.revoke(timeout=min(timeout, lease.ttl))

    def _follow(self, result: TxnResult[bytes], last: _LastInLine) -> None:
        # A key without a lease, as a copy of the store may have, would never go away.
        self.predecessor = next((item.key for item in result[last] if item.lease and item.key != self.key), None)
