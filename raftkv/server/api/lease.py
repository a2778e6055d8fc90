"""etcdserverpb.Lease: granting, renewing, revoking and inspecting leases."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task, batches
from raftkv.pb import rpc_pb2
from raftkv.protocol.wire import bytes_field, field_tag, int_field
from raftkv.raft import Role
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.keep_alive import KeepAliveStream
from raftkv.server.api.messages import decode
from raftkv.server.interceptors.access import caller, check_user, propose_once
from raftkv.store.lease import MAX_TTL_SECONDS
from raftkv.store.mvcc import validate
from raftkv.transport.grpc import Context, Requests, without_messages

_LEASES_LEASES: Final = field_tag(rpc_pb2.LeaseLeasesResponse, "leases")
_STATUS_ID: Final = field_tag(rpc_pb2.LeaseStatus, "ID")


class LeaseService:
    """LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, replica: ReplicaApi, caught_up: asyncio.Event | None = None) -> None:
        """`caught_up` is set once the replica has caught up since its start; None: it has."""
        self._replica = replica
        self._caught_up = caught_up
        self._leases = replica.leases
        self._auth = replica.state.auth

    async def lease_grant(self, request: bytes, context: Context) -> list[bytes]:
        """Create a lease.

        Its ID and minimum TTL are determined before it is proposed, because members could otherwise choose different
        values.
        """
        wanted = decode(rpc_pb2.LeaseGrantRequest, request)
        if wanted.TTL > MAX_TTL_SECONDS:
            raise errors.LeaseTTLTooLarge
        wanted.TTL = max(wanted.TTL, self._leases.min_ttl_seconds)
        wanted.ID = wanted.ID or self._leases.unused_id()
        return await propose_once(
            self._replica, "lease_grant", wanted.SerializeToString(), context, validate.LEASE_BYTES
        )

    async def lease_revoke(self, request: bytes, context: Context) -> list[bytes]:
        """Revoke a lease and delete its keys."""
        return await propose_once(self._replica, "lease_revoke", request, context)

    def lease_keep_alive(self, requests: Requests, context: Context) -> AsyncIterator[bytes]:
        """Renew leases. After NoLeader, Timeout or Stopped, it is not known whether a lease was renewed."""
        return without_messages(KeepAliveStream(self._replica, requests, context, self._caught_up).serve)

    async def lease_time_to_live(self, request: bytes, context: Context) -> list[bytes]:
        """Return the remaining time of a lease and, on request, its keys. The caller must be allowed to read them."""
        body = await self._leases.time_to_live(decode(rpc_pb2.LeaseTimeToLiveRequest, request), context.account)
        if self._auth.enabled:
            keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(body).keys
            if keys and self._replica.status.role is not Role.LEADER:
                # The keys come from the leader, so they must not be checked against older permissions than its own.
                await self._replica.consensus.linearizable()
            await check_user(self._replica, caller(context))
            await self._replica.scheduler.run(partial(self._check_keys, context, keys), context.account)
        return [self._replica.status.header(), body]

    def _check_keys(self, context: Context, keys: Sequence[bytes]) -> Task[None]:
        self._auth.check_user(caller(context))
        yield OPERATION_COST
        for some in batches(keys):
            self._replica.state.authorizer.check_keys_read(caller(context), some)
            yield 2 * len(some)

    async def lease_leases(self, request: bytes, context: Context) -> list[bytes]:
        """Return the leases known to this member. The leader returns those that expire soonest first.

        As in etcd, the caller must be allowed to read the keys of all leases.
        """
        if self._auth.enabled:
            await check_user(self._replica, caller(context))
        return await self._replica.scheduler.run(partial(self._list_leases, context), context.account)

    def _list_leases(self, context: Context) -> Task[list[bytes]]:
        yield OPERATION_COST
        if self._auth.enabled:
            for lease in list(self._replica.state.leases.leases.values()):
                yield from self._check_keys(context, list(lease.keys))
        chunks = [self._replica.status.header()]
        ranking = yield from self._leases.soonest_first()
        while some := ranking.take():
            statuses = [bytes_field(_LEASES_LEASES, int_field(_STATUS_ID, lease_id)) for _, lease_id in some]
            chunks.append(b"".join(statuses))
            yield 2 * len(some)
        return chunks
