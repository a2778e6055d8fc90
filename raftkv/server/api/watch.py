"""etcdserverpb.Watch: streams of changes, queued by the watch hub.

Each stream has a task that reads its requests, and `watch_sender` sends its responses. A client that does not read its
responses only delays itself: its queue is bounded, and further requests wait until there is space.
"""

import asyncio
from collections.abc import AsyncIterator

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import authenticate
from raftkv.server.api.messages import decode
from raftkv.server.api.watch_progress import ProgressTimers
from raftkv.server.api.watch_sender import Outlet, WatchSender
from raftkv.store.watch import watched_interval
from raftkv.transport.grpc import Context, FramedMessages, Incoming

MEMORY_WAIT_SECONDS = 1.0
"""Time for which a new watcher waits for memory. It also spaces out the attempts of a client that resumes at once."""


class WatchService:
    """The handler of Watch."""

    def __init__(self, replica: ReplicaApi, *, progress_seconds: float) -> None:
        """`progress_seconds` is the interval of progress notifications."""
        self._replica = replica
        self._progress = ProgressTimers(progress_seconds)
        self._sender = WatchSender()
        self._streams: dict[_Stream, None] = {}
        self._shedding = False
        replica.hub.memory.subscribe(self._shed_soon)

    async def watch(self, requests: Incoming, context: Context) -> AsyncIterator[FramedMessages]:
        """Create and cancel watchers as requested, and send their events."""
        stream = _Stream(self._replica, requests, context, self._sender, self._progress)
        self._streams[stream] = None
        try:
            while (responses := await stream.responses()) is not None:
                yield responses
        finally:
            del self._streams[stream]
            stream.close()

    def _shed_soon(self) -> None:
        if not self._shedding:
            self._shedding = True
            asyncio.get_running_loop().call_soon(self._shed)

    def _shed(self) -> None:
        """End the streams that have read nothing for longest, until the queues fit. Their clients resume them."""
        self._shedding = False
        stalled = [stream for stream in self._streams if stream.outlet.stalled]
        for stream in sorted(stalled, key=lambda stream: stream.outlet.last_write):
            if not self._replica.hub.memory.overdrawn:
                break
            stream.end(Overloaded("events wait for clients that do not read them"))


