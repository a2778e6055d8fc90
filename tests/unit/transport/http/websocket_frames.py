"""The handshake and frames of a WebSocket client, and an application that accepts them."""

from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.websocket import WebSocket

UPGRADE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def frame(opcode: int, data: bytes = b"", *, last: bool = True) -> bytes:
    """Encode a frame, masked with zeros."""
    return bytes([opcode | (0x80 if last else 0), 0x80 | len(data)]) + bytes(4) + data


async def accept(exchange: Exchange) -> None:
    assert isinstance(exchange, WebSocket)
    exchange.accept()
    while True:
        await exchange.read()
