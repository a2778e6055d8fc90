"""The stream that carries all watches of a client.

The stream is always read, so a slow reader cannot stall the others. Each watcher has a buffer. When that is full, the
watcher is cancelled on the server, and created again at its next revision once the buffer is empty.

The client asks for progress every few seconds. That advances the revision at which idle watchers resume, so a reconnect
after a compaction does not end them. It also shows whether the member is frozen, and keeps proxies from timing out.
"""

import itertools
import re
import time
from collections import deque
from dataclasses import dataclass, field

from raftkv.client import rpcs
from raftkv.client.aio.connections import AsyncConnections
from raftkv.client.aio.runtime import Signal
from raftkv.client.aio.shared_stream import AsyncSharedStream
from raftkv.client.aio.transport import Stream
from raftkv.client.errors import ClientError, Refused, Unavailable, is_transient
from raftkv.client.resume import ResumePoint
from raftkv.pb.rpc_pb2 import (
    StatusRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from raftkv.status import Code

MAX_BUFFER_BYTES = 4 << 20
"""Bytes of unread responses at which a watcher is paused."""
RESPONSE_OVERHEAD_BYTES = 512
"""Memory of a response besides its content, roughly."""
HEARTBEAT_SECONDS = 2.0
"""Time between requests for progress."""
FIRST_ID = 1 << 32
"""First watch ID that the client chooses. Servers count from 0."""
ALL_WATCHERS = -1
"""Watch ID of the response to a request for progress."""


class Watcher:
    """What the stream and one watch share. The stream appends to the buffer, and the watch takes from it."""

    def __init__(self, request: WatchCreateRequest) -> None:
        self.place = ResumePoint(request)
        self.changed = Signal()
        self.created = False
        """Whether any server has created the watcher."""
        self.paused = False
        self.error: ClientError | None = None
        """What ended the watcher after the responses in the buffer."""
        self.buffer: deque[tuple[WatchResponse, int]] = deque()
        """Each response, and the bytes that had been received before it."""
        self._received_bytes = 0

    def append(self, response: WatchResponse) -> None:
        """Buffer a response, and set `paused` if it fills the buffer."""
        before = self._received_bytes
        self._received_bytes += response.ByteSize() + RESPONSE_OVERHEAD_BYTES
        try:
            unread = before - self.buffer[0][1]
        except IndexError:
            unread = 0
        # The reader looks at `paused` when the buffer is empty, so it must be set before the last response is added.
        self.paused = unread > MAX_BUFFER_BYTES
        self.buffer.append((response, before))
        self.changed.notify()

    def confirm(self) -> None:
        """Record that a server has created the watcher."""
        self.created = True
        self.changed.notify()

    def resume(self) -> None:
        """Record that the buffer has room again."""
        self.paused = False

    def fail(self, error: ClientError) -> None:
        """End the watcher."""
        self.error = error
        self.changed.notify()


@dataclass(slots=True)
class _Registration:
    """A watcher on the current stream."""

    watcher: Watcher
    id: int
    progress_requests: int
    """Number of requests for progress that were sent before it."""
    revision: int = 0
    """Revision of the store when the server created it."""


@dataclass(slots=True)
class _StreamState:
    """What is known about the current stream."""

    unconfirmed: deque[_Registration] = field(default_factory=deque)
    active: dict[int, _Registration] = field(default_factory=dict)
    keeps_ids: bool = False
    """Whether the server is known to use the watch IDs that the client chooses."""
    trusts_progress: bool | None = None
    """Whether its reports of progress are reliable; None: not known yet."""
    progress_requests: int = 0
    progress_responses: int = 0
    heartbeat_at: float = field(default_factory=lambda: time.monotonic() + HEARTBEAT_SECONDS)
    silent: bool = False
    """Whether nothing has arrived since the last heartbeat."""


class AsyncWatchStream(AsyncSharedStream[WatchRequest, WatchResponse]):
    """Creates watchers on the stream, and distributes the responses. Any task may call the public methods."""

    def __init__(self, connections: AsyncConnections) -> None:
        super().__init__(connections, rpcs.WATCH, "raftkv-watches")
        self._watchers: dict[Watcher, _Registration | None] = {}
        self._unsent: deque[Watcher] = deque()
        self._current = _StreamState()
        self._wanting_progress: set[Watcher] = set()
        self._exhausted: set[str] = set()
        """Endpoints that have refused a watcher for lack of memory since all were last created."""
        self._ids = itertools.count(FIRST_ID)
        self._isolating = False
        """Whether a request has ended the stream, and it is not known yet which one."""
        self._probe_seconds = HEARTBEAT_SECONDS

    def add(self, watcher: Watcher) -> None:
        """Create a watcher, and keep it alive across streams."""
        self.post(lambda: self._add(watcher))
        self._start()

    def remove(self, watcher: Watcher) -> None:
        """Cancel a watcher. A finalizer may call this."""
        self.post(lambda: self._remove(watcher))

    def resume(self, watcher: Watcher) -> None:
        """Create a paused watcher again."""
        self.post(lambda: self._resume(watcher))

    def request_progress(self, watcher: Watcher) -> None:
        """Ask for progress, and deliver the next report to this watcher."""
        self.post(lambda: self._want_progress(watcher))

    def _add(self, watcher: Watcher) -> None:
        self._watchers[watcher] = None
        self._unsent.append(watcher)

    def _remove(self, watcher: Watcher) -> None:
        if watcher in self._watchers:
            self._cancel(self._watchers.pop(watcher))
            self._wanting_progress.discard(watcher)

    def _resume(self, watcher: Watcher) -> None:
        if watcher.paused and watcher in self._watchers:
            watcher.resume()
            self._unsent.append(watcher)

    def _want_progress(self, watcher: Watcher) -> None:
        if watcher in self._watchers:
            self._wanting_progress.add(watcher)
            self._ask_for_progress()

    def _cancel(self, registration: _Registration | None) -> None:
        """Cancel a watcher on the server. One that is not confirmed yet is cancelled when its confirmation arrives."""
        if self._stream is not None and registration and self._current.active.get(registration.id) is registration:
            del self._current.active[registration.id]
            self._stream.send(WatchRequest(cancel_request=WatchCancelRequest(watch_id=registration.id)))

    def _ask_for_progress(self) -> None:
        if self._stream is not None:
            self._current.progress_requests += 1
            self._stream.send(WatchRequest(progress_request=WatchProgressRequest()))

    def _in_use(self) -> bool:
        return bool(self._watchers)

    def _may_send(self) -> bool:
        # A refusal has no watch ID, so confirmations are matched by their order. A proxy that chooses the IDs itself
        # may change that order, and therefore gets one request at a time.
        return bool(self._unsent) and (
            not self._current.unconfirmed or (self._current.keeps_ids and not self._isolating)
        )

    def _due(self) -> float:
        return 0.0 if self._may_send() or self._stream is None else self._current.heartbeat_at

    async def _work(self, stream: Stream[WatchRequest, WatchResponse]) -> None:
        while self._may_send():
            if (watcher := self._unsent.popleft()) in self._watchers:
                registration = _Registration(watcher, next(self._ids), self._current.progress_requests)
                self._watchers[watcher] = registration
                self._current.unconfirmed.append(registration)
                stream.send(watcher.place.request(registration.id))
        if time.monotonic() >= self._current.heartbeat_at:
            await self._heartbeat()
            self._current.heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS

    async def _heartbeat(self) -> None:
        """Leave a member that has stopped responding. Otherwise ask it for progress."""
        silent, self._current.silent = self._current.silent, True
        # etcd does not answer a request for progress while a watcher lags, so silence alone proves nothing.
        if silent and len(self.connections.rotation.targets) > 1:
            cause = await self.connections.probe(self._target, self._probe_seconds)
            if cause and not self._inbox:
                # On a slow link, a large event may be in the way. It must get through eventually.
                self._probe_seconds *= 2
                self._failed(Unavailable(Code.UNAVAILABLE, f"{self._target}: {cause}"))
                return
        if self._current.trusts_progress is None:
            self._current.trusts_progress = await self._has_reliable_progress()
        if self._current.trusts_progress:
            self._ask_for_progress()

    async def _has_reliable_progress(self) -> bool | None:
        """Return whether the member's reports never overtake its events, as they did in older versions of etcd."""
        try:
            status = await self.connections.call(rpcs.STATUS, StatusRequest(), HEARTBEAT_SECONDS, self._target)
        except ClientError as error:
            # Only newer versions require a permission for this call.
            return None if is_transient(error) else error.code is Code.PERMISSION_DENIED
        version = tuple(map(int, re.findall(r"\d+", status.version)[:3]))
        return version >= (3, 5, 13) or (3, 4, 31) <= version < (3, 5)

    def _received(self, response: WatchResponse) -> None:
        self._current.silent = False
        if response.created and self._current.unconfirmed:
            self._confirmed(response)
        elif response.watch_id == ALL_WATCHERS:
            self._progressed(response)
        elif (registration := self._current.active.get(response.watch_id)) is not None:
            self._probe_seconds = HEARTBEAT_SECONDS
            self._take(registration, response)

    def _confirmed(self, response: WatchResponse) -> None:
        registration = self._current.unconfirmed.popleft()
        if not response.canceled:
            if not self._unsent and not self._current.unconfirmed:
                self._succeeded()
                self._exhausted.clear()
            self._current.keeps_ids = response.watch_id == registration.id
            registration.id, registration.revision = response.watch_id, response.header.revision
            self._current.active[registration.id] = registration
        if registration.watcher not in self._watchers:
            self._cancel(registration)
            return
        self._take(registration, response)
        if not response.canceled:
            registration.watcher.confirm()

    def _progressed(self, response: WatchResponse) -> None:
        self._current.progress_responses += 1
        self._probe_seconds = HEARTBEAT_SECONDS
        for registration in list(self._current.active.values()):
            watcher = registration.watcher
            # etcd may confirm a watcher before it sends an older report, which says nothing about that watcher.
            may_be_older = self._current.progress_responses <= registration.progress_requests
            if may_be_older and watcher.place.next_revision <= response.header.revision <= registration.revision:
                continue
            if watcher in self._wanting_progress:
                if self._take(registration, response):
                    self._wanting_progress.discard(watcher)
            elif self._current.trusts_progress:
                watcher.place.take(response)

    def _take(self, registration: _Registration, response: WatchResponse) -> bool:
        """Pass a response to its watcher. Return whether anything was delivered."""
        watcher = registration.watcher
        try:
            delivery = watcher.place.take(response)
        except Refused as error:
            self._canceled(watcher, error)
            return False
        if delivery is not None:
            watcher.append(delivery)
            if watcher.paused:
                self._cancel(registration)
        return delivery is not None

    def _canceled(self, watcher: Watcher, error: Refused) -> None:
        """End a watcher that the server has cancelled, unless a new token or another member may help."""
        if self._new_token_may_help(error):
            self._close()
            return
        untried = len(self.connections.rotation.targets) > 1 and self._target not in self._exhausted
        if error.code is Code.RESOURCE_EXHAUSTED and untried:
            self._exhausted.add(self._target)
            self._failed(Unavailable(error.code, error.message))
        else:
            self._fail(watcher, error)

    def _fail(self, watcher: Watcher, error: ClientError) -> None:
        self._remove(watcher)
        watcher.fail(error)

    def _refused(self, error: ClientError) -> None:
        # One request, such as one with an oversized key, can end the stream. It must not end the other watchers.
        self._isolating = len(self._current.unconfirmed) > 1
        if not self._isolating:
            for watcher in (
                [self._current.unconfirmed[0].watcher] if self._current.unconfirmed else list(self._watchers)
            ):
                self._fail(watcher, error)

    def _reset(self) -> None:
        self._current = _StreamState()
        self._unsent = deque(watcher for watcher in self._watchers if not watcher.paused)

    def _ended(self) -> None:
        for watcher in self._watchers:
            watcher.changed.notify()
