"""The server side of an HTTP/2 connection, which passes each request to an application.

Frames are parsed, and requests started, in the event-loop iteration that receives them: there is no thread or queue
between the socket and the application.

This module handles frames, flow control and the life of streams.
`limits` protects the server from clients that read too little or send too much.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.load.accounts import Trust
from raftkv.load.allocations import Allocation
from raftkv.load.policy import (
    BATCH_WORK,
    FIRST_READ_WORK,
    ITERATION_WORK,
    LONE_COST,
    MAX_PACED_BYTES,
    MAX_PACED_REQUESTS,
    REQUEST_COST,
    STREAM_COST,
    TASK_COST,
    Priority,
)
from raftkv.load.scheduler import Group
from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from raftkv.transport.http import frames, limits
from raftkv.transport.http.exchange import Application
from raftkv.transport.http.frames import ErrorCode, ProtocolError
from raftkv.transport.http.http2 import MAX_BLOCK_BYTES, unpadded
from raftkv.transport.http.limits import LingeringClose, PingLimiter, ServerLoad, peer_closed
from raftkv.transport.http.prefaces import MAX_WITHHELD_BYTES
from raftkv.transport.http.requests import HEADER_COPIES, SMALL_HEADER_BYTES, ConnectionInfo, HeaderReader, address_of
from raftkv.transport.http.stream import Stream, StreamOwner

logger = logging.getLogger(__name__)

STREAM_WINDOW_BYTES: Final = 4 << 20
"""Flow-control window of a request: bytes accepted before the application reads them."""
CONNECTION_WINDOW_BYTES: Final = 16 * STREAM_WINDOW_BYTES
"""Flow-control window of a connection. If it were as small as a stream's, one unread request would block all others."""
PROGRESS_SECONDS = 1.0
"""Interval at which a member gets a WINDOW_UPDATE while its data arrives. On a slow link its pings wait behind that
data, so it could not otherwise tell a slow connection from a dead one."""
MAX_STREAMS: Final = (1 << 32) - 1
GRPC_GO_BDP_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""Payload of the pings with which grpc-go estimates the bandwidth-delay product (BDP), and so sizes its windows."""
BDP_PING_SECONDS: Final = 0.05
"""Delay of the response to a BDP ping: the duration of a long event-loop iteration.

A client receives at most one window per iteration. grpc-go enlarges its window only when it measures a higher bandwidth
than ever before. Without the delay, an idle member would set a record that a busy one cannot beat, and the window would
stay too small under load.
"""
FIRST_BDP_PING_SECONDS: Final = 0.005
SECOND_BDP_PING_SECONDS: Final = 0.02
"""Shorter delays for a connection that begins with a large response, which gets only 64 KiB per round trip."""
LARGE_RESPONSE_BYTES: Final = 512 << 10
"""Data that must still wait for the shorter delays to apply. It leads to a window of twice the size."""
BDP_SAMPLE_BYTES: Final = 32 << 10
"""Data that must be sent between two responses to BDP pings before `BDP_PING_SECONDS` begin.

