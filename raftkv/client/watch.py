"""Watch keys across disconnects: no change is missed or repeated, and compacted history is an error.

`ResumePoint` keeps the revision to resume at. It advances only after a complete revision, so a revision interrupted by
a broken connection is requested again, and events that arrive twice are dropped.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from raftkv import errors
from raftkv.client.connections import Connections, Stream
from raftkv.client.errors import ClientError, NotConnected, Refused, typed
from raftkv.client.failover import PAUSE_SECONDS
from raftkv.client.login import LOGIN_RETRIES
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.status import GO_NAMES, Code

_CODES = {name: code for code, name in GO_NAMES.items()}
_RESUMABLE = frozenset({Code.UNAVAILABLE, Code.INTERNAL, Code.CANCELED, Code.UNKNOWN})


class WatchCompacted(Refused, errors.Compacted):
    """The history that a watcher needs was compacted. Read the keys again, and watch from that revision.

    `compact_revision`: the oldest revision that can still be watched. `response`: the server's last response.
    """

    def __init__(self, response: rpc_pb2.WatchResponse) -> None:
        Refused.__init__(self, errors.Compacted.CODE, errors.Compacted.TEXT)
        self.response = response

    @property
    def compact_revision(self) -> int:
        return self.response.compact_revision


class ResumePoint:
    """Where a watcher resumes, and which events of a response are new. Without I/O.

    Invariants:
    1. If `next_revision` is not 0, every event below it has been delivered, and none at or above it.
    """

    def __init__(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self._request = request
        self.next_revision = request.start_revision
        self._fragments: list[kv_pb2.Event] = []
        """Events of a response of which more fragments will follow."""

    def request(self) -> rpc_pb2.WatchRequest:
        """Return the request that creates the watcher on a new stream."""
        self._fragments.clear()
        request = rpc_pb2.WatchCreateRequest()
        request.CopyFrom(self._request)
        request.start_revision, request.fragment = self.next_revision, True
        return rpc_pb2.WatchRequest(create_request=request)

    def take(self, response: rpc_pb2.WatchResponse) -> rpc_pb2.WatchResponse | None:
        """Return what to deliver after this response: new events of whole revisions, or progress; None: nothing yet.

        Raises:
            WatchCompacted, Refused: the server canceled the watcher.
        """
        if response.canceled:
            raise _cancellation(response)
        if response.created:
            self.next_revision = self.next_revision or response.header.revision + 1
            return None
        if response.fragment:
            self._fragments += response.events
            return None
        received = [*self._fragments, *response.events]
        self._fragments.clear()
        events = [event for event in received if event.kv.mod_revision >= self.next_revision]
        last = events[-1].kv.mod_revision if events else response.header.revision
        if (received and not events) or last + 1 < self.next_revision:
            return None
        self.next_revision = last + 1
        if len(events) == len(response.events):
            return response
        return rpc_pb2.WatchResponse(header=response.header, watch_id=response.watch_id, events=events)


def _cancellation(response: rpc_pb2.WatchResponse) -> ClientError:
    if response.compact_revision:
        return WatchCompacted(response)
    reason = response.cancel_reason or errors.WatchCanceled.TEXT
    # etcd puts some errors in the format of grpc-go: "rpc error: code = PermissionDenied desc = ...".
    head, _, reason = reason.rpartition(" desc = ")
    known = (kind.CODE for kind in errors.EtcdError.__subclasses__() if reason == kind.TEXT)
    code = next(known, _CODES.get(head.rpartition("code = ")[2], Code.INVALID_ARGUMENT))
    return typed(Refused, code, reason)


class AsyncWatch(AsyncIterator[rpc_pb2.WatchResponse]):
    """The changes of some keys: whole revisions in order, each exactly once, even if connections break.

    A response without events reports progress: every event up to its header's revision has been delivered. Only one
    task at a time may wait for the next response. If that task is cancelled, no response is lost.
    """

    def __init__(self, connections: Connections, request: rpc_pb2.WatchCreateRequest) -> None:
        self._place = ResumePoint(request)
        self._stream = Stream(connections, "/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse)
        self._login_retries = 0
        self._created_here = False
        """Whether the current stream's server has created the watcher."""
        self._created = False
        """Whether any server has created it."""
        self._exhausted: dict[str, ClientError] = {}
        """Endpoints that have refused the watcher for lack of memory since it was last created, with their errors."""
        self._response: rpc_pb2.WatchResponse | None = None
        """Response to deliver next."""
        self._closed = False

    @property
    def next_revision(self) -> int:
        """The first revision that has not been delivered; 0 until a server is reached, unless a start was given."""
        return self._place.next_revision

    async def __aenter__(self) -> "AsyncWatch":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def ready(self) -> None:
        """Wait until a server has created the watcher, so that every later change is delivered.

        Raises:
            NotConnected: no endpoint could be reached within the dial timeout, and the watcher was never created.
            WatchCompacted, Refused: as when iterating.
        """
        while not self._created and not self._closed:
            await self._step()

    async def __anext__(self) -> rpc_pb2.WatchResponse:
        """Wait for the next response.

        Raises:
            NotConnected: no endpoint could be reached within the dial timeout, and the watcher was never created.
            WatchCompacted: the next revision to deliver was compacted.
            Refused: the watch is not permitted, or no server has room for it (RESOURCE_EXHAUSTED).
        """
        while self._response is None:
            if self._closed:
                raise StopAsyncIteration
            await self._step()
        response, self._response = self._response, None
        return response

    async def request_progress(self) -> None:
        """Ask for a progress report, which arrives after all earlier events. Wait for `ready` first.

        If the connection breaks, the request is lost.
        """
        if self._stream.is_open:
            with contextlib.suppress(ClientError):
                await self._stream.send(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))

    async def close(self) -> None:
        """Cancel the watcher. This also ends a task that waits for a response."""
        self._closed = True
        self._stream.close()

    async def _step(self) -> None:
        """Receive one response, after opening a stream if there is none."""
        opening = not self._stream.is_open
        if opening:
            await self._open()
        try:
            if opening:
                await self._stream.send(self._place.request())
            response = await self._stream.receive()
        except ClientError as error:
            if error.code in _RESUMABLE and not self._closed:
                self._stream.leave()
                await asyncio.sleep(PAUSE_SECONDS)
            elif not self._closed:
                self._recover(error)
            return
        try:
            self._response = self._place.take(response)
        except Refused as error:
            self._recover(error)
            return
        self._login_retries = 0
        if response.created:
            self._created = self._created_here = True
            self._exhausted.clear()

    async def _open(self) -> None:
        while not self._closed:
            try:
                await self._stream.open()
                break
            except NotConnected:
                if not self._created:
                    raise
                await asyncio.sleep(PAUSE_SECONDS)
        if self._closed:
            # The stream may have been opened after `close`.
            self._stream.close()
        self._created_here = False
        if self._stream.target in self._exhausted:
            await self.close()
            raise self._exhausted[self._stream.target]

    def _recover(self, error: ClientError) -> None:
        """Close the stream. Raise the error unless a new token or another server may help."""
        self._stream.close()
        self._login_retries += 1
        if self._login_retries <= LOGIN_RETRIES and self._stream.token_rejected(error):
            return
        if error.code is Code.RESOURCE_EXHAUSTED and not self._created_here:
            self._exhausted[self._stream.target] = error
            self._stream.leave()
            return
        self._closed = True
        raise error
