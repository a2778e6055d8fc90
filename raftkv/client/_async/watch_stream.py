"""The stream that carries all watches of a client.

The stream is always read, so a slow reader cannot stall the others. Each watcher has a buffer. When that is full, the
watcher is cancelled on the server, and created again at its next revision once the buffer is empty.

The client asks for progress every second. That advances the revision at which idle watchers resume, so a reconnect
after a compaction does not end them. It also shows whether the member is frozen, and keeps proxies from timing out.
"""

import copy
import itertools
import math
import re
import time
from collections import deque
from dataclasses import dataclass, field

from raftkv.client import rpcs
from raftkv.client._async.connections import AsyncConnections
from raftkv.client._async.runtime import Signal
from raftkv.client._async.shared_stream import BROKEN, AsyncSharedStream
from raftkv.client._async.transport import BidiStream
from raftkv.client._core import causes
from raftkv.client._core.resume import ResumePoint
from raftkv.client.errors import ClientError, Refused, Unavailable, is_transient, rejects_token
from raftkv.pb.rpc_pb2 import (
    StatusRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from raftkv.protocol.status import Code

MAX_BUFFER_BYTES = 4 << 20
"""Bytes of unread responses at which a watcher is paused."""
RESPONSE_OVERHEAD_BYTES = 512
"""Memory of a response besides its content, roughly."""
HEARTBEAT_SECONDS = 1.0
"""Time between requests for progress."""
PROBE_SECONDS = 2.0
"""Time after which a member that has not answered a probe counts as frozen."""
FIRST_ID = 1 << 32
"""First watch ID that the client chooses. Servers count from 0."""
ID_REFUSAL = "unsupported options in watch request"
"""End of the reason with which kine refuses a watch ID that the client has chosen."""
ALL_WATCHERS = -1
"""Watch ID of the response to a request for progress."""


class Subscription:
    """The buffer and state of one watch. The stream appends to the buffer, and the watch takes from it."""

    def __init__(self, request: WatchCreateRequest) -> None:
        self.place = ResumePoint(request)
        self.changed = Signal()
        self.creations = 0
        """Number of times that a server has created the watcher."""
        self.paused = False
        self.error: ClientError | None = None
        """The error that ended the watcher. The reader raises it once the buffer is empty."""
        self.buffer: deque[tuple[WatchResponse, int]] = deque()
        """Each response, and the bytes that had been received before it."""
        self._received_bytes = 0

    @property
    def created(self) -> bool:
        """Whether any server has created the watcher."""
        return self.creations > 0

    def append(self, response: WatchResponse) -> None:
        """Buffer a response, and set `paused` if it fills the buffer."""
        before = self._received_bytes
        self._received_bytes += response.ByteSize() + RESPONSE_OVERHEAD_BYTES
        try:
            _, read_bytes = self.buffer[0]
            unread = before - read_bytes
        except IndexError:
            unread = 0
        # The reader looks at `paused` when the buffer is empty, so it must be set before the last response is added.
        self.paused = unread > MAX_BUFFER_BYTES
        self.buffer.append((response, before))
        self.changed.notify()

    def confirm(self) -> None:
        """Record that a server has created the watcher."""
        self.creations += 1
        self.changed.notify()

    def resume(self) -> None:
        """Record that the buffer has room again."""
        self.paused = False

    def fail(self, error: ClientError) -> None:
        """End the watcher."""
        # Several readers may raise the same error, and each adds its traceback.
        self.error = copy.copy(error)
        self.changed.notify()


@dataclass(slots=True)
class _Registration:
    """A watcher on the current stream."""

    watcher: Subscription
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
    revision: int = 0
    """A revision that the member is known to have reached."""
    keeps_ids: bool = False
    """Whether the server is known to use the watch IDs that the client chooses."""
    refuses_ids: bool = False
    """Whether the server has refused such an ID, and must choose them itself."""
    trusts_progress: bool | None = None
    """Whether its reports of progress are reliable; None: not known yet."""
    wants_progress: bool = False
    """Whether to ask for progress without waiting for the next heartbeat."""
    progress_requests: int = 0
    progress_responses: int = 0
    heartbeat_at: float = field(default_factory=lambda: time.monotonic() + HEARTBEAT_SECONDS)
    silent: bool = False
    """Whether nothing has arrived since the last heartbeat."""
    frozen: ClientError | None = None
    """Set while the only endpoint does not respond."""
    replace_at: float = math.inf
    """Time at which to replace a stream whose token was rejected, unless a report of progress arrives before."""


class AsyncWatchStream(AsyncSharedStream[WatchRequest, WatchResponse]):
    """Creates watchers on the stream, and distributes the responses. Any task may call the public methods."""

    def __init__(self, connections: AsyncConnections) -> None:
        super().__init__(connections, rpcs.WATCH, "raftkv-watches")
        self._watchers: dict[Subscription, _Registration | None] = {}
        self._unsent: deque[Subscription] = deque()
        self._current = _StreamState()
        self._wanting_progress: set[Subscription] = set()
        self._exhausted: set[str] = set()
        """Endpoints that have refused a watcher for lack of memory, or for damage, since all were last created."""
        self._ids = itertools.count(FIRST_ID)
        self._isolating = False
        """Whether watchers are being created one at a time, to find the request that made the server end the stream."""
        self._probe_seconds = PROBE_SECONDS

    @property
    def delay(self) -> ClientError | None:
        """Why events do not arrive; None: the stream works, as far as is known."""
        return self.problem or self._current.frozen

    def add(self, watcher: Subscription) -> None:
        """Create a watcher, and keep it alive across streams."""
        self.post(lambda: self._add(watcher))
        self._start()

    def remove(self, watcher: Subscription) -> None:
        """Cancel a watcher. A finalizer may call this."""
        self.post(lambda: self._remove(watcher))

    def resume(self, watcher: Subscription) -> None:
        """Create a paused watcher again."""
        self.post(lambda: self._resume(watcher))

    def request_progress(self, watcher: Subscription) -> None:
        """Ask for progress, and deliver the next report to this watcher."""
        self.post(lambda: self._want_progress(watcher))

    def is_behind(self) -> bool:
        """Return whether a caller is waiting for the creation of a watcher."""
        return not all(watcher.created for watcher in tuple(self._watchers))

    def _add(self, watcher: Subscription) -> None:
        self._watchers[watcher] = None
        self._unsent.append(watcher)

    def _remove(self, watcher: Subscription) -> None:
        if watcher in self._watchers:
            self._cancel(self._watchers.pop(watcher))
            self._wanting_progress.discard(watcher)
        if not self._watchers:
            self._unsent.clear()
            self._exhausted.clear()
            self._isolating = False

    def _resume(self, watcher: Subscription) -> None:
        if watcher.paused and watcher in self._watchers:
            watcher.resume()
            self._unsent.append(watcher)

    def _want_progress(self, watcher: Subscription) -> None:
        if watcher in self._watchers:
            self._wanting_progress.add(watcher)
            self._current.wants_progress = True

    def _cancel(self, registration: _Registration | None) -> None:
        """Cancel a watcher on the server. One that is not confirmed yet is cancelled when its confirmation arrives."""
        if self._stream is not None and registration and self._current.active.get(registration.id) is registration:
            del self._current.active[registration.id]
            self._stream.send(WatchRequest(cancel_request=WatchCancelRequest(watch_id=registration.id)))

    def _in_use(self) -> bool:
        return bool(self._watchers)

    def _may_send(self) -> bool:
        # A refusal has no watch ID, so confirmations are matched by their order. A proxy that chooses the IDs itself
        # may change that order, and therefore gets one request at a time.
        current = self._current
        has_room = not current.unconfirmed or (current.keeps_ids and not self._isolating)
        return bool(self._unsent) and has_room and current.replace_at == math.inf

    def _due(self) -> float:
        if self._stream is None or self._may_send() or self._current.wants_progress:
            return 0.0
        return min(self._current.heartbeat_at, self._current.replace_at)

    async def _work(self, stream: BidiStream[WatchRequest, WatchResponse]) -> None:
        current = self._current
        if time.monotonic() >= current.replace_at:
            self._close()
            return
        while self._may_send():
            if (watcher := self._unsent.popleft()) in self._watchers:
                watch_id = 0 if current.refuses_ids else next(self._ids)
                registration = _Registration(watcher, watch_id, current.progress_requests)
                self._watchers[watcher] = registration
                current.unconfirmed.append(registration)
                stream.send(watcher.place.request(registration.id, current.revision))
        if time.monotonic() >= current.heartbeat_at:
            cause = await self._why_frozen()
            current.frozen = Unavailable(Code.UNAVAILABLE, f"{self._target}: {cause}") if cause else None
            if current.frozen and len(self.connections.rotation.targets) > 1:
                self._failed(current.frozen)
                return
            if current.frozen:
                # Keep the stream until a new connection to the only endpoint responds.
                self.connections.rotation.leave(self._target)
            elif current.silent and stream.retired:
                self._close()
                return
            current.heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS
            current.silent = current.wants_progress = True
        if current.wants_progress:
            if current.trusts_progress is None:
                current.trusts_progress = await self._has_reliable_progress()
            current.wants_progress = False
            current.progress_requests += 1
            stream.send(WatchRequest(progress_request=WatchProgressRequest()))

    async def _why_frozen(self) -> str:
        """Return why the member of the stream counts as frozen; empty if it responds."""
        if not self._current.silent:
            return ""
        # etcd does not answer a request for progress while a watcher lags, so silence alone proves nothing.
        cause = await self.connections.probe(self._target, self._probe_seconds)
        # On a slow link, a large event can delay the probe. Allow more time after each failure.
        if cause:
            self._probe_seconds *= 2
        elif not (self._stream and self._stream.retired):
            self._probe_seconds = PROBE_SECONDS
        return cause

    async def _has_reliable_progress(self) -> bool | None:
        """Return whether the member's reports never overtake its events, as they did in older versions of etcd."""
        try:
            status = await self.connections.call(rpcs.STATUS, StatusRequest(), PROBE_SECONDS, self._target)
        except ClientError as error:
            # A denial answers the question too: only versions with reliable progress require a permission for Status.
            if error.code is Code.PERMISSION_DENIED or rejects_token(error):
                return True
            return None if is_transient(error) or error.code in (*BROKEN, Code.RESOURCE_EXHAUSTED) else False
        version = tuple(map(int, re.findall(r"\d+", status.version)[:3]))
        return version >= (3, 5, 13) or (3, 4, 31) <= version < (3, 5)

    def _received(self, response: WatchResponse) -> None:
        current = self._current
        current.frozen = None
        current.silent, current.revision = False, max(current.revision, response.header.revision)
        self._probe_seconds = self._probe_seconds if response.created else PROBE_SECONDS
        if response.created and current.unconfirmed:
            self._confirmed(response)
        elif response.watch_id == ALL_WATCHERS:
            self._progressed(response)
        elif (registration := current.active.get(response.watch_id)) is not None:
            self._take(registration, response)
        # The stream works once every create request has a response. A refusal counts too, unless it makes us replace
        # the stream.
        if self._stream and current.replace_at == math.inf and not self._unsent and not current.unconfirmed:
            self._succeeded()

    def _succeeded(self) -> None:
        super()._succeeded()
        self._exhausted.clear()
        self._isolating = False

    def _confirmed(self, response: WatchResponse) -> None:
        registration = self._current.unconfirmed.popleft()
        watcher = registration.watcher
        if not response.canceled:
            self._current.keeps_ids = response.watch_id == registration.id
            registration.id, registration.revision = response.watch_id, response.header.revision
            self._current.active[registration.id] = registration
        if watcher not in self._watchers:
            self._cancel(registration)
        elif response.cancel_reason.endswith(ID_REFUSAL) and not self._current.refuses_ids:
            self._current.refuses_ids = True
            self._unsent.appendleft(watcher)
        elif response.canceled:
            self._take(registration, response)
        elif watcher.place.started_late(response.header.revision):
            self._cancel(registration)
            self._unsent.append(watcher)
        else:
            self._take(registration, response)
            watcher.confirm()

    def _progressed(self, response: WatchResponse) -> None:
        current, revision = self._current, response.header.revision
        current.progress_responses += 1
        for registration in list(current.active.values()):
            watcher = registration.watcher
            wanted = watcher in self._wanting_progress
            # Do not advance a watcher with a progress notification that was requested before it existed. etcd may send
            # one after confirming the watcher, although it does not cover that watcher.
            may_be_older = current.progress_responses <= registration.progress_requests
            if may_be_older and watcher.place.next_revision <= revision <= registration.revision:
                current.wants_progress |= wanted
            elif wanted and current.trusts_progress is not None:
                if self._take(registration, response if current.trusts_progress else _cautious(response, watcher)):
                    self._wanting_progress.discard(watcher)
            elif current.trusts_progress:
                watcher.place.take(response)
        if current.replace_at < math.inf:
            self._close()

    def _take(self, registration: _Registration, response: WatchResponse) -> bool:
        """Pass a response to its watcher. Return whether anything was delivered."""
        watcher = registration.watcher
        try:
            delivery = watcher.place.take(response)
        except Refused as error:
            self._cancel(registration)
            self._canceled(watcher, error)
            return False
        if delivery is not None:
            watcher.append(delivery)
            if watcher.paused:
                self._cancel(registration)
        return delivery is not None

    def _canceled(self, watcher: Subscription, error: Refused) -> None:
        """End a watcher that the server has cancelled, unless a new token or another member may help."""
        current = self._current
        if current.replace_at < math.inf and rejects_token(error):
            return
        if self._new_token_may_help(error):
            # Request progress before replacing the stream. The other watchers then resume from a recent revision, which
            # is less likely to be compacted.
            current.wants_progress = True
            current.replace_at = time.monotonic() + (HEARTBEAT_SECONDS if current.active else 0.0)
        elif self._another_member_may_help(watcher, error):
            self._failed(Unavailable(error.code, error.message))
        else:
            self._fail(watcher, error)

    def _another_member_may_help(self, watcher: Subscription, error: ClientError) -> bool:
        if error.code not in (Code.RESOURCE_EXHAUSTED, Code.DATA_LOSS) or self._target in self._exhausted:
            return False
        self._exhausted.add(self._target)
        targets = self.connections.rotation.targets
        # Give up once all members have refused, unless this watcher was running before. It may have been moved for the
        # sake of a new watcher, and can return to the member that had room for it.
        return not self._exhausted.issuperset(targets) or (watcher.created and len(targets) > 1)

    def _fail(self, watcher: Subscription, error: ClientError) -> None:
        self._remove(watcher)
        watcher.fail(error)

    def _failed(self, error: ClientError) -> None:
        # A proxy that refuses a request just resets the stream. If a new watcher causes that twice, it is to blame.
        unconfirmed = self._current.unconfirmed
        reset = error.code in BROKEN or causes.was_reset(error.message)
        if reset and any(not registration.watcher.created for registration in unconfirmed):
            if self._isolating and len(unconfirmed) == 1:
                refusal = Refused(error.code, f"the request for this watch ends the stream; is it too large? {error}")
                self._fail(unconfirmed[0].watcher, refusal)
            self._isolating = True
        super()._failed(error)

    def _refused(self, error: ClientError) -> None:
        # One request, such as one with an oversized key, can end the stream. It must not end the other watchers.
        suspects = [registration.watcher for registration in self._current.unconfirmed]
        if len(suspects) > 1:
            self._isolating = True
        elif suspects and not self._current.active and self._another_member_may_help(suspects[0], error):
            self.connections.rotation.leave(self._target)
        else:
            for watcher in suspects or list(self._watchers):
                self._fail(watcher, error)

    def _reset(self) -> None:
        self._current = _StreamState()
        self._unsent = deque(watcher for watcher in self._watchers if not watcher.paused)

    def _ended(self) -> None:
        for watcher in self._watchers:
            watcher.changed.notify()


def _cautious(report: WatchResponse, watcher: Subscription) -> WatchResponse:
    """Return a report that may have overtaken events, limited to the revision that the watcher has received."""
    limited = WatchResponse(header=report.header, watch_id=report.watch_id)
    limited.header.revision = watcher.place.next_revision - 1
    return limited
