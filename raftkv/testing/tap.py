"""Takes the Raft messages out of an HTTP/2 connection between two members, and puts back those that are to arrive.

All other frames pass unchanged, so members see each other's pings, errors and disconnections. Faults change the amount
of data, so the tap takes over the flow control of the stream (RFC 9113, section 5.2) towards both sides.
"""

import asyncio
import itertools
import struct
from collections.abc import Iterator
from functools import partial

from raftkv.pb import peer_pb2
from raftkv.testing.messages import Captured, MessageRouter
from raftkv.testing.pipe import Pipe
from raftkv.transport.http import frames
from raftkv.transport.http.hpack import Decoder
from raftkv.transport.http.requests import MAX_HEADER_BYTES
from raftkv.transport.peer import rpcs

_STREAM = 1
"""ID of the stream of messages or of a snapshot. Each has a connection of its own."""
_HEADER_BYTES, _FRAME_BYTES, _WINDOW_BYTES = 9, 16_384, 65_535
"""HTTP/2's size of a frame header, and its defaults for the maximum payload and for flow-control windows."""
_PREFIX = struct.Struct("!xI")
"""gRPC's prefix of a message."""
_serials = itertools.count()


class MessageTap:
    """Intercepts the Raft messages on one proxied connection between two members."""

    def __init__(self, sender: str, receiver: str, router: MessageRouter, forth: Pipe, back: Pipe) -> None:
        """Tap a connection on which no data has passed yet.

        Args:
            sender: the name of the member that opened the connection.
            receiver: the name of the member that accepted it.
            router: decides what happens to each message.
            forth: the pipe to the receiver.
            back: the pipe to the sender.
        """
        self._sender, self._receiver = sender, receiver
        self._router = router
        self._forth, self._back = forth, back
        self._preface_bytes = len(frames.PREFACE)
        self._opaque = False
        """Whether the connection uses TLS or HTTP/1.1, and so is passed on unread."""
        self._path: str | None = None
        """The method of the first call, once known. Empty after a snapshot's first part: the rest passes unread."""
        self._from_sender, self._from_receiver = bytearray(), bytearray()
        self._received, self._unsent = bytearray(), bytearray()
        self._due: list[peer_pb2.Message] = []
        self._owed_bytes = 0
        self._initial_window = _WINDOW_BYTES
        self._credit = {0: _WINDOW_BYTES, _STREAM: 0}
        """The receiver's windows (bytes) by stream ID; 0 is the connection. The stream's excludes `_initial_window`."""
        self._newest = 0

    def from_sender(self, data: bytes) -> None:
        """Handle data of the member that opened the connection."""
        passing = data[: self._preface_bytes]
        self._opaque = self._opaque or not frames.PREFACE.startswith(passing, len(frames.PREFACE) - self._preface_bytes)
        if self._opaque:
            self._forth.send(data)
            return
        self._preface_bytes -= len(passing)
        self._from_sender += data[len(passing) :]
        for kind, _, frame in _take_frames(self._from_sender):
            payload = frame[_HEADER_BYTES:]
            if kind == frames.HEADERS and self._path is None:
                self._path = dict(Decoder(MAX_HEADER_BYTES).decode(payload))[b":path"].decode()
                if self._path == rpcs.MESSAGES.path:
                    # Exempt the way back from cuts. It carries the responses to pings, without which the sender would
                    # close the connection, so a one-way cut would soon cut both directions.
                    self._back.ignore_cuts()
            elif kind == frames.DATA and self._path == rpcs.MESSAGES.path:
                self._read_messages(payload)
                continue
            elif kind == frames.DATA and self._path == rpcs.SNAPSHOT.path:
                self._read_snapshot(payload)
            passing += frame
        if passing:
            self._forth.send(passing)

    def from_receiver(self, data: bytes) -> None:
        """Handle data of the member that accepted the connection."""
        if self._opaque:
            self._back.send(data)
            return
        self._from_receiver += data
        passing = b""
        for kind, stream, frame in _take_frames(self._from_receiver):
            if kind == frames.SETTINGS:
                settings = dict(struct.iter_unpack("!HI", frame[_HEADER_BYTES:]))
                self._initial_window = settings.get(frames.INITIAL_WINDOW_SIZE, self._initial_window)
            elif kind == frames.WINDOW_UPDATE and stream in self._credit:
                self._credit[stream] += int.from_bytes(frame[_HEADER_BYTES:])
                if self._path == rpcs.MESSAGES.path:
                    continue
            passing += frame
        if passing:
            self._back.send(passing)
        self._write()

    def _read_snapshot(self, payload: bytes) -> None:
        """Report the start of a snapshot. Its parts belong to one file with one hash, so no rule applies to them."""
        if first := next(self._take_requests(payload), None):
            self._path = ""
            head = peer_pb2.SnapshotPart.FromString(first)
            if not head.offset:
                self._router.report(self._capture(head.message), "delivered")

    def _read_messages(self, payload: bytes) -> None:
        self._owed_bytes += len(payload)
        if self._owed_bytes >= _FRAME_BYTES:
            updates = (frames.number_frame(frames.WINDOW_UPDATE, stream, self._owed_bytes) for stream in self._credit)
            # Bypass the pipe's queue: its delay would limit the throughput to one small window per round trip.
            self._back.write(b"".join(updates))
            self._owed_bytes = 0
        for batch in self._take_requests(payload):
            for wire in peer_pb2.MessageBatch.FromString(batch).messages:
                message = self._capture(wire)
                self._router.route(message, partial(self._deliver, message))

    def _take_requests(self, payload: bytes) -> Iterator[bytes]:
        received = self._received
        received += payload
        while len(received) >= _PREFIX.size and len(received) >= (
            end := _PREFIX.size + _PREFIX.unpack_from(received)[0]
        ):
            yield bytes(received[_PREFIX.size : end])
            del received[:end]

    def _capture(self, wire: peer_pb2.Message) -> Captured:
        return Captured(self._sender, self._receiver, wire, next(_serials))

    def _deliver(self, message: Captured) -> None:
        if message.serial < self._newest:
            self._router.counts["overtaken", message.kind] += 1
        self._newest = max(self._newest, message.serial)
        if not self._due:
            asyncio.get_running_loop().call_soon(self._send_batch)
        self._due.append(message.wire)

    def _send_batch(self) -> None:
        batch = peer_pb2.MessageBatch(messages=self._due).SerializeToString()
        self._due.clear()
        self._unsent += _PREFIX.pack(len(batch)) + batch
        self._write()

    def _write(self) -> None:
        size = min(len(self._unsent), self._credit[0], self._credit[_STREAM] + self._initial_window)
        if size > 0:
            data = bytes(self._unsent[:size])
            del self._unsent[:size]
            for stream in self._credit:
                self._credit[stream] -= size
            chunks = (data[start : start + _FRAME_BYTES] for start in range(0, size, _FRAME_BYTES))
            self._forth.send(b"".join(frames.frame(frames.DATA, 0, _STREAM, chunk) for chunk in chunks))


def _take_frames(buffer: bytearray) -> Iterator[tuple[int, int, bytes]]:
    """Remove the complete frames from a buffer. Yield the type, the stream ID and all bytes of each."""
    while len(buffer) >= (size := _HEADER_BYTES + int.from_bytes(buffer[:3])):
        frame = bytes(buffer[:size])
        del buffer[:size]
        yield frame[3], int.from_bytes(frame[5:_HEADER_BYTES]), frame
