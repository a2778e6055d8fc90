"""The server side of an HTTP/2 connection, which passes each request to an ASGI application.

Frames are parsed, and requests started, in the event-loop iteration that receives them: there is no thread or queue
between the socket and the application.
"""

import asyncio
import logging
from collections.abc import Callable

from raftkv.protocol.drain import FAILOVER_HEADER_BYTES
from raftkv.transport.http import frames, limits
from raftkv.transport.http.asgi import DIRECT, ASGIApp
from raftkv.transport.http.drain import (
    CLOSE_SECONDS,
    MAX_DELAYED_BYTES,
    MAX_UNDECIDED,
    MAX_UNDECIDED_BYTES,
    SETTINGS_DELAY_SECONDS,
    DrainAction,
    DrainPolicy,
)
from raftkv.transport.http.frames import ErrorCode, ProtocolError
from raftkv.transport.http.http2 import MAX_BLOCK_BYTES, unpadded
from raftkv.transport.http.limits import BATCH_WORK, LingeringClose, PingLimiter, ServerLoad, peer_closed
from raftkv.transport.http.requests import SMALL_HEADER_BYTES, HeaderReader, address_of, connection_scope
from raftkv.transport.http.stream import Stream, StreamOwner

logger = logging.getLogger(__name__)

STREAM_WINDOW_BYTES = 4 << 20
"""Flow-control window of a request: bytes accepted before the application reads them."""
CONNECTION_WINDOW_BYTES = 16 * STREAM_WINDOW_BYTES
"""Flow-control window of a connection. If it were as small as a stream's, one unread request would block all others."""
MAX_STREAMS = (1 << 32) - 1
ITERATION_WORK = 128
"""Work units that a connection may use in the event-loop iteration that receives its data. A header block costs one
unit, and one more per 64 bytes. The remaining data is processed later by the `FairScheduler`."""
FIRST_READ_WORK = 16
"""The same for the first data of a connection, because a client can open a new connection for every flood."""
UNREAD_STREAM_BYTES = 4 << 10
"""Bytes in flight for the stream of a complete response that waits for its client, in addition to its data."""
MAX_UNREAD_ABOVE_LIMIT = 8
"""Maximum number of such responses that a connection may add while the limit on bytes in flight is reached."""
GRPC_GO_BDP_PING = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""Payload of the pings with which grpc-go estimates the bandwidth-delay product (BDP), and so sizes its windows."""
BDP_PING_SECONDS = 0.05
"""Delay of the response to such a ping: the duration of a long event-loop iteration.