class _Stream:
    """Connects the requests and responses of one call with a stream of the hub."""

    def __init__(
        self,
        replica: ReplicaApi,
        requests: AsyncIterator[bytes],
        context: Context,
        sender: WatchSender,
        progress: ProgressTimers,
    ) -> None:
        self._sender = sender
        self._replica = replica
        self._context = context
        self._user = ""
        """The user that created the latest watcher."""
        replica.state.auth.subscribe(self._recheck)
        self._progress = progress
        self.outlet = Outlet(replica.hub, sender, context)
        self._watches = self.outlet.watches
        self._reader: asyncio.Task[None] | None = asyncio.get_running_loop().create_task(self._read(requests))
        self._reader.add_done_callback(self._reader_done)

    def _reader_done(self, _: object) -> None:
        self.outlet.call.wake()

    async def responses(self) -> FramedMessages | None:
        """Wait for the next responses and return them, or None when there can be no more.

        The call ends once the client has half-closed it and its last watcher has ended. etcd keeps such a call open,
        but some clients (jetcd) never close it, and would use up `--max-streams`.

        Raises:
            StatusError: the client has sent a malformed request.
        """
        outlet, push = self.outlet, self._context.push
        while True:
            if push is None:
                if (responses := outlet.take()) is not None:
                    return responses
            elif self._watches.queue.size:
                await push.wait_writable()
                if not outlet.send():
                    self._sender.schedule(outlet)
            if self._reader is not None and self._reader.done():
                # Raise the reader's exception, if any. After a half-close, the watchers continue.
                self._reader.result()
            if outlet.finished:
                return None
            if push is None or not (push.congested and self._watches.queue.size):
                await outlet.call.wait()

    def end(self, error: Overloaded) -> None:
        """Drop the queued responses now, and end the call with an error."""
        if self._context.cancel_scope is not None:
            self._context.cancel_scope(error)
            self._watches.close()

    def close(self) -> None:
        """Cancel the watchers and stop reading requests."""
        self._progress.remove(self._watches)
        if self._reader is not None:
            self._reader.cancel()
            # Break the reference cycle with the exception of the task, so that both are freed immediately.
            self._reader = None
        self._replica.state.auth.unsubscribe(self._recheck)
        self._watches.close()

    async def _read(self, requests: AsyncIterator[bytes]) -> None:
        async for data in requests:
            request = decode(rpc_pb2.WatchRequest, data)
            while self._watches.queue.full:
                await self.outlet.space.wait()
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                refusal = await self._refusal(request.create_request)
                if refusal is None and await self._wait_for_memory(request):
                    # Permissions may have changed during the wait, and `_recheck` sees only existing watchers.
                    refusal = await self._refusal(request.create_request)
                if refusal is None:
                    code = self._watches.create(request.create_request)
                    if request.create_request.progress_notify:
                        self._progress.add(self._watches)
                else:
                    code = refusal.code
                    self._watches.reject(_go_text(refusal))
                self._record(request, code)
            elif kind == "cancel_request":
                self._record(request, Code.OK)
                self._watches.cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._watches.request_progress()
        self.outlet.half_close()

    async def _wait_for_memory(self, request: rpc_pb2.WatchRequest) -> bool:
        """Wait briefly if the watchers of other streams leave no memory for a new one. Return whether it waited.

        etcd's clients give up a rejected watcher, but resume a stream that has ended, perhaps on another member. That
        would not help a stream that holds most of the memory itself, so its watcher is left to be rejected.

        Raises:
            Overloaded: there is still no memory.
        """
        hub = self._replica.hub
        if not hub.memory.watchers_full or 2 * self._watches.watcher_bytes >= hub.memory.watcher_bytes:
            return False
        await asyncio.sleep(MEMORY_WAIT_SECONDS)
        if not hub.admit_watcher():
            self._record(request, Code.UNAVAILABLE)
            raise Overloaded("watchers exist: they use all the memory that --max-watch-bytes allows")
        return True

    def _record(self, request: rpc_pb2.WatchRequest, code: Code) -> None:
        self._context.report_request(request, code)

    async def _refusal(self, request: rpc_pb2.WatchCreateRequest) -> errors.EtcdError | None:
        """Return why the caller may not watch this range, or None if it may.

        Raises:
            EtcdError: UNAVAILABLE if the member cannot tell yet. This ends the stream, which clients resume.
        """
        if not self._replica.state.auth.enabled:
            return None
        try:
            try:
                await self._check(request)
            except errors.PermissionDenied:
                # Catch up and check again: the permission may have just been granted through another member. `_recheck`
                # handles revocations.
                await self._replica.consensus.linearizable()
                await self._check(request)
        except errors.EtcdError as error:
            if error.code is Code.UNAVAILABLE:
                raise
            return error
        return None

    async def _check(self, request: rpc_pb2.WatchCreateRequest) -> None:
        caller = await authenticate(self._replica, self._context)
        self._user = caller.user
        self._replica.state.auth.check_read(caller, watched_interval(request))

    def _recheck(self) -> None:
        """Cancel watchers that are no longer allowed, after a change of users or roles."""
        auth = self._replica.state.auth
        if not auth.enabled:
            return
        for watcher in list(self._watches.watchers.values()):
            try:
                auth.recheck_read(self._user, watcher.span)
            except errors.EtcdError as error:
                self._watches.cancel(watcher.id, _go_text(error))


def _go_text(error: errors.EtcdError) -> str:
    """Return the text of an error in Go's gRPC implementation, which clients compare."""
    return f"rpc error: code = {GO_NAMES[error.code]} desc = {error.message}"
