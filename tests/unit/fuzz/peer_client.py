"""A fuzz target for the client side of connections between members.

An input is a script for the server and the callers. Its frames are mostly valid, so that it gets past the parser.
"""

import asyncio
import itertools
import time
from collections import Counter, defaultdict
from contextlib import suppress

from raftkv.protocol.status import Code, StatusError
from raftkv.transport.http import frames
from raftkv.transport.peer.connection import BidiStream, UnaryConnection
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.network import run
from tests.unit.fuzz.target import Target
from tests.unit.transport.http import memory

END, CALL, CANCEL, HEADERS, MESSAGE, TRAILERS, WINDOW, SETTINGS, PAUSE, RESET, GOAWAY, PING, FRAME, BYTES = range(14)
SIZES = (0, 1, 100, frames.FRAME_BYTES, 70_000)
STATUSES = (b"0", b"14", b"17", b"-1", b"", b"9" * 5000)


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


class Script:
    """A connection, and a model of what its server has sent and allowed. The dictionaries are by stream ID."""

    def __init__(self, choices: Choices) -> None:
        self.choices = choices
        self.responses: list[bytes] = []
        self.round_trips: list[float] = []
        self.connection: BidiStream | UnaryConnection = (
            BidiStream("/s/Bidi", "peer", (), self.responses.append)
            if choices.byte() % 2
            else UnaryConnection("peer", self.round_trips.append)
        )
        self.chunk_bytes = choices.choose((1 << 20, 7, 64))
        self.socket = memory.Transport()
        self.socket.protocol = self.connection
        self.connection.connection_made(self.socket)
        self.calls: dict[int, asyncio.Task[bytes]] = {}
        self.unsent: defaultdict[int, bytes] = defaultdict(bytes)
        """What the callers have written, and the server has not received."""
        self.messages: defaultdict[int, list[bytes]] = defaultdict(list)
        self.statuses: dict[int, bytes] = {}
        """The status of each call that has ended; empty if it has none."""
        self.credit: Counter[int] = Counter()
        """Window updates minus received data (bytes). Stream 0 is the connection."""
        self.initial_window = frames.DEFAULT_WINDOW
        self.paused = False
        self.modelled = True
        """False after arbitrary bytes, whose effect the model does not know."""
        self.read_bytes = len(frames.PREFACE)

    def send(self, data: bytes) -> None:
        for at in range(0, len(data), self.chunk_bytes):
            self.connection.data_received(data[at : at + self.chunk_bytes])

    def call(self, request: bytes) -> None:
        if isinstance(self.connection, BidiStream):
            self.unsent[1] += framed(request)
            self.connection.write(request)
        elif self.connection.open:
            stream = 2 * len(self.calls) + 1
            self.unsent[stream] = framed(request)
            self.calls[stream] = asyncio.create_task(self.connection.call("/s/Unary", request, ()))

    def step(self, kind: int) -> None:
        stream, number = self.choices.choose([*self.calls] or [1]), self.choices.byte()
        size = SIZES[number % len(SIZES)]
        if kind == CALL:
            self.call((bytes(range(number + 1)) * (size // (number + 1) + 1))[:size])
        elif kind == CANCEL and self.calls:
            self.calls[stream].cancel()
            self.statuses.setdefault(stream, b"")
        elif kind == PAUSE:
            self.paused = not self.paused
            (self.connection.pause_writing if self.paused else self.connection.resume_writing)()
        elif kind in (FRAME, BYTES):
            self.modelled, data = False, self.choices.text()
            on = self.choices.choose((stream, 0, stream + 2, 2))
            self.send(data if kind == BYTES else frames.frame(number % 11, self.choices.byte(), on, data))
        elif kind in (SETTINGS, PING, GOAWAY):
            self.control(kind, number)
        elif self.calls or isinstance(self.connection, BidiStream):
            self.respond(kind, stream, number)

    def control(self, kind: int, number: int) -> None:
        if kind == SETTINGS:
            self.initial_window = SIZES[number % len(SIZES)]
            self.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, self.initial_window)]))
        elif kind == PING:
            self.send(frames.frame(frames.PING, number % 2, 0, bytes(8)))
        else:
            refused = [stream for stream in self.calls or [1] if stream > number]
            self.statuses = dict.fromkeys(refused, b"") | self.statuses
            self.send(frames.goaway(number, frames.ErrorCode.NO_ERROR))

    def respond(self, kind: int, stream: int, number: int) -> None:
        if kind == WINDOW:
            stream, size = stream * (number % 2), SIZES[number % len(SIZES)] + 1
            self.credit[stream] += size
            self.send(frames.number_frame(frames.WINDOW_UPDATE, stream, size))
        elif kind == RESET:
            self.statuses.setdefault(stream, b"")
            self.send(frames.number_frame(frames.RST_STREAM, stream, number))
        elif kind == HEADERS:
            # A status counts only in the block that ends the stream.
            self.send(frames.header_frames(frames.header_block(((b"grpc-status", b"0"),)), stream, 0))
        elif kind == MESSAGE:
            message = self.choices.text()
            if not self.messages[stream]:
                self.send(frames.header_frames(frames.header_block(((b":status", b"200"),)), stream, 0))
            if stream not in self.statuses:
                self.messages[stream].append(message)
            self.send(frames.frame(frames.DATA, 0, stream, framed(message)[:number]))
            self.send(frames.frame(frames.DATA, frames.PADDED, stream, b"\2" + framed(message)[number:] + b"\0\0"))
        elif kind == TRAILERS:
            status = STATUSES[number % len(STATUSES)]
            self.statuses.setdefault(stream, status)
            block = frames.header_block(((b"grpc-status", status), (b"grpc-message", self.choices.text())))
            self.send(frames.frame(frames.HEADERS, frames.END_STREAM, stream, block[:number]))
            self.send(frames.frame(frames.CONTINUATION, frames.END_HEADERS, stream, block[number:]))

    def window(self, stream: int) -> int:
        return min(frames.DEFAULT_WINDOW + self.credit[0], self.initial_window + self.credit[stream])

    def check_requests(self) -> None:
        """Requests arrive unchanged and in order, and exactly as far as flow control allows."""
        written = self.socket.written
        while self.read_bytes < len(written):
            high, size, kind, flags, stream = frames.FRAME_HEADER.unpack_from(written, self.read_bytes)
            self.read_bytes += frames.FRAME_HEADER_BYTES + size
            assert (high << 16) + size <= frames.FRAME_BYTES
            if kind == frames.DATA:
                assert written[self.read_bytes - size : self.read_bytes] == self.unsent[stream][:size]
                assert not self.modelled or size <= self.window(stream), "a window is exceeded"
                self.unsent[stream] = self.unsent[stream][size:]
                self.credit.subtract({0: size, stream: size})
                assert bool(flags & frames.END_STREAM) == (stream in self.calls and not self.unsent[stream])
        if self.modelled and not self.paused:
            waiting = [stream for stream, data in self.unsent.items() if data and stream not in self.statuses]
            assert all(self.window(stream) <= 0 for stream in waiting), "a request is stuck"

    def check_results(self) -> None:
        """Every call has ended. It has succeeded only if the server has said so, and then with its own response."""
        if isinstance(self.connection, BidiStream):
            code, _ = self.connection.ended.result()
            assert code in (None, *Code), f"status {code}"
            if self.modelled:
                assert (code == Code.OK, self.responses) == (self.statuses.get(1) == b"0", self.messages[1])
        for stream, call in self.calls.items():
            found = []
            with suppress(ConnectionError, StatusError, asyncio.CancelledError):
                found = [call.result()]
            succeeds = self.statuses.get(stream) == b"0" and len(self.messages[stream]) == 1
            assert not self.modelled or found == (self.messages[stream] if succeeds else [])


