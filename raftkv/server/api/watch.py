"""etcdserverpb.Watch: streams of changes, queued by the watch hub.

Each stream has a task that reads its requests. Its responses are normally sent in the next event loop iteration,
together with those of other streams, or immediately if its queue fills up. If the client's flow-control window or the
socket is full, the task of the call waits for them. A client that does not read its responses only delays itself: its
queue is bounded, and further requests wait until there is space.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import authenticate
from raftkv.server.api.messages import decode
from raftkv.store.watch import SEND_BYTES, WatchStream, watched_interval
from raftkv.transport.grpc import Context, FramedMessages, Incoming
from raftkv.transport.http.frames import FRAME_BYTES
from raftkv.transport.http.limits import IterationBudget

STREAMS_PER_ITERATION = 500
"""Number of streams whose responses are sent per event loop iteration, which takes a few milliseconds."""
BYTES_PER_ITERATION = 32 << 20
"""Bytes sent to all streams per event loop iteration, which takes about 30 ms."""
_GOLDEN_RATIO = 0.618034


class WatchService:
    """The handler of Watch, which also schedules the sending of all watch streams."""

    def __init__(self, replica: ReplicaApi, *, progress_seconds: float) -> None:
        """`progress_seconds` is the interval of progress notifications."""
        self._replica = replica
        self._progress_seconds = progress_seconds
        self._jitter = 0.0
        self._ready: deque[_Stream] = deque()
        self._scheduled: set[_Stream] = set()
        """The streams in `_ready`."""
        self._budget = IterationBudget(BYTES_PER_ITERATION)

    async def watch(self, requests: Incoming, context: Context) -> AsyncIterator[FramedMessages]:
        """Create and cancel watchers as requested, and send their events."""
        stream = _Stream(self._replica, requests, context, self._progress_interval(), self._schedule, self._budget)
        try:
            while (responses := await stream.responses()) is not None:
                yield responses
        finally:
            stream.close()

    def _schedule(self, stream: "_Stream") -> None:
        """Send the responses of a stream in the next event loop iteration, together with those of others."""
        if stream in self._scheduled:
            return
        self._scheduled.add(stream)
        if not self._ready:
            asyncio.get_running_loop().call_soon(self._send)
        self._ready.append(stream)

    def _send(self) -> None:
        for _ in range(min(len(self._ready), STREAMS_PER_ITERATION)):
            if self._budget.left <= 0:
                break
            stream = self._ready[0]
            # The stream stays in the queue during `send`, so that `_schedule` does not start another round.
            if stream.send():
                self._scheduled.remove(self._ready.popleft())
            else:
                self._ready.rotate(-1)
        if self._ready:
            asyncio.get_running_loop().call_soon(self._send)

    def _progress_interval(self) -> float:
        """Return an interval up to 10% longer than configured, so that the notifications of streams spread out."""
        self._jitter = (self._jitter + _GOLDEN_RATIO) % 1
        return self._progress_seconds * (1 + self._jitter / 10)


class _Stream:
    """Connects the requests and responses of one call with a stream of the hub."""

    def __init__(
        self,
        replica: ReplicaApi,
        requests: AsyncIterator[bytes],
        context: Context,
        progress_seconds: float,
        schedule: "Callable[[_Stream], None]",
        budget: IterationBudget,
    ) -> None:
        self._schedule = schedule
        self._budget = budget
        self._loop = asyncio.get_running_loop()
        self._replica = replica
        self._context = context
        self._user = ""
        """The user that created the latest watcher."""
        replica.state.auth.subscribe(self._recheck)
        self._progress_seconds = progress_seconds
        self._sent = 0
        """Number of responses sent."""
        self._wake = asyncio.Event()
        """Set when the task of the call has something to do."""
        self._has_space = asyncio.Event()
        self._watches: WatchStream = (
            replica.hub.open(partial(schedule, self), self._push)
            if context.push
            else replica.hub.open(self._wake.set, deep=True)
        )
        self._timer = self._loop.call_later(progress_seconds, self._notify_progress)
        self._half_closed = False
        """Whether the client's last request has been handled."""
        self._reader: asyncio.Task[None] | None = self._loop.create_task(self._read(requests))
        self._reader.add_done_callback(lambda _: self._wake.set())

    async def responses(self) -> FramedMessages | None:
        """Wait for the next responses and return them, or None when there can be no more.

        The call ends once the client has half-closed it and its last watcher has ended. etcd keeps such a call open,
        but some clients (jetcd) never close it, and would use up `--max-streams`.

        Raises:
            StatusError: the client has sent a malformed request.
        """
        push = self._context.push
        while True:
            if push is None:
                if data := self._watches.take():
                    return self._framed(data)
            elif self._watches.queue.size:
                await push.wait_writable()
                if not self.send():
                    self._schedule(self)
            if self._exhausted and not self._watches.queue.size:
                return None
            await self._wake.wait()
            self._wake.clear()
            if self._reader is not None and self._reader.done():
                # Raise the reader's exception, if any. After a half-close, the watchers continue.
                self._reader.result()

    @property
    def _exhausted(self) -> bool:
        """Whether there is no watcher, and none can be created any more."""
        return self._half_closed and not self._watches.watchers

    def send(self) -> bool:
        """Send queued responses. Return False if this event loop iteration's budget ran out first.

        Responses that must wait for a slow client are left to the task of the call.
        """
        self._push()
        push, unsent = self._context.push, self._watches.queue.size
        if unsent and push is not None and not push.congested:
            return False
        if unsent or self._exhausted:
            self._wake.set()
        return True

    def _push(self) -> None:
        """Send queued responses as far as the client and the budget allow."""
        watches, push = self._watches, self._context.push
        assert push is not None
        while watches.queue.size and not push.congested and self._budget.left > 0:
            # Take about as much as the flow-control window allows. Any excess counts towards the in-flight limit, at
            # which the member refuses writes.
            data = watches.take(min(max(push.available_window(), FRAME_BYTES), SEND_BYTES))
            self._budget.spend(len(data))
            push(self._framed(data))

    def _framed(self, data: bytes) -> FramedMessages:
        self._has_space.set()
        before, self._sent = self._sent, self._watches.queue.responses
        return FramedMessages(data, self._sent - before)

    def close(self) -> None:
        """Cancel the watchers and stop reading requests."""
        self._timer.cancel()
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
                self._has_space.clear()
                await self._has_space.wait()
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                refusal = await self._refusal(request.create_request) if self._replica.state.auth.enabled else None
                if refusal is None:
                    code = self._watches.create(request.create_request)
                else:
                    code = refusal.code
                    self._watches.reject(_go_text(refusal))
                self._record(request, code)
            elif kind == "cancel_request":
                self._record(request, Code.OK)
                self._watches.cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._watches.request_progress()
        self._half_closed = True

    def _record(self, request: rpc_pb2.WatchRequest, code: Code) -> None:
        self._context.report_request(request, code)

    async def _refusal(self, request: rpc_pb2.WatchCreateRequest) -> errors.EtcdError | None:
        """Return why the caller may not watch this range, or None if it may."""
        try:
            try:
                await self._check(request)
            except errors.PermissionDenied:
                # Catch up and check again: the permission may have just been granted through another member. `_recheck`
                # handles revocations.
                await self._replica.consensus.linearizable()
                await self._check(request)
        except errors.EtcdError as error:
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

    def _notify_progress(self) -> None:
        self._timer = self._loop.call_later(self._progress_seconds, self._notify_progress)
        self._watches.periodic_progress()


def _go_text(error: errors.EtcdError) -> str:
    """Return the text of an error in Go's gRPC implementation, which clients compare."""
    return f"rpc error: code = {GO_NAMES[error.code]} desc = {error.message}"
