"""etcdserverpb.Watch: streams of changes, queued by the watch hub.

Each stream has a task that reads its requests, and `watch_sender` sends its responses. A client that does not read its
responses only delays itself: its queue is bounded, and further requests wait until there is space.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.policy import MAX_ABANDONED_STREAMS
from raftkv.pb import rpc_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.messages import decode
from raftkv.server.api.watch_access import WatchAccess
from raftkv.server.api.watch_progress import ProgressTimers
from raftkv.server.api.watch_sender import Outlet
from raftkv.server.interceptors.access import authenticate
from raftkv.server.interceptors.drain import is_own_client, resumes_streams
from raftkv.store.watch import watched_interval
from raftkv.store.watch.stream import WatchStream, cancel_reason
from raftkv.transport.grpc import Context, Requests, without_messages

_TOO_MANY_WATCHERS = "watchers exist for this member's memory limit"


class WatchService:
    """The handler of Watch."""

    def __init__(self, replica: ReplicaApi, *, progress_seconds: float) -> None:
        """`progress_seconds` is the interval of progress notifications."""
        self._replica = replica
        self._progress = ProgressTimers(progress_seconds)
        self._access = WatchAccess(replica.state.auth, replica.hub)
        self._abandoned: Counter[Account] = Counter()
        """Number of streams in `_keep_open`, for each connection that has any."""
        self.streams: dict[WatchStream, Context] = {}
        """The open streams, with their calls."""

    def watch(self, requests: Requests, context: Context) -> AsyncIterator[bytes]:
        """Create and cancel watchers as requested, and send their events."""
        return without_messages(partial(self._serve, requests, context))

    async def _serve(self, requests: Requests, context: Context) -> None:
        stream = _Stream(self._replica, requests, context, self._progress, self._access)
        self._replica.memory.holders[stream.outlet] = context.peer, stream.evict
        self.streams[stream.outlet.watches] = context
        try:
            await stream.serve()
            if stream.uncanceled:
                await self._keep_open(stream.account)
        finally:
            self._replica.memory.holders.pop(stream.outlet, None)
            del self.streams[stream.outlet.watches]
            stream.close()

    async def _keep_open(self, account: Account) -> None:
        """Wait until the client ends a half-closed call on which the member has refused or canceled a watcher.

        jetcd half-closes such a call, for example after its token has expired, and retries on a new one. If the first
        call ends without an error, it reports the watcher as completed, which sends Apache Camel into an endless loop.

        Raises:
            Overloaded: the connection has `MAX_ABANDONED_STREAMS` such calls already.
        """
        if self._abandoned[account] >= MAX_ABANDONED_STREAMS:
            raise Overloaded("half-closed watch streams without a watcher are open on this connection")
        self._abandoned[account] += 1
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self._abandoned[account] -= 1
            if not self._abandoned[account]:
                del self._abandoned[account]


class _Stream:
    """Connects the requests and responses of one call with a stream of the hub."""

    def __init__(
        self,
        replica: ReplicaApi,
        requests: AsyncIterator[bytes],
        context: Context,
        progress: ProgressTimers,
        access: WatchAccess,
    ) -> None:
        self._replica = replica
        self._context = context
        self._user = ""
        """The user that created the latest watcher."""
        self._access = access
        self._progress = progress
        self.outlet = Outlet(replica.hub, replica.scheduler.groups, context.responses)
        self._watches = self.outlet.watches
        self.account = context.account
        self._watches.on_watcher_bytes = self.account.count_watchers
        self.uncanceled = 0
        """Number of watchers that the client has requested, and has not canceled itself."""
        self._waited_in_vain = False
        """Whether a wait for memory has failed. Further waits would hold up the cancellations behind them."""
        self._reader: asyncio.Task[None] | None = asyncio.get_running_loop().create_task(self._read(requests))
        self._reader.add_done_callback(self._reader_done)

    def _reader_done(self, _: object) -> None:
        self.outlet.call.wake()

    async def serve(self) -> None:
        """Send the responses that have to wait for the client, until there can be no more.

        There can be no more once the client has half-closed the call and its last watcher has ended. etcd keeps such a
        call open, but jetcd before 0.8.6 leaves one behind for each watcher that it closes.

        Raises:
            StatusError: the client has sent a malformed request.
        """
        outlet, responses = self.outlet, self._context.responses
        while True:
            outlet.send()
            if was_congested := responses.congested:
                await responses.drain()
            if self._reader is not None and self._reader.done():
                # Raise the reader's exception, if any. After a half-close, the watchers continue.
                self._reader.result()
            if outlet.finished:
                return
            if not was_congested:
                await outlet.call.wait()

    def evict(self) -> None:
        """End the call. Its task then drops the watchers and the queued responses."""
        if self._context.cancel_scope is not None:
            unread = "events wait for clients that do not read them"
            self._context.cancel_scope(Overloaded(unread if self.outlet.buffered() else _TOO_MANY_WATCHERS))

    def close(self) -> None:
        """Cancel the watchers and stop reading requests."""
        self._progress.remove(self._watches)
        if self._reader is not None:
            self._reader.cancel()
            # Break the reference cycle with the exception of the task, so that both are freed immediately.
            self._reader = None
        self._watches.close()

    async def _read(self, requests: AsyncIterator[bytes]) -> None:
        async for data in requests:
            request = decode(rpc_pb2.WatchRequest, data)
            while self._watches.queue.full:
                await self.outlet.space.wait()
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                self.uncanceled += 1
                refusal = await self._refusal(request.create_request)
                if refusal is None and await self._wait_for_memory(request):
                    # Permissions may have changed during the wait, and `WatchAccess` sees only existing watchers.
                    refusal = await self._refusal(request.create_request)
                if refusal is None:
                    permit = self._access.permit(self._user, watched_interval(request.create_request))
                    code = self._watches.create(
                        request.create_request, connection_bytes=self.account.watcher_bytes, permit=permit
                    )
                    if request.create_request.progress_notify:
                        self._progress.add(self._watches)
                else:
                    code = refusal.code
                    self._watches.reject(cancel_reason(code, refusal.message))
                self._context.report_request(request, code)
            elif kind == "cancel_request":
                self._context.report_request(request, Code.OK)
                if request.cancel_request.watch_id in self._watches.watchers:
                    self.uncanceled -= 1
                self._watches.cancel(request.cancel_request.watch_id)
            else:
                self._context.report_request(None, Code.OK)
                if kind == "progress_request":
                    # raftkv's client asks every second as a heartbeat, and would pass each notification to its user.
                    self._watches.request_progress(eager=not is_own_client(self._context))
        self.outlet.half_close()

    async def _wait_for_memory(self, request: rpc_pb2.WatchRequest) -> bool:
        """Wait if others leave no memory for a new watcher. Return whether it waited.

        etcd's clients give up a rejected watcher, but resume a stream that has ended, perhaps on another member. That
        would not help a connection that holds most of the memory itself, and a client that does not resume would lose
        all watchers of the stream. In these cases, the new watcher is left to be rejected.

        Raises:
            Overloaded: there is still no memory, and the stream should end.
        """
        hub, memory = self._replica.hub, self._replica.memory
        if not hub.memory.watchers_full:
            self._waited_in_vain = False
            return False
        if self._waited_in_vain or hub.memory.crowds_out(self.account.watcher_bytes):
            return False
        with contextlib.suppress(Overloaded):
            await self.account.wait_until(memory.has_room, 1, _TOO_MANY_WATCHERS)
        may_end = not self._watches.watchers or resumes_streams(self._context)
        if may_end and not hub.admit_watcher():
            self._context.report_request(request, Code.UNAVAILABLE)
            raise memory.refusal(_TOO_MANY_WATCHERS)
        self._waited_in_vain = hub.memory.watchers_full
        return True

    async def _refusal(self, request: rpc_pb2.WatchCreateRequest) -> errors.EtcdError | None:
        """Return why the caller may not watch this range, or None if it may.

        Raises:
            EtcdError: UNAVAILABLE if the member cannot tell yet. This ends the stream, which clients resume.
        """
        if not self._replica.state.auth.enabled:
            return errors.AuthenticationOff() if self._context.needs_auth else None
        try:
            try:
                await self._check(request)
            except errors.PermissionDenied:
                # Catch up and check again: the permission may have just been granted through another member.
                # `WatchAccess` handles revocations.
                await self._replica.consensus.linearizable()
                await self._check(request)
        except errors.EtcdError as error:
            if error.code is Code.UNAVAILABLE:
                raise
            self._replica.authenticator.record_refused_token(self._context.peer, error)
            return error
        return None

    async def _check(self, request: rpc_pb2.WatchCreateRequest) -> None:
        caller = await authenticate(self._replica, self._context)
        self._user = caller.user
        self._replica.state.auth.check_read(caller, watched_interval(request))