grpc-go follows every message with a ping, unless one is unanswered. That triples the system calls of a lease renewal or
an event. The response is of no use until the client has received two thirds of its window, which has at least 64 KiB.
"""
IDLE_BDP_PING_SECONDS: Final = 60.0
"""Delay of the response to a BDP ping if less data is sent."""
GOAWAY_PING: Final = b"goaway.."
GOAWAY_SECONDS = 1.0
"""Maximum wait for the response to the ping that follows the first GOAWAY."""


class Connection(StreamOwner):
    """The server side of a connection.

    Invariants:
    1. `_streams` holds exactly the streams whose response is not complete.
    2. `_running` holds exactly the streams whose application has not finished.
    3. The application never sees a stream above `_last_started`, so a client may repeat what a GOAWAY excludes.
    4. No stream is opened once `shutting_down` is set.
    """

    def __init__(
        self,
        app: Application,
        transport: asyncio.Transport,
        info: ConnectionInfo,
        load: ServerLoad,
        max_concurrent_streams: int,
        on_close: Callable[[Connection], None],
        ping_seconds: float = 0.0,
    ) -> None:
        """Take over an accepted connection, and send the server's SETTINGS unless `load.prefaces` withholds them.

        Args:
            transport: the socket, after any TLS handshake.
            info: the connection's account and client.
            load: the limits and counters that all connections of the server share.
            max_concurrent_streams: the number of open streams above which requests are refused.
            on_close: called once the connection is closed and the application has finished all its requests.
            ping_seconds: the minimum time between the client's pings; 0: no limit.
        """
        super().__init__(info.account)
        self.load = load
        self.account.streams = self._streams.values()
        self._transport = transport
        self._app = app
        self._max_streams = max_concurrent_streams
        self._on_close = on_close
        self._preface_received = False
        self._lost = False
        self._lingering_close: LingeringClose | None = None
        self._complete_reads = 0
        """Number of reads that completed a frame."""
        self._data_frames = 0
        """Number of DATA frames since `_process_new` last began."""
        self._frame_timer: asyncio.TimerHandle | None = None
        """Timeout of an incomplete frame or header block."""
        self._incomplete = (0, 0)
        """`_complete_reads` and `_block_stream` when the timer was started."""
        self._pings = PingLimiter(ping_seconds)
        self._bdp_timer: asyncio.TimerHandle | None = None
        self._bdp_seconds = BDP_PING_SECONDS
        self._bdp_sample_start = 0
        """Bytes of data that were sent before the last response to a BDP ping."""
        self._bdp_sample_small = False
        """Whether a BDP ping waits for `BDP_SAMPLE_BYTES`."""
        self._groups: list[Group] = []
        """The groups that have a step to start `new_requests`."""
        self._header_reader = HeaderReader(info)
        self._last_started = 0
        """Last stream that the application may have seen, for GOAWAY."""
        self.last_request_time = 0.0
        """Loop time (seconds) at which the latest request was started."""
        self._running: set[Stream] = set()
        self._receive_window = CONNECTION_WINDOW_BYTES
        self._unacknowledged = 0
        self._progress_due = self._loop.time() + PROGRESS_SECONDS
        self.new_requests: list[Stream] = []
        """Requests that the application has not seen yet, in the order of their stream IDs."""
        self.shutting_down = False
        """Whether the final GOAWAY of a shutdown was sent. The connection then closes after its last response."""
        self._goaway_timer: asyncio.TimerHandle | None = None
        self._withheld = self.load.prefaces.withheld
        self.load.prefaces.connections[self] = None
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

    def send_preface(self) -> None:
        """Send the server's SETTINGS, if they are still withheld."""
        if self._withheld:
            self._withheld = False
            self._flush_soon()

    def _needs_preface(self) -> bool:
        """Return whether the client has sent a request, or is raftkv's, which has calls for a member in any state."""
        is_own_client = self._peer_header_bytes == OWN_HEADER_LIST_BYTES
        return self._last_stream > 0 or is_own_client or self._output_bytes > MAX_WITHHELD_BYTES

    # Called by asyncio

    def data_received(self, data: bytes) -> None:
        """Process complete frames, then start the requests that they contain."""
        if self.closed:
            return
        self._received = self._received + data if self._received else data
        if self.account.trust is Trust.MEMBER and self._loop.time() >= self._progress_due:
            self._progress_due = self._loop.time() + PROGRESS_SECONDS
            # An update cannot be empty, so return a byte in advance if no frame is complete yet.
            self._return_window(max(1, self._unacknowledged))
        group = self.load.scheduler.input
        if self._deferred:
            self._update_reading()
        elif group.has_room():
            group.spend(self._process_new())
            return
        else:
            # Reading pauses only if more data arrives, which saves most connections two system calls.
            self._deferred = True
            group.defer(self._process_new)
        self._count_input()

    def eof_received(self) -> None:
        """Let the transport close: a client that closes its half has disconnected."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the requests. If thousands of clients disconnect at once, that happens in a later iteration."""
        self.closed = True
        self._received = b""
        self._block.clear()
        self.load.prefaces.connections.pop(self, None)
        evicted = self.account.closed
        self.account.close()
        if self._streams and not evicted:
            self.load.scheduler.streams.run(self._release)
        else:
            self._release()

    def _release(self) -> int:
        cost = STREAM_COST * len(self._streams)
        self._lost = True
        if self._lingering_close is not None:
            self._lingering_close.closed()
        for timer in (self._frame_timer, self._bdp_timer, self._goaway_timer):
            if timer is not None:
                timer.cancel()
        self._output.clear()
        self._ready.clear()
        self._cancel_all()
        if not self._running:
            self._on_close(self)
        return cost

    # Received frames

    def _process(self, budget: int) -> int:
        """Process received data with at most `budget` work units. Return the cost."""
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
        if self.new_requests:
            self._start_or_pace()
        if self._withheld and self._needs_preface():
            self.send_preface()
        self._corked = False
        self._write_output()
        self._count_input()
        used = budget - self._budget
        if self._deferred or self._budget <= 0:
            self._update_deferred()
        return used * REQUEST_COST

    def _process_new(self) -> int:
        """Process data with the connection's own budget. Return the cost."""
        if self.closed or self.account.closed:
            return 0
        self._data_frames = 0
        cost = self._process(ITERATION_WORK if self._preface_received else FIRST_READ_WORK)
        self.load.scheduler.received(cost)
        # Messages on open streams have no header block, and so use no work unit.
        cost = max(cost, self._data_frames * REQUEST_COST)
        # Pings and window updates are exempt from `LONE_COST`, because each watch event can cause them.
        return max(cost, LONE_COST) if cost else REQUEST_COST

    def _count_input(self) -> None:
        account = self.account
        if not account.closed:
            unread = CONNECTION_WINDOW_BYTES - self._receive_window - self._unacknowledged
            account.set_input(unread + len(self._received) + len(self._block))
        if account.closed:
            # Free the input now, because many more connections may be read before this one is reported as lost.
            self.closed, self._received = True, b""
            self._block.clear()
            self._cancel_all()

    def _process_batch(self) -> int:
        """Process more received data when the scheduler allows it. Return the cost."""
        if self.closed or self.account.closed:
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
        """If the work budget is used up, schedule the unprocessed input for later, and stop reading until then."""
        deferred = self._budget <= 0 and not self.closed
        if deferred:
            self.load.scheduler.floods.defer(self._process_batch)
        if deferred != self._deferred:
            self._deferred = deferred
            self._update_reading()

    def resume_writing(self) -> None:
        if self._output_full:
            self._start_frame_timer()
        super().resume_writing()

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
        self._data_frames += 1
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
        elif stream.unread_bytes and stream.untouched and not self.account.may_buffer(stream.unread_bytes):
            self.load.memory.refused_calls += 1
            self.reset(stream, ErrorCode.REFUSED_STREAM, size)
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
        decoded = self._header_reader.request(block)
        if decoded is None:
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream_id, ErrorCode.PROTOCOL_ERROR))
            return
        if self.shutting_down:
            # Our GOAWAY told the client that this request is not processed; it retries on another connection.
            return
        self.account.identify(decoded.request.headers)
        header_bytes = decoded.header_bytes
        allocation = Allocation(self.account, Priority.SMALL, lasts=True) if header_bytes > SMALL_HEADER_BYTES else None
        # Divide instead of doubling the limit, because mypyc multiplies large integers slowly.
        if (
            (len(self._streams) + len(self._running)) // 2 >= self._max_streams
            or len(self._streams) >= self._max_streams
            or (allocation is not None and not allocation.try_resize(HEADER_COPIES * header_bytes))
        ):
            self.load.memory.refused_calls += 1
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream_id, ErrorCode.REFUSED_STREAM))
            return
        self._last_started = stream_id
        stream = Stream(self, stream_id, STREAM_WINDOW_BYTES, decoded)
        stream.header_allocation = allocation
        self._streams[stream_id] = stream
        self.new_requests.append(stream)
        if flags & frames.END_STREAM:
            self._end_request(stream)

    def _receive_trailers(self, flags: int, stream_id: int, block: bytes) -> None:
        """End a request. The block is decoded even if the stream is closed, because it may change the HPACK table."""
        valid = self._header_reader.trailers(block)
        stream = self._streams.get(stream_id)
        if stream is None:
            # Ignore valid trailers, which may have been on their way when we closed the stream. Anything else is a new
            # request whose stream ID is not higher than all earlier ones (RFC 9113, section 5.1.1). If we ignored it,
            # its client would wait forever.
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
        self.load.scheduler.input.spend(TASK_COST)
        self._cancel(stream)

    def _receive_ping(self, flags: int, payload: bytes) -> None:
        if not flags & frames.ACK:
            if self._pings.too_many(self._loop.time(), (self._last_started, self._sent_bytes())):
                raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
            if payload == GRPC_GO_BDP_PING and self._bdp_timer is None:
                self._delay_bdp_ping()
            else:
                self.write_frames(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif payload == GOAWAY_PING and self._goaway_timer is not None:
            self._refuse_requests()

    def _sent_bytes(self) -> int:
        return self._total_window - self._window

    def _delay_bdp_ping(self) -> None:
        self._bdp_sample_small = self._sent_bytes() - self._bdp_sample_start < BDP_SAMPLE_BYTES
        if self._bdp_sample_small:
            self._bdp_timer = self._loop.call_later(IDLE_BDP_PING_SECONDS, self._answer_bdp_ping)
        elif self._bdp_sample_start:
            self._bdp_timer = self._loop.call_later(self._bdp_seconds, self._answer_bdp_ping)
        else:
            self._bdp_timer = self._loop.call_later(FIRST_BDP_PING_SECONDS, self._check_first_ping, self._sent_bytes())

    def _check_first_ping(self, sent_before: int) -> None:
        """Answer the first BDP ping now, if the second will beat its record and leave a window for a busy member."""
        # grpc-go opens the window of a stream for the whole message, of which only a part is queued here.
        waiting = sum([self._initial_window + stream.window_offset for stream in self._ready])
        first_rate = (self._sent_bytes() - sent_before) / FIRST_BDP_PING_SECONDS
        # It divides a sample by the mean of the round trips so far.
        second_rate = waiting / ((FIRST_BDP_PING_SECONDS + SECOND_BDP_PING_SECONDS) / 2)
        if waiting >= LARGE_RESPONSE_BYTES and second_rate > first_rate:
            self._answer_bdp_ping()
            self._bdp_seconds = SECOND_BDP_PING_SECONDS
        else:
            self._bdp_timer = self._loop.call_later(BDP_PING_SECONDS - FIRST_BDP_PING_SECONDS, self._answer_bdp_ping)

    def _output_written(self) -> None:
        if self._bdp_sample_small and self._sent_bytes() - self._bdp_sample_start >= BDP_SAMPLE_BYTES:
            assert self._bdp_timer is not None
            self._bdp_timer.cancel()
            self._delay_bdp_ping()

    def _answer_bdp_ping(self) -> None:
        self._bdp_timer, self._bdp_sample_small, self._bdp_sample_start = None, False, self._sent_bytes()
        self._bdp_seconds = BDP_PING_SECONDS
        self.write_frames(frames.frame(frames.PING, frames.ACK, 0, GRPC_GO_BDP_PING))

    def _receive_goaway(self, last_stream: int) -> None:
        """Close the connection after the last response, because the client sends no more requests."""
        self._refuse_requests()

    # Requests

    def _start_or_pace(self) -> None:
        """Start the new requests, unless all are streams and many other connections are opening streams as well.

        After a member has failed, thousands of clients open their watches again at once. Unary calls, and messages on
        open streams such as lease renewals, overtake them. Calls of `ServerLoad.paced_paths` count as streams.

        The requests of a connection start in order, so one that overtakes the others takes the earlier ones along.
        """
        new = self.new_requests
        if len(new) > MAX_PACED_REQUESTS or not all(self._may_wait(stream) for stream in new):
            self.start_requests()
            return
        for stream in new:
            group = self.load.group_for(stream.request.path)
            if self.new_requests and group not in self._groups:
                self._groups.append(group)
                group.run(partial(self._start_paced, group))

    def _may_wait(self, stream: Stream) -> bool:
        if stream.request_ended and stream.request.path not in self.load.paced_paths:
            return False
        return stream.unread_bytes <= MAX_PACED_BYTES

    def _start_paced(self, group: Group) -> int:
        self._groups.remove(group)
        cost = STREAM_COST * sum(not stream.closed for stream in self.new_requests)
        if self.closed:
            self.new_requests = []
        else:
            self.start_requests()
        return cost

    def start_requests(self) -> None:
        """Run the application for new requests, except for those that the client has already reset."""
        new, self.new_requests = self.new_requests, []
        self.last_request_time = self._loop.time()
        for stream in new:
            if stream.closed:
                continue
            self._running.add(stream)
            if (work := self._app.start(stream)) is not None:
                self.load.scheduler.input.spend(TASK_COST)
                stream.run(work)

    def finished(self, stream: Stream) -> None:
        """Forget a stream after the application has finished."""
        self._running.discard(stream)
        if self._lost and not self._running:
            self._on_close(self)
        if self.shutting_down:
            self.close_if_finished()

    def consume(self, stream: Stream, size: int) -> None:
        """Return the flow-control window for request data that the application has read (WINDOW_UPDATE)."""
        self._acknowledge(size)
        stream.unacknowledged += size
        # Return it in small steps: on a long link, whatever is held back is missing from every round trip.
        if stream.unacknowledged >= STREAM_WINDOW_BYTES // 16 and not stream.request_ended:
            stream.receive_window += stream.unacknowledged
            self.write_frames(frames.number_frame(frames.WINDOW_UPDATE, stream.id, stream.unacknowledged))
            stream.unacknowledged = 0

    def _acknowledge(self, size: int) -> None:
        """Give `size` bytes back to the connection's receive window. Updates are sent once half of it is due."""
        self._unacknowledged += size
        if self.account.input_bytes:
            self.account.set_input(max(0, self.account.input_bytes - size))
        if self._unacknowledged >= CONNECTION_WINDOW_BYTES // 2:
            self._return_window(self._unacknowledged)

    def _return_window(self, size: int) -> None:
        self._receive_window += size
        self._unacknowledged -= size
        self.write_frames(frames.number_frame(frames.WINDOW_UPDATE, 0, size))

    def response_sent(self, stream: Stream) -> None:
        """Close a stream whose response is complete, and tell the client to stop sending the request."""
        if not stream.request_ended:
            self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, ErrorCode.NO_ERROR))
        self._close_stream(stream)
        if not (self._streams or self._corked):
            # Write immediately: no other stream is open whose response could share the write.
            self._write_output()

    def reset(self, stream: Stream, code: ErrorCode, discarded: int = 0) -> None:
        """Reset a stream and cancel its request; `discarded` is the size of data received for it but not kept."""
        self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, code))
        self._acknowledge(discarded)
        self._cancel(stream)

    def _cancel(self, stream: Stream) -> None:
        self._close_stream(stream)
        _cancel_task(stream)

    def _cancel_all(self) -> None:
        streams = list(self._streams.values())
        for stream in streams:
            self._close_stream(stream)
        self.load.scheduler.end_calls(streams, _cancel_task)

    def _close_stream(self, stream: Stream) -> None:
        self._streams.pop(stream.id, None)
        if stream.unread_bytes:
            self._acknowledge(stream.unread_bytes)
        stream.close()
        if self.shutting_down:
            self._loop.call_soon(self.close_if_finished)

    # Shutdown

    def shutdown(self) -> None:
        """Send the client away, and close the connection after the last response. Safe to call twice.

        The first GOAWAY excludes no request, because a proxy cannot repeat those that are on their way. The final one
        follows after a round trip (RFC 9113, section 6.8).
        """
        self.send_preface()
        if not (self.closed or self.shutting_down) and self._goaway_timer is None:
            self._goaway_timer = self._loop.call_later(GOAWAY_SECONDS, self._refuse_requests)
            self.write_frames(frames.goaway(frames.STREAM_MASK, ErrorCode.NO_ERROR))
            self.write_frames(frames.frame(frames.PING, 0, 0, GOAWAY_PING))

    def _refuse_requests(self) -> None:
        if not (self.closed or self.shutting_down):
            self.shutting_down = True
            self.write_frames(frames.goaway(self._last_started, ErrorCode.NO_ERROR))
        self.close_if_finished()

    def close_if_finished(self) -> None:
        """Close a connection that is shutting down, unless it has requests."""
        if self.shutting_down and not (self.closed or self._streams or self._running):
            self._close()

    def abort(self) -> None:
        """Cancel all requests, and close the socket without sending what waits."""
        for stream in tuple(self._running):
            self._cancel(stream)
        if self._transport is not None:
            self._transport.abort()

    def _fail(self, error: ProtocolError) -> None:
        client = self._transport and address_of(self._transport, "peername")
        logger.debug("closing the connection of %s: %s", client, error)
        self.send_preface()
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


def _cancel_task(stream: Stream) -> None:
    if stream.task is not None:
        stream.task.cancel()