A client receives at most one window per iteration. grpc-go enlarges its window only when it measures a higher bandwidth
than ever before. After one fast response from an idle member, the window would stay too small for a busy one."""


class Connection(StreamOwner):
    """The server side of a connection.

    Invariants:
    1. `_streams` holds exactly the streams whose response is not complete.
    2. `_running` holds exactly the streams whose application has not finished.
    """

    def __init__(
        self,
        app: ASGIApp,
        transport: asyncio.Transport,
        max_concurrent_streams: int,
        on_close: Callable[["Connection"], None],
        user: str = "",
        load: ServerLoad | None = None,
        ping_seconds: float = 0.0,
        away: DrainPolicy | None = None,
    ) -> None:
        """`on_close` is called once the connection is closed and the application has finished all its requests.

        `user` is the name in the client's certificate. `ping_seconds` is the minimum time between pings (0: no limit).
        `away` is given while the server drains its clients.
        """
        super().__init__(load or ServerLoad())
        self._transport = transport
        self._app = app
        self._try_inline: Callable[[Stream], bool] | None = getattr(app, "try_inline", None)
        """Called with each request whose body has arrived, in the iteration that received it. Returns whether it
        handles the request, without a task; otherwise the application is called as usual."""
        self._max_streams = max_concurrent_streams
        self._on_close = on_close
        self._preface_received = False
        self._shutting_down = False
        self._lost = False
        self._lingering_close: LingeringClose | None = None
        self._complete_reads = 0
        """Number of reads that completed a frame."""
        self._frame_timer: asyncio.TimerHandle | None = None
        """Runs while a frame or header block is incomplete."""
        self._incomplete = (0, 0)
        """`_complete_reads` and `_block_stream` when the timer was started."""
        self._pings = PingLimiter(ping_seconds)
        self._bdp_timer: asyncio.TimerHandle | None = None
        self._header_reader = HeaderReader(connection_scope(transport, user))
        self._last_started = 0
        """Last stream that the application may have seen, for GOAWAY."""
        self._running: set[Stream] = set()
        self._new_requests: list[Stream] = []
        self._receive_window = CONNECTION_WINDOW_BYTES
        self._unacknowledged = 0
        self._unread_responses: dict[Stream, int] = {}
        """Complete responses that wait for the client, and their unsent bytes at the last check."""
        self._unread_above_limit: set[Stream] = set()
        self._progress_timer: asyncio.TimerHandle | None = None
        self._drain_policy = away
        self._delay_timer: asyncio.TimerHandle | None = None
        """Runs while all output is held back, beginning with our SETTINGS."""
        self._close_timer: asyncio.TimerHandle | None = None
        """Runs while a client that was sent away may close the connection itself."""
        if away is not None:
            self._corked = True
            self._delay_timer = self._loop.call_later(SETTINGS_DELAY_SECONDS, self._end_delay)
        self.write_frames(
            frames.settings(
                [
                    (frames.MAX_CONCURRENT_STREAMS, min(self._max_streams, MAX_STREAMS)),
                    (frames.INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
                    (frames.MAX_HEADER_LIST_SIZE, MAX_BLOCK_BYTES),
                ]
            )
            + frames.number_frame(frames.WINDOW_UPDATE, 0, CONNECTION_WINDOW_BYTES - frames.DEFAULT_WINDOW)
        )

    # Called by asyncio

    def data_received(self, data: bytes) -> None:
        """Process complete frames, then start the requests that they contain."""
        if not self.closed:
            self._received = self._received + data if self._received else data
            if not self._deferred:
                self.load.scheduler.worked(self._process(ITERATION_WORK if self._preface_received else FIRST_READ_WORK))

    def eof_received(self) -> None:
        """Let the transport close: a client that closes its half has disconnected."""

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = self._lost = True
        self._received = b""
        if self._lingering_close is not None:
            self._lingering_close.closed()
        for timer in (self._frame_timer, self._progress_timer, self._bdp_timer, self._delay_timer, self._close_timer):
            if timer is not None:
                timer.cancel()
        self._unread_responses.clear()
        self._output.clear()
        self._ready.clear()
        self._cancel_all()
        if not self._running:
            self._on_close(self)

    # Received frames

    def _process(self, budget: int) -> int:
        """Process received data with at most `budget` work units. Return the units used."""
        self._corked = True
        self._budget = budget
        try:
            if self._preface_received or self._receive_preface():
                received = self._received
                self._received = self._receive_frames(received)
                if len(self._received) != len(received):
                    self._complete_reads += 1
            if self._received or self._block_stream:
                self._start_frame_timer()
            self._apply_initial_window()
        except ProtocolError as error:
            self._fail(error)
        if self._drain_policy is None:
            self._start_requests()
        else:
            self._screen_requests(self._drain_policy)
        if self._delay_timer is None:
            self._corked = False
            self._write_output()
        used = budget - self._budget
        if self._deferred or self._budget <= 0:
            self._update_deferred()
        return used

    def _process_batch(self) -> int:
        """Process more received data when the scheduler allows it. Return the work units used."""
        if self.closed:
            return 0
        assert self._transport is not None
        if peer_closed(self._transport):
            self.closed = True
            self._received = b""
            self._cancel_all()
            self._transport.close()
            return 0
        return self._process(BATCH_WORK)

    def _update_deferred(self) -> None:
        """Leave the rest to the scheduler if the budget is used up, and do not read until it is processed."""
        deferred = self._budget <= 0 and not self.closed
        if deferred:
            self.load.scheduler.schedule(self._process_batch)
        if deferred != self._deferred:
            self._deferred = deferred
            self._update_reading()

    def _start_frame_timer(self) -> None:
        if self._frame_timer is None:
            self._incomplete = self._complete_reads, self._block_stream
            self._frame_timer = self._loop.call_later(limits.FRAME_SECONDS, self._check_frame)

    def _check_frame(self) -> None:
        """Close the connection if a frame or header block stays incomplete, unless we have paused reading."""
        self._frame_timer = None
        if self.closed or self._output_full or self._deferred or not (self._received or self._block_stream):
            return
        reads, block = self._incomplete
        if reads == self._complete_reads or (block and block == self._block_stream):
            text = "a frame or header block was not completed in time"
            self._fail(ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, text))
        else:
            self._start_frame_timer()

    def _receive_preface(self) -> bool:
        """Remove the connection preface from the received data. Return False while it is incomplete."""
        data, size = self._received, len(frames.PREFACE)
        if not data.startswith(frames.PREFACE[: len(data)]):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "invalid HTTP/2 connection preface")
        if len(data) < size + frames.FRAME_HEADER_BYTES:
            return False
        if data[size + 3] != frames.SETTINGS:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS")
        self._received = data[size:]
        self._preface_received = True
        return True

    def _receive_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._receive_window -= size
        if self._receive_window < 0:
            raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "the client exceeded the connection's window")
        data = unpadded(payload) if flags & frames.PADDED else payload
        stream = self._streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            self._acknowledge(size)
            return
        stream.receive_window -= size
        remaining = stream.remaining_body
        if remaining is not None:
            stream.remaining_body = remaining = remaining - len(data)
        if stream.request_ended:
            self.reset(stream, ErrorCode.STREAM_CLOSED, size)
        elif stream.receive_window < 0:
            self.reset(stream, ErrorCode.FLOW_CONTROL_ERROR, size)
        elif remaining is not None and (remaining < 0 or (remaining and flags & frames.END_STREAM)):
            self.reset(stream, ErrorCode.PROTOCOL_ERROR, size)
        else:
            if len(data) < size:
                self.consume(stream, size - len(data))
            stream.receive_data(data)
            if flags & frames.END_STREAM:
                stream.end_request()

    def _receive_block(self, flags: int, stream_id: int, block: bytes) -> None:
        self._budget -= 1 + len(block) // 64
        if stream_id <= self._last_stream:
            self._receive_trailers(flags, stream_id, block)
            return
        self._last_stream = stream_id
        request = self._header_reader.request(block)
        if request is None:
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream_id, ErrorCode.PROTOCOL_ERROR))
            return
        if self._shutting_down:
            # Our GOAWAY told the client that this request is not processed; it retries on another connection.
            return
        # A call keeps its headers twice: as they arrived, and as its metadata.
        counted = 2 * request.header_bytes if request.header_bytes > SMALL_HEADER_BYTES else 0
        above_limit = self.load.bytes >= self.load.max_bytes
        if (
            len(self._streams) + len(self._running) >= 2 * self._max_streams
            or len(self._streams) >= self._max_streams
            or (counted and above_limit)
        ):
            self.load.refused_calls += 1
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream_id, ErrorCode.REFUSED_STREAM))
            return
        self._last_started = stream_id
        stream = Stream(self, stream_id, STREAM_WINDOW_BYTES, request)
        stream.counted_bytes, stream.above_limit = counted, above_limit
        self.load.bytes += counted
        self._streams[stream_id] = stream
        self._new_requests.append(stream)
        if flags & frames.END_STREAM:
            self._end_request(stream)

    def _receive_trailers(self, flags: int, stream_id: int, block: bytes) -> None:
        """End a request. The block is decoded even if the stream is closed, because it may change the HPACK table."""
        valid = self._header_reader.trailers(block)
        stream = self._streams.get(stream_id)
        if stream is None:
            # Trailers may have been on their way when we closed the stream. A new request needs a higher stream ID than
            # all earlier ones (RFC 9113, section 5.1.1), and would otherwise wait for a response forever.
            if not valid:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"a client cannot open stream {stream_id}: it is closed")
        elif stream.request_ended:
            self.reset(stream, ErrorCode.STREAM_CLOSED)
        elif valid and flags & frames.END_STREAM:
            self._end_request(stream)
        else:
            self.reset(stream, ErrorCode.PROTOCOL_ERROR)

    def _end_request(self, stream: Stream) -> None:
        if stream.remaining_body:
            self.reset(stream, ErrorCode.PROTOCOL_ERROR)
        else:
            stream.end_request()

    def _receive_reset(self, stream: Stream, code: int) -> None:
        self._cancel(stream)

    def _receive_ping(self, flags: int, payload: bytes) -> None:
        if not flags & frames.ACK:
            if self._pings.too_many(self._loop.time(), (self._last_started, self._total_window - self._window)):
                raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
            if payload == GRPC_GO_BDP_PING and self._bdp_timer is None:
                self._bdp_timer = self._loop.call_later(BDP_PING_SECONDS, self._answer_bdp_ping)
            else:
                self.write_frames(frames.frame(frames.PING, frames.ACK, 0, payload))

    def _answer_bdp_ping(self) -> None:
        self._bdp_timer = None
        self.write_frames(frames.frame(frames.PING, frames.ACK, 0, GRPC_GO_BDP_PING))

    def _receive_goaway(self, last_stream: int) -> None:
        """Close the connection after the last response, because the client sends no more requests."""
        self.shutdown()
        self._stop_waiting()

    # Requests

    def _start_requests(self) -> None:
        """Run the application for new requests, except for those that the same data reset."""
        new, self._new_requests = self._new_requests, []
        try_inline = self._try_inline
        for stream in new:
            if stream.closed:
                continue
            self._running.add(stream)
            scope = stream.scope
            if try_inline is None or not stream.request_ended or not try_inline(stream):
                extensions = {**scope["extensions"], DIRECT: stream}
                stream.run(self._app({**scope, "extensions": extensions}, stream.receive, stream.send))

    def finished(self, stream: Stream) -> None:
        """Forget a stream after the application has finished."""
        self._running.discard(stream)
        if self._lost and not self._running:
            self._on_close(self)
        if self._shutting_down:
            self._close_if_finished()

    def consume(self, stream: Stream, size: int) -> None:
        """Return the flow-control window for request data that the application has read (WINDOW_UPDATE)."""
        self._acknowledge(size)
        stream.unacknowledged += size
        if stream.unacknowledged >= STREAM_WINDOW_BYTES // 2 and not stream.request_ended:
            stream.receive_window += stream.unacknowledged
            self.write_frames(frames.number_frame(frames.WINDOW_UPDATE, stream.id, stream.unacknowledged))
            stream.unacknowledged = 0

    def _acknowledge(self, size: int) -> None:
        """Return flow-control window of the connection."""
        self._unacknowledged += size
        if self._unacknowledged >= CONNECTION_WINDOW_BYTES // 2:
            self._receive_window += self._unacknowledged
            self.write_frames(frames.number_frame(frames.WINDOW_UPDATE, 0, self._unacknowledged))
            self._unacknowledged = 0

    def response_sent(self, stream: Stream) -> None:
        """Close a stream whose response is complete, and tell the client to stop sending the request."""
        if not stream.request_ended:
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, ErrorCode.NO_ERROR))
        self._close_stream(stream)
        if not (self._streams or self._corked):
            # No other response can join this write.
            self._write_output()

    def expect_progress(self, stream: Stream) -> None:
        """Reset a stream whose response is complete if the client reads none of it for `STALLED_RESPONSE_SECONDS`.

        Above the limit on bytes in flight, reset it at once if too many already wait. A small response to a request
        that arrived below the limit may always wait, because it is likely to acknowledge a write.
        """
        load, size = self.load, stream.unsent_bytes
        if stream.above_limit or (size > UNREAD_STREAM_BYTES and load.bytes - size >= load.max_bytes):
            if len(self._unread_above_limit) >= MAX_UNREAD_ABOVE_LIMIT:
                # Not `reset`, which would cancel the task that is sending this response.
                self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, ErrorCode.ENHANCE_YOUR_CALM))
                self._close_stream(stream)
                return
            self._unread_above_limit.add(stream)
        stream.counted_bytes += UNREAD_STREAM_BYTES
        load.bytes += UNREAD_STREAM_BYTES
        self._watch_progress(stream)

    def _watch_progress(self, stream: Stream) -> None:
        self._unread_responses[stream] = stream.unsent_bytes
        if self._progress_timer is None:
            self._progress_timer = self._loop.call_later(limits.STALLED_RESPONSE_SECONDS, self._check_progress)

    def _check_progress(self) -> None:
        self._progress_timer = None
        unread, self._unread_responses = self._unread_responses, {}
        for stream, before in unread.items():
            if stream.unsent_bytes == before and stream.unsent:
                self.reset(stream, ErrorCode.CANCEL)
            elif stream.unsent:
                self._watch_progress(stream)

    def reset(self, stream: Stream, code: ErrorCode, discarded: int = 0) -> None:
        """Reset a stream and cancel its request; `discarded` is the size of data received for it but not kept."""
        self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, code))
        self._acknowledge(discarded)
        self._cancel(stream)

    def _cancel(self, stream: Stream) -> None:
        self._close_stream(stream)
        if stream.task is not None:
            stream.task.cancel()

    def _cancel_all(self) -> None:
        for stream in tuple(self._streams.values()):
            self._cancel(stream)

    def _close_stream(self, stream: Stream) -> None:
        self._streams.pop(stream.id, None)
        if stream.unread_bytes:
            self._acknowledge(stream.unread_bytes)
        self.load.bytes -= stream.unsent_bytes + stream.counted_bytes
        if stream.counted_bytes:
            stream.counted_bytes = 0
            self._unread_responses.pop(stream, None)
            self._unread_above_limit.discard(stream)
        stream.close()
        if self._shutting_down:
            self._loop.call_soon(self._close_if_finished)

    # Sending the client away

    def set_drain_policy(self, away: DrainPolicy | None) -> None:
        """Send GOAWAY and screen new requests; None: serve all requests again. Requests that have started continue."""
        self._drain_policy = away
        if away is None:
            self._end_delay()
            self._start_requests()
        elif self._delay_timer is None and not self._fails_over():
            self._go_away(self._new_requests, away.reason)

    def _fails_over(self) -> bool:
        """Whether the client has one connection for each server, and chooses another one after an error."""
        return self._peer_header_bytes == FAILOVER_HEADER_BYTES

    def _end_delay(self) -> None:
        if self._delay_timer is not None:
            self._delay_timer.cancel()
            self._delay_timer = None
            self._corked = False
            self._write_output()

    def _screen_requests(self, away: DrainPolicy) -> None:
        """Start new requests in order, until one must be excluded or needs the rest of its body.

        GOAWAY excludes all streams above one ID, so no request may start before all earlier ones have a verdict.
        """
        fails_over = self._fails_over()
        # A client that does not wait for our SETTINGS, such as a health probe, is not diverted by their delay.
        if self._last_stream or fails_over or self._output_bytes > MAX_DELAYED_BYTES:
            self._end_delay()
        waiting = [stream for stream in self._new_requests if not stream.closed]
        self._new_requests = []
        while waiting:
            verdict = away.screen(waiting[0], fails_over)
            if verdict is DrainAction.SERVE:
                self._new_requests.append(waiting.pop(0))
                self._start_requests()
            elif verdict is DrainAction.ANSWERED:
                self._running.add(waiting.pop(0))
            elif verdict is DrainAction.UNDECIDED and _may_wait(waiting):
                self._new_requests = waiting
                return
            else:
                for stream in waiting:
                    away.refuse(stream)
                self._go_away(waiting, away.reason)
                return

    def _go_away(self, excluded: list[Stream], reason: str) -> None:
        """Send a GOAWAY that excludes these requests, which are the last ones and have not started."""
        if self.closed or (self._shutting_down and not excluded):
            return
        if excluded:
            self._last_started = max(0, excluded[0].id - 2)
            self._new_requests = []
        self.write_frames(frames.goaway(self._last_started, ErrorCode.NO_ERROR, reason))
        if not self._shutting_down:
            self._shutting_down = True
            self._close_timer = self._loop.call_later(CLOSE_SECONDS, self._stop_waiting)
        for stream in excluded:
            self._close_stream(stream)

    def _stop_waiting(self) -> None:
        """Stop waiting for the client to close the connection."""
        if self._close_timer is not None:
            self._close_timer.cancel()
            self._close_timer = None
            self._close_if_finished()

    # Shutdown

    def shutdown(self) -> None:
        """Accept no more requests (GOAWAY), and close the connection after the last response."""
        if self._drain_policy is not None and not self._fails_over():
            self._end_delay()
            self._go_away([], self._drain_policy.reason)
        elif not self._shutting_down and not self.closed:
            self._shutting_down = True
            self.write_frames(frames.goaway(self._last_started, ErrorCode.NO_ERROR))
        self._close_if_finished()

    def _close_if_finished(self) -> None:
        if (
            self._shutting_down
            and not self._streams
            and not self._running
            and not self.closed
            and self._close_timer is None
        ):
            self._close()

    def abort(self) -> None:
        for stream in tuple(self._running):
            self._cancel(stream)
        if self._transport is not None:
            self._transport.abort()

    def _fail(self, error: ProtocolError) -> None:
        client = self._transport and address_of(self._transport, "peername")
        logger.debug("closing the connection of %s: %s", client, error)
        self.write_frames(frames.goaway(self._last_started, error.code, str(error)))
        self._close()

    def _close(self) -> None:
        assert self._transport is not None
        self._write_output()
        self.closed = True
        self._received = b""
        self._budget = 0
        self._cancel_all()
        self._lingering_close = LingeringClose(self._transport)


def _may_wait(undecided: list[Stream]) -> bool:
    return len(undecided) <= MAX_UNDECIDED and sum([one.unread_bytes for one in undecided]) <= MAX_UNDECIDED_BYTES
