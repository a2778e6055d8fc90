"""Ranges that many clients request: each is read once, until one of its keys changes.

The calls for a range are served in *rounds*. A round begins when the previous one has been answered, and takes all
calls that are waiting then. In that one step it checks each caller's permissions, encodes the header, and either proves
that the last body is still current or opens a new read. So every response is exactly what a read of its own would have
returned at that moment, which lies between the call's arrival and its response.

Service discovery makes thousands of machines list one prefix at the same moment. A scan of the records since a body's
last use proves that it is current, so writes pay nothing for it. A call that arrives while its range is being read
waits for that read, and for another if a key has changed. Ranges inside transactions, RangeStream and gets of one key
are not shared.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import MAX_KEPT_BYTES, SENT_BYTES_PER_UNIT
from raftkv.load.tasks import BYTES_PER_UNIT, Task
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.shared import SharedBody, SharedMessage
from raftkv.protocol.status import StatusError
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.interval import interval
from raftkv.transport.grpc import Response

MAX_RANGES = 256
"""Maximum number of ranges that are shared at a time."""
MAX_REMEMBERED: Final = 1024
"""Maximum number of requests that are remembered in order to notice a repetition."""
MAX_REQUEST_BYTES: Final = 1024
"""Size of a request above which it is not shared."""
MAX_SCANNED_RECORDS: Final = 4096
"""Maximum number of changes that are examined to prove that a body is current: less than a millisecond."""
IDLE_SECONDS: Final = 2.0
"""Time without a call after which a range is forgotten. It may take twice as long."""
CALL_COST = 78
"""Cost of sending an empty response."""


class RangeCall:
    """One client's call for a shared range."""

    __slots__ = ("account", "allocation", "authorize", "future", "record")

    def __init__(
        self,
        future: asyncio.Future[Response],
        authorize: Callable[[], None],
        record: Callable[[float, SharedMessage | None], None],
        allocation: ResponseAllocation,
    ) -> None:
        """Describe a call.

        Args:
            future: receives the response or the error. Cancelling it withdraws the call.
            authorize: raises a `StatusError` unless the caller may read the range now.
            record: called with the seconds spent reading for this call, and its response, or None after an error.
            allocation: shares the memory of the body.
        """
        self.allocation = allocation
        self.account = allocation.account
        self.future = future
        self.authorize = authorize
        self.record = record

    def fail(self, error: BaseException) -> None:
        """End the call with an error, unless it has ended."""
        if not self.future.done():
            self.record(0.0, None)
            # The traceback refers to the future, so keeping it would create a reference cycle.
            self.future.set_exception(error.with_traceback(None) if isinstance(error, StatusError) else error)


class _Range:
    """The calls with one request, and the body that answers it."""

    def __init__(self, request: rpc_pb2.RangeRequest) -> None:
        self.request = request
        self.arrived: list[RangeCall] = []
        """The calls of the next round."""
        self.admitted: deque[RangeCall] = deque()
        """The calls of the current round that have no response yet."""
        self.header = b""
        self.body: SharedBody | None = None
        self.allocation: ResponseAllocation | None = None
        """The memory of the body, from the beginning of its read."""
        self.generation = self.position = 0
        """The `Keyspace.generation` and `Keyspace.position` at which the current round began."""
        self.reading: asyncio.Future[SharedBody] | None = None
        self.account: Account | None = None
        """The connection against whose cap the read counts, because all calls of the round are its own."""
        self.read_seconds = 0.0
        """Duration of the read. It is attributed to the first response only, so that a slow one is logged once."""
        self.busy = False
        """Whether calls wait, so that the range is being read or waits for its turn."""
        self.used = True
        """Whether a call has arrived since idle ranges were last forgotten."""

    def postpone(self) -> None:
        """End the current round, and move its unanswered calls to the next one."""
        self.arrived = [call for call in [*self.admitted, *self.arrived] if not call.future.done()]
        self.admitted.clear()
        self.drop_body()

    def drop_body(self) -> None:
        """Forget the body. Its memory is released once its last response is sent."""
        if self.allocation is not None:
            self.allocation.release()
        self.body = self.allocation = None


