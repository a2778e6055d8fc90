"""Sockets to members, and HTTP/2 requests as bytes."""

import contextlib
import socket

from raftkv.transport.http import frames

GRPC = {"content-type": "application/grpc", "te": "trailers"}
HANDSHAKE = frames.PREFACE + frames.settings([]) + frames.number_frame(frames.WINDOW_UPDATE, 0, 1 << 30)


def connect(address: str, opened: contextlib.ExitStack) -> socket.socket:
    host, _, port = address.removeprefix("http://").rpartition(":")
    return opened.enter_context(socket.create_connection((host, int(port)), timeout=60))


def unfinished(path: str, fields: dict[str, str], count: int = 1, body: bytes = b"") -> bytes:
    """Return the output of a new connection with requests whose bodies do not end."""
    fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "x"} | fields
    block = frames.header_block(tuple((name.encode(), value.encode()) for name, value in fields.items()))
    chunks = [body[start : start + frames.FRAME_BYTES] for start in range(0, len(body), frames.FRAME_BYTES)]
    output = [HANDSHAKE]
    for stream in range(1, 2 * count, 2):
        output.append(frames.header_frames(block, stream, 0))
        output += [frames.frame(frames.DATA, 0, stream, chunk) for chunk in chunks]
    return b"".join(output)
