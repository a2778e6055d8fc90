"""The parts of an HTTP/2 connection that servers and clients share (RFC 9113): frames, flow control and output."""

import asyncio
from collections import deque
from typing import Final

from raftkv.load.accounts import Account
from raftkv.load.policy import FRAMES_PER_WORK, MAX_OUTPUT_BYTES, SETTINGS_BYTES_PER_WORK
from raftkv.transport.http import frames
from raftkv.transport.http.frames import ErrorCode, ProtocolError

MAX_BLOCK_BYTES = 256 << 10
MAX_BLOCK_FRAMES: Final = 128
"""Maximum frames of one header block. 16 hold the largest block; a flood of tiny ones costs us more than the sender."""
_WRITE_BYTES: Final = 192 << 10
"""Buffered bytes that trigger a write to the socket."""


class SendQueue:
    """The data of one stream that flow control or the socket do not allow yet."""

    __slots__ = (
        "counts_unsent", "id", "last_flags", "queued", "stalled_since", "unsent", "unsent_bytes", "window_offset",
    )  # fmt: skip

    def __init__(self, stream_id: int) -> None:
        self.id = stream_id
        self.window_offset = 0
        """The stream's send window, relative to the connection's initial window."""
        self.unsent: list[memoryview] = []
        """Not a deque, which needs 760 bytes even when it is empty, as it is in most streams."""
        self.unsent_bytes = 0
        self.counts_unsent = True
        """Whether `unsent_bytes` count as a buffer. They do not if the response's allocation covers them."""
        self.queued = False
        self.stalled_since = 0.0
        """Loop time at which the evictor found its window closed; 0 after it has sent queued data."""
        self.last_flags = 0
        """Flags of the frame that empties the queue."""

    def data_sent(self) -> None:
        """Continue after queued data was sent."""


