"""A fuzz target for `TlsTransport`.

Random bytes never pass a handshake. So an input is a script for two real clients, their server and the network between
them, which splits and damages records. Keys are random, so a failure may need several attempts to recur.
"""

import asyncio
import functools
import itertools
import ssl
import tempfile
from contextlib import suppress
from pathlib import Path

from raftkv.transport.http import Tls
from raftkv.transport.http.tls_transport import RECORD_BYTES, TlsTransport
from tests.support.certificates import DAY, Authority, trusting
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.network import run
from tests.unit.fuzz.target import Target
from tests.unit.transport.http import memory

END, EXCHANGE, DELIVER, REQUEST, RESPOND, PAUSE, FLIP, INSERT, NOTIFY, CLOSE, DISCONNECT = range(11)
SIZES = (1, 5, 100, RECORD_BYTES - 1, RECORD_BYTES + 1, 40_000)
PLAINTEXT = bytes(range(251)) * 200


@functools.cache
def contexts(version: ssl.TLSVersion) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts of the server and the client."""
    with tempfile.TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        authority.renew(365 * DAY)
        certificate, key = authority.issue("server", left=365 * DAY)
        return Tls(certificate=certificate, key=key, maximum=version).context(), trusting(authority.file)


class Connection(asyncio.Protocol):
    """Both ends of a connection, and the protocol above the server's end."""

    def __init__(self, choices: Choices, shared: ssl.MemoryBIO) -> None:
        server, client = contexts(choices.choose((ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2)))
        self.reaction = choices.choose((END, RESPOND, CLOSE, DISCONNECT))
        """The step that the protocol takes from within `data_received`."""
        self.choices, self.socket = choices, memory.Transport()
        self.socket.protocol = asyncio.Protocol()
        self.server = TlsTransport(self.socket, server, shared)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = client.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")
        self.in_transit = bytearray()
        self.requested = self.received = self.responded = self.read = b""
        self.made = self.lost = 0
        self.connected = self.damaged = self.paused = self.saw_close_notify = False
        self.endings: set[int] = set()
        self.run_client()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.made += 1

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost += 1

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False

    def data_received(self, data: bytes) -> None:
        assert not self.server.is_closing(), "data after the end"
        self.received += data
        self.run_server(self.reaction, data)

    def run_client(self) -> None:
        self.incoming.write(self.socket.written)
        self.socket.written.clear()
        try:
            if not self.connected:
                self.client.do_handshake()
                self.connected = True
            with suppress(ssl.SSLZeroReturnError):
                while data := self.client.read(RECORD_BYTES):
                    self.read += data
            self.saw_close_notify = True
        except ssl.SSLError as error:
            if not self.damaged and not isinstance(error, ssl.SSLWantReadError):
                raise
        self.in_transit += self.outgoing.read()

    def run_server(self, kind: int, data: bytes) -> None:
        if kind == RESPOND:
            self.responded += b"" if self.server.is_closing() else data
            self.server.write(data)
        elif kind == PAUSE and not self.server.is_closing():
            paused = not self.paused
            (self.server.pause_writing if paused else self.server.resume_writing)()
            (self.server.pause_reading if paused else self.server.resume_reading)()
            assert (self.paused, self.socket.reading) == (paused, not paused)
        elif kind == CLOSE:
            self.endings.add(kind)
            self.server.close()
        elif kind == DISCONNECT:
            self.endings.add(kind)
            (self.server.eof_received if len(data) % 2 else self.server.abort)()
            self.socket.close()

    def deliver(self, size: int) -> None:
        data, self.in_transit = bytes(self.in_transit[:size]), self.in_transit[size:]
        if self.socket.closing or not data:
            return
        if self.made:
            self.server.data_received(data)
            return
        try:
            complete = self.server.handshake(data)
        except ssl.SSLError:
            assert self.damaged
            self.server.abort()
        else:
            if complete:
                self.server.start(self)

    def step(self, kind: int, number: int) -> None:
        data = PLAINTEXT[number : number + SIZES[number % len(SIZES)]]
        at = len(self.in_transit) * number // 256
        if kind in (EXCHANGE, DELIVER):
            self.deliver(len(self.in_transit if kind == EXCHANGE else data))
        elif kind == FLIP and self.in_transit:
            self.damaged = True
            self.in_transit[at] ^= 1 << number % 8
        elif kind == INSERT:
            self.damaged = True
            self.in_transit[at:at] = self.choices.text() or self.in_transit[:RECORD_BYTES]
        elif kind == REQUEST and self.connected and NOTIFY not in self.endings:
            with suppress(ssl.SSLError):
                self.requested += data[: self.client.write(data)]
        elif kind == NOTIFY and self.connected:
            self.endings.add(kind)
            with suppress(ssl.SSLError):
                self.client.unwrap()
        elif self.made:
            self.run_server(kind, data)
        self.run_client()

    def check(self) -> None:
        """Damage may cut the plaintext short, but never changes it. Without damage, nothing is lost."""
        for _ in range(3):
            self.step(EXCHANGE, 0)
        assert self.requested.startswith(self.received)
        assert self.responded.startswith(self.read)
        if not self.damaged:
            assert self.made
            assert self.read == self.responded
            assert self.received == self.requested or self.endings - {NOTIFY}
            assert self.server.is_closing() == bool(self.endings)
            assert self.saw_close_notify == bool(self.endings) or DISCONNECT in self.endings


def tls(data: bytes) -> None:
    """Two connections that share a buffer pass `Connection.check`, and each protocol learns of its end once."""

    async def scenario() -> None:
        choices, shared = Choices(data), ssl.MemoryBIO()
        connections = [Connection(choices, shared) for _ in range(2)]
        try:
            for kind in itertools.islice(iter(choices.byte, END), 64):
                choices.choose(connections).step((kind - 1) % DISCONNECT + 1, choices.byte())
                assert not shared.pending, "records are left for another connection"
            for connection in connections:
                connection.check()
        finally:
            for connection in connections:
                connection.socket.abort()
            await memory.run_iterations(2)
        assert all(connection.lost == connection.made for connection in connections)

    run(scenario())


def seeds() -> tuple[bytes, ...]:
    start = (EXCHANGE, REQUEST, EXCHANGE, REQUEST, DELIVER, RESPOND, PAUSE, PAUSE, REQUEST)
    return tuple(
        bytes((0, 1, 1, 0)) + b"".join(bytes((kind, 0, 4, kind, 1, 2)) for kind in (*start, end, EXCHANGE, RESPOND))
        for end in (REQUEST, FLIP, INSERT, NOTIFY, CLOSE, DISCONNECT)
    )


TARGETS = (Target("tls", tls, seeds(), 512),)
