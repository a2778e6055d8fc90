"""Valid HTTP conversations that fuzzers mutate, and the check that a connection survives them."""

from raftkv.transport.http import frames
from raftkv.transport.http.exchange import Exchange
from tests.unit.transport.http.memory import GET, POST, App, Client, plain, read_all, run_iterations


async def mixed(exchange: Exchange) -> None:
    """Read the request or not, and respond with much data or little."""
    kind = len(exchange.request.headers) % 3
    if kind == 0:
        await read_all(exchange)
    else:
        await plain(b"x" * (100_000 if kind == 1 else 1))(exchange)


async def converse(chunks: list[bytes]) -> None:
    """Send these chunks. Then the connection must be closed or answer a ping, and leave nothing behind when it is
    lost."""
    app = App(mixed)
    client = Client(app)
    for chunk in chunks:
        client.send(chunk)
        await run_iterations(1)
    await run_iterations(3)
    connection = client.connection
    if not client.transport.ended and not connection._received and not connection._block_stream:
        client.received()
        client.send(frames.frame(frames.PING, 0, 0, b"are you "))
        await run_iterations()
        assert any(f.kind == frames.PING and f.payload == b"are you " for f in client.received())
    client.received()
    assert len(connection._received) < frames.FRAME_BYTES + 9
    client.transport.abort()
    await run_iterations(10)
    assert (client.forgotten, app.ended) == (1, len(app.requests))
    assert not connection._streams
    assert not connection._running


def conversation(client: Client) -> bytes:
    """Return the frames of a valid client."""
    return b"".join(
        [
            client.headers(1, GET),
            client.headers(3, [*POST, ("content-length", "5")], end=False),
            frames.frame(frames.DATA, frames.END_STREAM, 3, b"hello"),
            frames.frame(frames.DATA, 0x8, 3, b"\x03late\0\0\0"),
            frames.settings([(frames.INITIAL_WINDOW_SIZE, 100), (frames.HEADER_TABLE_SIZE, 0)]),
            client.headers(5, [*GET, ("x", "y")]),
            frames.number_frame(frames.WINDOW_UPDATE, 5, 100_000),
            frames.number_frame(frames.WINDOW_UPDATE, 0, 100_000),
            frames.frame(frames.PING, 0, 0, bytes(8)),
            client.headers(7, POST, end=False),
            frames.number_frame(frames.RST_STREAM, 7, 8),
            frames.frame(frames.HEADERS, 0, 9, b"\x82\x86"),
            frames.frame(frames.CONTINUATION, frames.END_HEADERS, 9, b"\x84"),
        ]
    )


REQUESTS = (
    b"POST /a?b=%20 HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello"
    b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    b"3\r\nabc\r\n0\r\nx: y\r\n\r\n"
    b"HEAD http://x/ HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.0\r\nHost: x\r\n\r\n"
)