class Http2Connection[StreamT: SendQueue](asyncio.Protocol):
    """Processes frames, sends the data of streams as windows and the socket allow, and joins small frames into a write.

    The methods that process frames raise `ProtocolError` if the connection must end.

    Invariants:
    1. `_ready` holds, in round-robin order, every stream that has unsent data and an open window of its own. These
       streams wait only for the connection's window or for the socket.
    """

    def __init__(self, account: Account) -> None:
        """Start with the default windows of HTTP/2; `account` counts the bytes that wait for the peer."""
        self._loop = asyncio.get_running_loop()
        self.account = account
        self._transport: asyncio.Transport | None = None
        self.closed = False
        """Whether nothing is sent or processed any more."""
        self._streams: dict[int, StreamT] = {}
        self._last_stream = 0
        """Last stream that the client has opened."""
        # Received data
        self._received = b""
        self._budget = 0
        """Work units left in this event-loop iteration."""
        self._deferred = False
        """Whether a budget is used up, so that received data waits for the scheduler."""
        self._block = bytearray()
        self._block_stream = 0
        """Stream whose header block is incomplete; 0: none."""
        self._block_flags = 0
        self._block_frames = 0
        # Sent data
        self._window = self._initial_window = self._total_window = frames.DEFAULT_WINDOW
        self._initial_window_grew = False
        self._table_size_update = b""
        self._writing_paused = False
        self._output_full = False
        self._ready: deque[StreamT] = deque()
        self._output: list[bytes | memoryview] = []
        self._output_bytes = 0
        self._flush_scheduled = False
        self._corked = False
        """Whether output is being collected for one explicit write, so that no flush is scheduled."""
        self._withheld = False
        """Whether all output waits, beginning with the preface."""
        self._peer_header_bytes = 0
        """The peer's SETTINGS_MAX_HEADER_LIST_SIZE; 0: it has sent none."""

    # Socket

    def pause_writing(self) -> None:
        self._writing_paused = True

    def resume_writing(self) -> None:
        self._writing_paused = False
        self.account.set_socket(0)
        if self._output_full:
            self._output_full = False
            self._update_reading()
        self._send_ready()

    def _update_reading(self) -> None:
        assert self._transport is not None
        if not self._transport.is_closing():
            if self._output_full or self._deferred:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    # Received frames

    def _receive_frames(self, data: bytes) -> bytes:
        """Process complete frames until the budget is used up. Return the rest of the data."""
        start, size = 0, len(data)
        left = int(self._budget * FRAMES_PER_WORK)
        while size - start >= frames.FRAME_HEADER_BYTES:
            # Compiled, indexing creates no objects, unlike `frames.FRAME_HEADER.unpack_from`.
            length = data[start] << 16 | data[start + 1] << 8 | data[start + 2]
            kind, flags = data[start + 3], data[start + 4]
            stream = data[start + 5] << 24 | data[start + 6] << 16 | data[start + 7] << 8 | data[start + 8]
            if length > frames.FRAME_BYTES:
                raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, f"a frame is larger than {frames.FRAME_BYTES} bytes")
            payload = start + frames.FRAME_HEADER_BYTES
            if payload + length > size:
                break
            start = payload + length
            self._receive_frame(kind, flags, stream & frames.STREAM_MASK, data[payload:start])
            left -= 1
            if not left:
                self._budget = 0
            if self._budget <= 0:
                break
        return data[start:]

    def _receive_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block_stream and kind != frames.CONTINUATION:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a header block is interrupted by another frame")
        if kind == frames.DATA:
            self._receive_data(flags, stream_id, payload)
        elif kind == frames.HEADERS:
            self._receive_headers(flags, stream_id, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._receive_window_update(stream_id, payload)
        elif kind == frames.RST_STREAM:
            code = _number(payload)
            self._check_not_idle(stream_id)
            if (stream := self._streams.get(stream_id)) is not None:
                self._receive_reset(stream, code)
        elif kind == frames.CONTINUATION:
            self._receive_continuation(flags, stream_id, payload)
        elif kind < frames.CONTINUATION:
            self._receive_other(kind, flags, stream_id, payload)

    def _receive_other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if (kind == frames.PRIORITY) != bool(stream_id) or kind == frames.PUSH_PROMISE:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"unexpected frame of type {kind} on stream {stream_id}")
        if kind == frames.PING:
            _check_size(len(payload) == 8)
            self._receive_ping(flags, payload)
        elif kind == frames.SETTINGS:
            self._receive_settings(flags, payload)
        elif kind == frames.PRIORITY:
            _check_size(len(payload) == 5)
        else:
            _check_size(len(payload) >= 8)
            self._receive_goaway(int.from_bytes(payload[:4], "big"))

    def _check_not_idle(self, stream_id: int) -> None:
        if stream_id > self._last_stream or not stream_id & 1:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"a frame for idle stream {stream_id}")

    def _receive_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & frames.PADDED:
            payload = unpadded(payload)
        if flags & frames.HAS_PRIORITY:
            _check_size(len(payload) >= 5)
            payload = payload[5:]
        if not stream_id & 1:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"a client cannot open stream {stream_id}: it is even")
        if flags & frames.END_HEADERS:
            self._receive_block(flags, stream_id, payload)
        else:
            self._block += payload
            self._block_stream, self._block_flags, self._block_frames = stream_id, flags, 1

    def _receive_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id != self._block_stream or not stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a CONTINUATION frame without HEADERS")
        self._block += payload
        self._block_frames += 1
        endless = self._block_frames > MAX_BLOCK_FRAMES or (not payload and not flags & frames.END_HEADERS)
        if endless or len(self._block) > MAX_BLOCK_BYTES:
            raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "a header block is too large or has too many frames")
        if flags & frames.END_HEADERS:
            block = bytes(self._block)
            self._block.clear()
            self._block_stream = 0
            self._receive_block(self._block_flags, stream_id, block)

    def _receive_settings(self, flags: int, payload: bytes) -> None:
        _check_size(not (payload if flags & frames.ACK else len(payload) % frames.SETTING.size))
        if flags & frames.ACK:
            return
        self._budget -= len(payload) // SETTINGS_BYTES_PER_WORK
        for name, value in frames.SETTING.iter_unpack(payload):
            if name == frames.INITIAL_WINDOW_SIZE:
                if value > frames.MAX_WINDOW:
                    raise _window_too_large()
                self._initial_window_grew = self._initial_window_grew or value > self._initial_window
                self._initial_window = value
            elif name == frames.HEADER_TABLE_SIZE:
                if value < frames.DEFAULT_TABLE_BYTES:
                    # The next header block must confirm the smaller table (RFC 7541, section 4.2). We announce size 0,
                    # because our encoder has no dynamic table.
                    self._table_size_update = b"\x20"
            elif name == frames.MAX_HEADER_LIST_SIZE:
                self._peer_header_bytes = value
            elif (name == frames.ENABLE_PUSH and value > 1) or (
                name == frames.MAX_FRAME_SIZE and not frames.FRAME_BYTES <= value <= frames.MAX_FRAME_BYTES
            ):
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"invalid value {value} of setting {name}")
        self.write_frames(frames.frame(frames.SETTINGS, frames.ACK, 0))

    def _apply_initial_window(self) -> None:
        """Send on streams whose window grew. This visits every stream, so it is done only once per read."""
        if self._initial_window_grew:
            self._initial_window_grew = False
            for stream in self._streams.values():
                if self._initial_window + stream.window_offset > frames.MAX_WINDOW:
                    raise _window_too_large()
                self._enqueue(stream)
            self._send_ready()

    def _receive_window_update(self, stream_id: int, payload: bytes) -> None:
        size = _number(payload) & frames.STREAM_MASK
        if stream_id == 0:
            if not size:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a WINDOW_UPDATE of 0 bytes")
            self._window += size
            self._total_window += size
            if self._window > frames.MAX_WINDOW:
                raise _window_too_large()
            self._send_ready()
            return
        self._check_not_idle(stream_id)
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        if not size:
            self.reset(stream, ErrorCode.PROTOCOL_ERROR)
        elif self._initial_window + stream.window_offset + size > frames.MAX_WINDOW:
            self.reset(stream, ErrorCode.FLOW_CONTROL_ERROR)
        else:
            stream.window_offset += size
            self._enqueue(stream)
            self._send_ready()

    # Implemented by the server and the client

    def _receive_data(self, flags: int, stream_id: int, payload: bytes) -> None: ...
    def _receive_block(self, flags: int, stream_id: int, block: bytes) -> None: ...
    def _receive_reset(self, stream: StreamT, code: int) -> None: ...
    def _receive_ping(self, flags: int, payload: bytes) -> None: ...
    def _receive_goaway(self, last_stream: int) -> None: ...
    def _output_written(self) -> None: ...
    def reset(self, stream: StreamT, code: ErrorCode) -> None: ...

    # Sent frames

    def available_window(self, stream: StreamT) -> int:
        """Return how many bytes of a stream can be sent now."""
        return 0 if self._writing_paused else min(self._window, self._initial_window + stream.window_offset)

    def reserve_window(self, stream: StreamT, size: int) -> bool:
        """Take the window for one DATA frame. Return False if the frame cannot be sent now."""
        if (
            size > self._window
            or size > self._initial_window + stream.window_offset
            or size > frames.FRAME_BYTES
            or self._writing_paused
            or stream.unsent
        ):
            return False
        self._window -= size
        self.account.stalled_since = 0.0
        stream.window_offset -= size
        return True

    def header_prefix(self) -> bytes:
        """Return the table size update that the next header block must begin with, if any."""
        prefix, self._table_size_update = self._table_size_update, b""
        return prefix

    def write_frames(self, data: bytes) -> None:
        """Send frames that are not subject to flow control."""
        if self.closed:
            return
        self._output.append(data)
        self._output_bytes += len(data)
        if self._writing_paused and not self._output_full:
            assert self._transport is not None
            if self._output_bytes + self._transport.get_write_buffer_size() > MAX_OUTPUT_BYTES:
                self._output_full = True
                self._update_reading()
        self._flush_soon()

    def send(self, stream: StreamT, data: bytes) -> None:
        """Send data of a stream; queue what the windows or the socket do not allow yet."""
        size = len(data)
        if self.reserve_window(stream, size):
            self._output.append(frames.frame_header(size, frames.DATA, stream.last_flags, stream.id))
            self.write_frames(data)
            return
        stream.unsent.append(memoryview(data))
        stream.unsent_bytes += size
        if stream.counts_unsent:
            self.account.count_output(size)
        self._enqueue(stream)
        self._send_ready()

    def _enqueue(self, stream: StreamT) -> None:
        if stream.unsent and not stream.queued and self._initial_window + stream.window_offset > 0:
            stream.queued = True
            self._ready.append(stream)

    def _send_ready(self) -> None:
        """Send queued data. Competing streams take turns, one frame each."""
        ready = self._ready
        while ready and self._window > 0 and not self._writing_paused:
            stream = ready.popleft()
            stream.queued = False
            # The stream may have been reset since it was queued, or its window may have shrunk.
            if stream.unsent and self._initial_window + stream.window_offset > 0:
                room = 0 if ready else _WRITE_BYTES - self._output_bytes
                self._send_frames(stream, max(room, frames.FRAME_BYTES))
                self._enqueue(stream)
                stream.data_sent()

    def _send_frames(self, stream: StreamT, max_bytes: int) -> None:
        data = stream.unsent[0]
        size = min(len(data), self._window, self._initial_window + stream.window_offset, max_bytes)
        if size == len(data):
            del stream.unsent[0]
        else:
            stream.unsent[0] = data[size:]
        self._window -= size
        self.account.stalled_since = stream.stalled_since = 0.0
        stream.window_offset -= size
        stream.unsent_bytes -= size
        if stream.counts_unsent:
            self.account.count_output(-size)
        flags = 0 if stream.unsent else stream.last_flags
        start, full = 0, frames.frame_header(frames.FRAME_BYTES, frames.DATA, 0, stream.id)
        for end in range(frames.FRAME_BYTES, size, frames.FRAME_BYTES):
            self._output += full, data[start:end]
            start = end
        self._output += frames.frame_header(size - start, frames.DATA, flags, stream.id), data[start:size]
        self._output_bytes += size
        if self._output_bytes >= _WRITE_BYTES:
            self._write_output()
        else:
            self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._flush_scheduled and not self._corked:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        self._write_output()

    def _write_output(self) -> None:
        if self._output and not (self.closed or self._withheld):
            assert self._transport is not None
            data = b"".join(self._output)
            self._output.clear()
            self._output_bytes = 0
            if self.account.closed:
                return
            self._transport.write(data)
            if self._writing_paused:
                self.account.count_write(len(data), self._transport.get_write_buffer_size())
            self._output_written()


def unpadded(payload: bytes) -> bytes:
    """Return the payload of a frame without its padding.

    Raises:
        ProtocolError: the padding does not fit in the frame.
    """
    _check_size(bool(payload))
    padding = payload[0]
    if padding >= len(payload):
        raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a frame has more padding than payload")
    return payload[1 : len(payload) - padding]


def _number(payload: bytes) -> int:
    _check_size(len(payload) == 4)
    return int.from_bytes(payload, "big")


def _check_size(valid: bool) -> None:
    if not valid:
        raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "a frame has an invalid size")


def _window_too_large() -> ProtocolError:
    return ProtocolError(
        ErrorCode.FLOW_CONTROL_ERROR, f"a flow-control window is larger than {frames.MAX_WINDOW} bytes"
    )