@dataclass(eq=False, repr=False)
class SharedRanges:
    """Serves repeated ranges from one body each, and spreads the responses over event loop iterations.

    Invariants:
    1. The body of a range is its result at `generation` and `position`, where `header` was encoded and the callers in
       `admitted` were authorized.
    2. `_kept_bytes` is the size of the bodies of the ranges that are not busy, and at most `MAX_KEPT_BYTES`.
    """

    store: Store
    scheduler: ReadScheduler
    header: Callable[[], bytes]
    """Encodes the current response header."""
    clock: Callable[[], float]

    def __post_init__(self) -> None:
        self._memory = self.scheduler.memory
        self._memory.reclaimers.append(self._drop_kept)
        self._loop = asyncio.get_running_loop()
        self._remembered: set[bytes] = set()
        self._ranges: dict[bytes, _Range] = {}
        """The shared ranges, by their encoded request."""
        self._turns = self.scheduler.groups.shared_ranges
        """The busy ranges that are not being read. They take turns, one response each."""
        self._kept_bytes = 0
        self._forgot_at = self._loop.time()
        self._closed = False
        self.reads = 0
        """Number of bodies that were read."""
        self.responses = 0
        """Number of responses that were made from them."""

    def is_repeated(self, encoded: bytes) -> bool:
        """Note an encoded request, and return whether it should be passed to `serve`.

        The first request for a range is not shared, so that ranges which nobody repeats cost no time or memory here.
        """
        if encoded in self._ranges:
            return True
        if encoded in self._remembered:
            return len(self._ranges) < MAX_RANGES and not self._closed
        if len(encoded) <= MAX_REQUEST_BYTES:
            if len(self._remembered) >= MAX_REMEMBERED:
                self._remembered.clear()
            self._remembered.add(encoded)
        return False

    def serve(self, encoded: bytes, request: rpc_pb2.RangeRequest, call: RangeCall) -> None:
        """Answer a call from the state of the store now or later. A linearizable call must have waited already."""
        shared = self._ranges.get(encoded)
        if shared is None:
            shared = self._ranges[encoded] = _Range(request)
        shared.arrived.append(call)
        shared.used = True
        if not shared.busy:
            shared.busy = True
            self._uncount(shared)
            self._turns.run(partial(self._take_turn, shared))

    def tick(self) -> None:
        """Drop the cancelled calls behind a slow read, and forget the ranges that nobody requests.

        While memory is short, a read that a second connection has joined is restarted without the cap of the first.
        """
        for shared in self._ranges.values():
            if shared.reading is not None:
                shared.arrived = [call for call in shared.arrived if not call.future.done()]
                may_be_capped = shared.account is not None and self.scheduler.waiting_for_memory > 0
                if may_be_capped and any(call.account is not shared.account for call in shared.arrived):
                    shared.reading.cancel()
        if self._remembered or self._ranges:
            now = self._loop.time()
            if now - self._forgot_at >= IDLE_SECONDS:
                self._forgot_at = now
                self._forget_idle()

    def _forget_idle(self) -> None:
        self._remembered.clear()
        for encoded, shared in list(self._ranges.items()):
            if not shared.used and not shared.busy:
                self._uncount(shared)
                self._ranges.pop(encoded).drop_body()
            shared.used = False

    def _uncount(self, shared: _Range) -> None:
        if shared.body is not None:
            self._kept_bytes -= shared.body.bytes

    def _drop_kept(self, _: int) -> None:
        if self._kept_bytes:
            for shared in self._ranges.values():
                if not shared.busy:
                    self._uncount(shared)
                    shared.drop_body()

    def close(self) -> None:
        """End every waiting call with `Stopped`, and share nothing from now on."""
        if not self._closed:
            self._memory.reclaimers.remove(self._drop_kept)
        self._closed = True
        self._drop_kept(self._kept_bytes)
        for shared in self._ranges.values():
            for call in [*shared.admitted, *shared.arrived]:
                call.fail(errors.Stopped())
            shared.postpone()
        self._ranges.clear()

    def _take_turn(self, shared: _Range) -> int:
        if not shared.admitted:
            self._begin_round(shared)
        if shared.reading is None:
            self._respond(shared)
            self._requeue(shared)
        return CALL_COST

    def _requeue(self, shared: _Range) -> None:
        if not shared.admitted and shared.allocation is not None and shared.allocation.exceeds_budget:
            shared.drop_body()
        if shared.admitted or shared.arrived:
            self._turns.defer(partial(self._take_turn, shared))
            return
        shared.busy = False
        if shared.body is not None and shared.body.bytes <= min(
            MAX_KEPT_BYTES - self._kept_bytes, self._memory.free_bytes
        ):
            self._kept_bytes += shared.body.bytes
        else:
            shared.drop_body()

    def _begin_round(self, shared: _Range) -> None:
        calls, shared.arrived = shared.arrived, []
        for call in calls:
            try:
                call.authorize()
            except Exception as error:
                call.fail(error)
            else:
                shared.admitted.append(call)
        if not shared.admitted:
            return
        store = self.store
        if shared.body is not None and not self._is_current(shared):
            shared.drop_body()
        shared.header, shared.generation, shared.position = self.header(), store.generation, store.position
        # `Store.read_range` counts one call itself.
        store.counts.ranges += len(shared.admitted) - (1 if shared.body is None else 0)
        if shared.body is None:
            self.reads += 1
            # Denied calls count too, or they could restart the read at every tick.
            first = calls[0].account
            shared.account = first if all(call.account is first for call in calls) else None
            shared.allocation = ResponseAllocation(shared.account or Account(self._memory))
            # The scheduler runs the first step now, which opens the view at this position.
            shared.reading = self.scheduler.run(partial(self._read, shared), shared.allocation)
            if shared.reading.done():
                self._take_result(shared, shared.reading)
            else:
                shared.reading.add_done_callback(partial(self._read_ended, shared))
                self._cancel_if_unwanted(shared, shared.reading, None)

    def _cancel_if_unwanted(self, shared: _Range, reading: asyncio.Future[SharedBody], _: object) -> None:
        """End a read once all calls of its round are cancelled. Watching one of them at a time is enough."""
        if reading.done():
            return
        while shared.admitted and shared.admitted[-1].future.done():
            shared.admitted.pop()
        if shared.admitted:
            shared.admitted[-1].future.add_done_callback(partial(self._cancel_if_unwanted, shared, reading))
        else:
            reading.cancel()

    def _is_current(self, shared: _Range) -> bool:
        """Return whether a new read would certainly return the same body."""
        store, request = self.store, shared.request
        if shared.generation != store.generation:
            return False
        if request.revision > 0:
            return request.revision >= store.compacted_revision
        return store.position - shared.position <= MAX_SCANNED_RECORDS and store.unchanged_since(
            interval(request.key, request.range_end), shared.position
        )

    def _read(self, shared: _Range) -> Task[SharedBody]:
        message, started = ChunkedMessage(), self.clock()
        yield from self.store.read_range(shared.request, message)
        chunks: list[bytes] = []
        for chunk in message.chunks():
            chunks.append(chunk)
            yield len(chunk) // BYTES_PER_UNIT
        shared.read_seconds = self.clock() - started
        return SharedBody(chunks)

    def _read_ended(self, shared: _Range, reading: asyncio.Future[SharedBody]) -> None:
        self._take_result(shared, reading)
        if self._closed:
            return
        self._requeue(shared)
        self._turns.run_waiting()

    def _take_result(self, shared: _Range, reading: asyncio.Future[SharedBody]) -> None:
        shared.reading = shared.account = None
        error = None if reading.cancelled() else reading.exception()
        if reading.cancelled() or shared.generation != self.store.generation:
            # After a snapshot, the scheduler has read the new store, which matches neither header nor permissions.
            shared.postpone()
        elif error is not None:
            shared.drop_body()
            while shared.admitted:
                shared.admitted.popleft().fail(error)
        elif shared.allocation is not None:
            shared.body = reading.result()
            shared.allocation.share(shared.body.bytes)

    def _respond(self, shared: _Range) -> None:
        """Answer the next call of the round that still waits, if there is one."""
        while shared.admitted and shared.admitted[0].future.done():
            shared.admitted.popleft()
        if not shared.admitted:
            return
        call, body = shared.admitted.popleft(), shared.body
        assert body is not None
        if shared.allocation is not None:
            call.allocation.join(shared.allocation)
        response = SharedMessage(shared.header, body)
        self.responses += 1
        self._turns.spend(body.bytes // SENT_BYTES_PER_UNIT)
        call.record(shared.read_seconds, response)
        shared.read_seconds = 0.0
        call.future.set_result(response)
