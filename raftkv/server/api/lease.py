"""etcdserverpb.Lease: granting, renewing, revoking and inspecting leases."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import bytes_field, field_tag, int_field
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import authenticate, caller, check_user
from raftkv.server.api.messages import decode
from raftkv.store.cooperative import OPERATION_COST, Task, batches
from raftkv.store.lease import MAX_TTL_SECONDS
from raftkv.store.mvcc import validate
from raftkv.transport.grpc import Context, FramedMessages, Incoming
from raftkv.transport.grpc.framing import frame
from raftkv.transport.grpc.requests import Requests

_KEEP_ALIVE_ID: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "ID")
_KEEP_ALIVE_TTL: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "TTL")
_LEASES_LEASES: Final = field_tag(rpc_pb2.LeaseLeasesResponse, "leases")
_STATUS_ID: Final = field_tag(rpc_pb2.LeaseStatus, "ID")

Renewal = tuple[bytes, "asyncio.Future[int]"]
"""A response without its last field, and a future for the TTL that belongs there."""

MAX_RENEWALS_PER_BATCH = 1024
"""Maximum number of renewals on one stream that wait for the leader at the same time.

Further requests are read afterwards.
"""


class LeaseService:
    """LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica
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
        await self._replica.quota.admit(validate.LEASE_BYTES)
        wanted.TTL = max(wanted.TTL, self._leases.min_ttl_seconds)
        wanted.ID = wanted.ID or self._leases.unused_id()
        return await self._replica.consensus.propose("lease_grant", wanted.SerializeToString(), context.caller)

    async def lease_revoke(self, request: bytes, context: Context) -> list[bytes]:
        """Revoke a lease and delete its keys."""
        return await self._replica.consensus.propose("lease_revoke", request, context.caller)

    async def lease_keep_alive(self, requests: Incoming, context: Context) -> AsyncIterator[bytes]:
        """Renew leases. Responses are in the order of the requests; requests that have already arrived are batched.

        After NoLeader, Timeout or Stopped, it is not known whether a lease was renewed.
        """
        renewals: deque[Renewal] = deque()
        failure: StatusError | None = None
        ended = False
        stream = _KeepAliveStream(self._replica, requests, context)
        try:
            while not ended:
                try:
                    renewals.append(await stream.renew(await anext(requests)))
                    if requests.available() and len(renewals) < MAX_RENEWALS_PER_BATCH:
                        continue
                except StopAsyncIteration:
                    ended = True
                except StatusError as error:
                    # Respond to the earlier requests first.
                    failure, ended = error, True
                # Responses keep the order of their requests.
                await stream.wait_for_inline()
                while renewals:
                    start, future = renewals[0]
                    ttl = await future
                    renewals.popleft()
                    yield start + int_field(_KEEP_ALIVE_TTL, ttl)
            if failure is not None:
                raise failure
        finally:
            # Break the reference cycle between the exception and this frame, so that both are freed immediately.
            failure = None
            stream.close()
            for _, future in renewals:
                future.cancel()

    async def lease_time_to_live(self, request: bytes, context: Context) -> list[bytes]:
        """Return the remaining time of a lease and, on request, its keys. The caller must be allowed to read them."""
        body = await self._leases.time_to_live(decode(rpc_pb2.LeaseTimeToLiveRequest, request))
        if self._auth.enabled:
            keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(body).keys
            await self._replica.consensus.linearizable()
            await self._replica.scheduler.run(partial(self._check_keys, context, keys))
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
        return await self._replica.scheduler.run(partial(self._list_leases, context))

    def _list_leases(self, context: Context) -> Task[list[bytes]]:
        yield OPERATION_COST
        if self._auth.enabled:
            for lease in list(self._replica.state.leases.leases.values()):
                yield from self._check_keys(context, list(lease.keys or ()))
        chunks = [self._replica.status.header()]
        ranking = yield from self._leases.soonest_first()
        while some := ranking.take():
            statuses = [bytes_field(_LEASES_LEASES, int_field(_STATUS_ID, lease_id)) for _, lease_id in some]
            chunks.append(b"".join(statuses))
            yield 2 * len(some)
        return chunks


class _KeepAliveStream:
    """Starts the renewals of one call, and answers a lone renewal without waking the call's tasks."""

    __slots__ = ("_context", "_error", "_inline", "_lease_id", "_renewed_at", "_replica", "_requests")

    def __init__(self, replica: ReplicaApi, requests: Incoming, context: Context) -> None:
        self._replica = replica
        self._context = context
        self._requests: Requests | None = None
        """The requests, for as long as `_try_inline` may answer them."""
        self._error: Exception | None = None
        """The error of such a request. The handler raises it, so that interceptors such as the audit log see it."""
        self._lease_id = 0
        self._renewed_at = 0.0
        """Loop time (seconds) of the previous renewal, which was of `_lease_id`."""
        self._inline: asyncio.Future[int] | None = None
        """The renewal that `_try_inline` has started and not answered yet."""
        if isinstance(requests, Requests):
            self._requests = requests
            requests.offer(self._try_inline)

    async def renew(self, request: bytes) -> Renewal:
        """Authorize a renewal and start it."""
        wanted, replica = decode(rpc_pb2.LeaseKeepAliveRequest, request), self._replica
        if replica.state.auth.enabled:
            try:
                replica.state.authorizer.check_renewal(await authenticate(replica, self._context), wanted.ID)
            except errors.EtcdError as error:
                self._context.report_request(wanted, error.code)
                raise
        return self._start(wanted)

    def _start(self, wanted: rpc_pb2.LeaseKeepAliveRequest) -> Renewal:
        self._context.report_request(wanted, Code.OK)
        lease_id, now = wanted.ID, asyncio.get_running_loop().time()
        period_seconds = now - self._renewed_at if lease_id == self._lease_id else 0.0
        self._lease_id, self._renewed_at = lease_id, now
        # The header is encoded before the renewal, at a revision at which the lease existed.
        start = self._replica.status.header() + int_field(_KEEP_ALIVE_ID, lease_id)
        return start, self._replica.leases.renew(lease_id, period_seconds)

    def _try_inline(self, request: bytes) -> bool:
        """Start a renewal whose response is pushed. Return False if it may have to wait for a token or the client."""
        if self._requests is None:
            # The call is ending, so it must not renew any more.
            return True
        push = self._context.push
        if push is None or push.congested or self._inline is not None or self._replica.state.auth.enabled:
            return False
        try:
            start, self._inline = self._start(decode(rpc_pb2.LeaseKeepAliveRequest, request))
        except Exception as error:
            self._fail(error)
        else:
            self._inline.add_done_callback(partial(self._respond, start))
        return True

    def _respond(self, start: bytes, renewal: "asyncio.Future[int]") -> None:
        self._inline = None
        if isinstance(error := renewal.exception(), Exception):
            self._fail(error)
        elif self._context.push is not None and self._requests is not None:
            response = start + int_field(_KEEP_ALIVE_TTL, renewal.result())
            self._context.push(FramedMessages(frame(response, len(response))))

    def _fail(self, error: Exception) -> None:
        if self._requests is not None:
            self._requests.stop()
            self._requests, self._error = None, error

    async def wait_for_inline(self) -> None:
        """Wait until the renewal that `_try_inline` has started is answered, and raise its error if it has one."""
        if self._inline is not None:
            await asyncio.wait([self._inline])
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """Make sure that nothing is pushed after the end of the call, and break the reference cycles."""
        self._requests = self._error = None
