"""The client for asyncio. scripts/sync_client.py generates the synchronous client from it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TypeVar

import grpc.aio
from google.protobuf.message import Message

from raftkv import errors
from raftkv.client import lease as leases
from raftkv.client import requests as req
from raftkv.client import stm
from raftkv.client.connections import Connections, read_error
from raftkv.client.election import AsyncElection
from raftkv.client.lease import AsyncLease
from raftkv.client.lock import AsyncLock
from raftkv.client.login import metadata
from raftkv.client.requests import A, Key
from raftkv.client.stm import AsyncTransaction
from raftkv.client.watch import AsyncWatch
from raftkv.pb import kv_pb2, rpc_pb2

T = TypeVar("T")


class AsyncClient(Connections):
    """A client of a cluster, which it reaches through any of its endpoints, over one connection each.

    Methods raise the errors of `raftkv.client.errors`. A request that only reads or was never sent may go to another
    endpoint. A write that was sent is not sent again. `raftkv.client.failover` describes these rules.

    It belongs to the event loop that runs when it is first used.
    """

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def get(self, key: Key, *, revision: int = 0, serializable: bool = False) -> kv_pb2.KeyValue | None:
        """Return one key, or None if it does not exist; at an old `revision` if one is given."""
        kvs = (await self.range(key, revision=revision, serializable=serializable)).kvs
        return kvs[0] if kvs else None

    async def range(
        self,
        key: Key,
        range_end: Key | None = None,
        *,
        prefix: bool = False,
        limit: int = 0,
        revision: int = 0,
        serializable: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
    ) -> rpc_pb2.RangeResponse:
        """Read one key, [key, range_end), or all keys with a prefix. The read is linearizable unless `serializable`."""
        first, end = req.key_range(key, range_end, prefix=prefix)
        request = rpc_pb2.RangeRequest(
            key=first,
            range_end=end,
            limit=limit,
            revision=revision,
            serializable=serializable,
            keys_only=keys_only,
            count_only=count_only,
        )
        return await self.call(req.range_rpc(request), request)

    async def pages(
        self, request: rpc_pb2.RangeRequest, *, page_bytes: int = 1 << 20
    ) -> AsyncIterator[rpc_pb2.RangeResponse]:
        """Read a range in key order in pages of about `page_bytes`, all at the revision of the first page.

        The timeout applies to each page. `count` and `more` refer to the rest of the range, beginning with that page.

        Raises:
            ValueError: the request has a sort order other than by ascending key.
        """
        pages = req.Pages(request, page_bytes=page_bytes)
        while True:
            response = await self.call(req.range_rpc(pages.request), pages.request)
            yield response
            if not pages.take(response):
                return

    async def range_stream(self, request: rpc_pb2.RangeRequest) -> AsyncIterator[rpc_pb2.RangeResponse]:
        """Read a range with RangeStream, which requires etcd 3.7 or later, and yield it in chunks at the same revision.

        Only the last chunk has the header, `count` and `more`.

        Raises:
            NotConnected: no endpoint could be reached.
            Unavailable: no response arrived, or the stream broke.
            Refused: the server refused the request.
        """
        timeout = self.timeout
        async for chunk in self._stream(req.RANGE_STREAM, request, rpc_pb2.RangeStreamResponse, timeout):
            yield chunk.range_response

    async def put(self, key: Key, value: Key, *, lease: int = 0, prev_kv: bool = False) -> rpc_pb2.PutResponse:
        """Write a key."""
        request = rpc_pb2.PutRequest(key=req.as_bytes(key), value=req.as_bytes(value), lease=lease, prev_kv=prev_kv)
        return await self.call(req.PUT, request)

    async def delete(
        self, key: Key, range_end: Key | None = None, *, prefix: bool = False, prev_kv: bool = False
    ) -> rpc_pb2.DeleteRangeResponse:
        """Delete one key, [key, range_end), or all keys with a prefix."""
        first, end = req.key_range(key, range_end, prefix=prefix)
        return await self.call(req.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=first, range_end=end, prev_kv=prev_kv))

    async def txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        """Run a transaction."""
        return await self.call(req.txn_rpc(request), request)

    async def compact(self, revision: int, *, physical: bool = False) -> rpc_pb2.CompactionResponse:
        """Compact the history up to `revision`. With `physical`, wait until the member has removed it from its disk."""
        return await self.call(req.COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=physical))

    def watch(
        self,
        key: Key,
        range_end: Key | None = None,
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress_notify: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> AsyncWatch:
        """Watch one key, [key, range_end), or all keys with a prefix, from `start_revision` on; 0: from now on.

        After a disconnect it resumes at any endpoint without missing or repeating a change. The timeout does not apply.

        Raises:
            ValueError: the revision is negative, or both `range_end` and `prefix` are given.
        """
        if start_revision < 0:
            raise ValueError(f"start_revision must be 0 or a revision, not {start_revision}")
        first, end = req.key_range(key, range_end, prefix=prefix)
        kind = rpc_pb2.WatchCreateRequest
        request = kind(
            key=first,
            range_end=end,
            start_revision=start_revision,
            prev_kv=prev_kv,
            progress_notify=progress_notify,
            filters=[excluded for excluded, included in ((kind.NOPUT, puts), (kind.NODELETE, deletes)) if not included],
        )
        return AsyncWatch(self, request)

    def lease(self, ttl: int, *, on_lost: Callable[[AsyncLease], None] | None = None) -> AsyncLease:
        """Return a lease of `ttl` seconds for `async with`: kept alive inside the context, and revoked at its end.

        on_lost: called when the lease is lost; in the event loop, so it must not block.
        """
        return AsyncLease(self, ttl, on_lost)

    async def lease_grant(self, ttl: int, lease_id: int = 0) -> rpc_pb2.LeaseGrantResponse:
        """Grant a lease of `ttl` seconds. The server may grant a longer TTL, and chooses the ID unless one is given."""
        return await self.call(req.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=ttl, ID=lease_id))

    async def lease_revoke(self, lease_id: int) -> rpc_pb2.LeaseRevokeResponse:
        """Revoke a lease and delete its keys."""
        return await self.call(req.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id))

    async def lease_keep_alive_once(self, lease_id: int) -> rpc_pb2.LeaseKeepAliveResponse:
        """Renew a lease once.

        Raises:
            NotConnected: no endpoint could be reached.
            Unavailable: no response arrived, or the stream broke.
            Refused: the server refused the request.
            LeaseNotFound: the lease does not exist (also an instance of Refused).
        """
        return await leases.keep_alive_once(self, lease_id)

    def lease_keep_alive(self, lease_id: int) -> AsyncIterator[rpc_pb2.LeaseKeepAliveResponse]:
        """Renew a lease whenever a third of its TTL has passed, and yield each response, until the lease is lost.

        Raises:
            NotConnected, Unavailable, Refused: only for the first renewal.
        """
        return leases.keep_alive(self, lease_id)

    async def lease_time_to_live(self, lease_id: int, *, keys: bool = False) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Return the remaining seconds of a lease (-1: it does not exist), and its keys if requested."""
        return await self.call(req.LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys))

    async def leases(self) -> rpc_pb2.LeaseLeasesResponse:
        """List all leases known to the member that responds."""
        return await self.call(req.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest())

    def lock(
        self,
        name: Key,
        *,
        ttl: int = 10,
        timeout: float | None = None,
        on_lost: Callable[[AsyncLock], None] | None = None,
    ) -> AsyncLock:
        """Return a lock for `async with`, based on a lease of `ttl` seconds that is kept alive inside the context.

        timeout: seconds to wait for the lock; 0: do not wait, None: no limit.
        on_lost: called when the lease is lost; in the event loop, so it must not block.
        """
        return AsyncLock(self, name, ttl, on_lost, timeout)

    def election(
        self, name: Key, *, ttl: int = 60, on_lost: Callable[[AsyncElection], None] | None = None
    ) -> AsyncElection:
        """Return an election to campaign in, with a lease of `ttl` seconds, or to observe.

        on_lost: called when a candidate or leader loses its lease; in the event loop, so it must not block.
        """
        return AsyncElection(self, name, ttl, on_lost)

    async def stm(self, body: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """Run a function as a serializable transaction, and return its result.

        The function reads and writes through its argument. It runs again if a key that it read has changed, so it
        should have no other side effects.

        Raises:
            OutcomeUnknown: the transaction may have committed; it is not run again.
        """
        return await stm.run(self, body)

    async def member_list(self, *, linearizable: bool = False) -> rpc_pb2.MemberListResponse:
        """List the members, as known to the member that responds or, if `linearizable`, to the cluster."""
        rpc = req.LINEARIZABLE_MEMBER_LIST if linearizable else req.MEMBER_LIST
        return await self.call(rpc, rpc_pb2.MemberListRequest(linearizable=linearizable))

    async def member_add(self, peer_urls: Iterable[str], *, learner: bool = False) -> rpc_pb2.MemberAddResponse:
        """Add a member with these peer URLs, as a voter or as a learner."""
        return await self.call(req.MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=learner))

    async def member_remove(self, member: int) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member permanently."""
        return await self.call(req.MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=member))

    async def member_update(self, member: int, peer_urls: Iterable[str]) -> rpc_pb2.MemberUpdateResponse:
        """Change the peer URLs of a member."""
        return await self.call(req.MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=peer_urls))

    async def member_promote(self, member: int) -> rpc_pb2.MemberPromoteResponse:
        """Make a learner a voter. The cluster refuses until the learner has caught up."""
        return await self.call(req.MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=member))

    async def status(self, endpoint: str | None = None) -> rpc_pb2.StatusResponse:
        """Return the status of the member at an endpoint, or of any member."""
        return await self.call(req.STATUS, rpc_pb2.StatusRequest(), endpoint=endpoint)

    async def snapshot(self) -> AsyncIterator[rpc_pb2.SnapshotResponse]:
        """Yield the store of a member in pieces. The last one is the SHA-256 of the others.

        If the pieces have a header, the member had no quorum, and acknowledged writes may be missing. The timeout does
        not apply.

        Raises:
            NotConnected: no endpoint could be reached.
            Unavailable: no response arrived, or the stream broke.
            Refused: the server refused the request.
        """
        async for piece in self._stream(req.SNAPSHOT, rpc_pb2.SnapshotRequest(), rpc_pb2.SnapshotResponse):
            yield piece

    async def _stream(
        self, path: str, request: Message, response: type[A], timeout: float | None = None
    ) -> AsyncIterator[A]:
        """Call an RPC whose response is a stream. It is not repeated, because parts of it may have been used."""
        _, channel = await self._connect()
        token = await self._login.token()
        method = channel.unary_stream(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        try:
            async for piece in method(request, timeout=timeout, metadata=metadata(token)):
                yield piece
        except grpc.aio.AioRpcError as error:
            raise read_error(error) from error

    async def health(self, endpoint: str | None = None) -> float:
        """Return the seconds that a linearizable read takes. A read without permission counts as healthy."""
        started = time.monotonic()
        with contextlib.suppress(errors.PermissionDenied):
            await self.call(req.RANGE, rpc_pb2.RangeRequest(key=b"health"), endpoint=endpoint)
        return time.monotonic() - started
