"""An HTTP server on a real port, and clients that use raw sockets."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable

import hpack

from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer, Tls, frames
from raftkv.transport.http.exchange import Application
from tests.support.serving import http_server

WAIT_SECONDS = 90.0
HANDSHAKE = frames.PREFACE + frames.settings([])


@contextlib.asynccontextmanager
async def serving(app: Application, tls: Tls | None = None) -> AsyncIterator[HttpServer]:
    server = http_server(app, listen("127.0.0.1", 0), grace_seconds=1.0, tls=tls)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()


@contextlib.asynccontextmanager
async def connect(server: HttpServer, receive_bytes: int = 1 << 16) -> AsyncIterator[socket.socket]:
    """Open a connection that only reads when the test does."""
    host, port = server.address.rsplit(":", 1)
    with socket.socket() as dialling:
        dialling.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        dialling.setblocking(False)
        await asyncio.get_running_loop().sock_connect(dialling, (host, int(port)))
        yield dialling


async def get(server: HttpServer) -> bytes:
    """Return the response to a normal client."""
    reader, writer = await asyncio.open_connection(*server.address.split(":"))
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    answer = await reader.read()
    writer.close()
    return answer


async def send_all(dialling: socket.socket, data: bytes) -> None:
    """Send everything, unless the server closes the connection."""
    with contextlib.suppress(ConnectionError):
        await asyncio.get_running_loop().sock_sendall(dialling, data)


async def read_to_end(dialling: socket.socket) -> bytes:
    """Read until the connection ends."""
    found, loop = b"", asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        while data := await loop.sock_recv(dialling, 1 << 18):
            found += data
    return found


def requests(count: int, headers: list[tuple[str, str]], then: Callable[[int], bytes] = lambda stream: b"") -> bytes:
    encoder = hpack.Encoder()
    return b"".join(
        frames.frame(frames.HEADERS, frames.END_HEADERS, stream, encoder.encode(headers)) + then(stream)
        for stream in range(1, 2 * count, 2)
    )