def peer_client(data: bytes) -> None:
    """Calls agree with the model of `Script`, and no round trip is longer than the connection has existed."""

    async def scenario() -> None:
        began, choices = time.monotonic(), Choices(data)
        script = Script(choices)
        await memory.run_iterations(1)
        try:
            for kind in itertools.islice(iter(choices.byte, END), 64):
                script.step((kind - 1) % BYTES + 1)
                await memory.run_iterations(3)
                script.check_requests()
        finally:
            choices.choose((script.socket.abort, script.connection.close))()
            await memory.run_iterations(3)
        script.check_results()
        assert script.socket.closing
        assert script.connection.ready.done()
        assert all(seconds <= time.monotonic() - began for seconds in script.round_trips), "a false round trip"

    run(scenario())


def seeds() -> tuple[bytes, ...]:
    start = (SETTINGS, 0, 2, CALL, 0, 4, CALL, 0, 2, PAUSE, 0, 0, WINDOW, 0, 9, PAUSE, 0, 0, WINDOW, 0, 4)
    ends = (
        *((TRAILERS, 0, status, 3, *b"%41") for status in range(len(STATUSES))),
        (HEADERS, 0, 0, RESET, 0, 8),
        (PING, 0, 0, PING, 0, 1, GOAWAY, 0, 1, CANCEL, 0, 0),
        (FRAME, 0, frames.HEADERS, 1, 0x8D, 0, 5, BYTES, 0, 0, 9, *frames.settings(())),
    )
    return tuple(bytes((bidi, 0, *start, MESSAGE, 0, 3, 2, *b"ok", *end)) for bidi in (0, 1) for end in ends)


TARGETS = (Target("peer_client", peer_client, seeds(), 1024),)
