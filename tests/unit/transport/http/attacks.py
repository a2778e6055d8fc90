"""The bytes that hostile clients send."""

from raftkv.transport.http import frames
from tests.unit.transport.http.memory import GET, POST
from tests.unit.transport.http.sockets import requests

ONE_BYTE_CONTINUATIONS = frames.frame(frames.HEADERS, 0, 1, b"\0") + frames.frame(frames.CONTINUATION, 0, 1, b"\0") * (
    300 << 10
)
FLOODS = {
    "continuations": ONE_BYTE_CONTINUATIONS,
    "resets": requests(10_000, POST, lambda stream: frames.number_frame(frames.RST_STREAM, stream, 8)),
    "pings that nobody reads": frames.frame(frames.PING, 0, 0, bytes(8)) * 500_000,
    "settings": frames.settings([(frames.INITIAL_WINDOW_SIZE, 1), (frames.INITIAL_WINDOW_SIZE, 0)]) * 100_000,
    "empty settings that nobody reads": frames.settings([]) * 800_000,
    "requests that are none": requests(200_000, GET[1:]),
    "requests that nobody reads the answers to": requests(50_000, GET),
    "empty data": requests(1, POST) + frames.frame(frames.DATA, 0, 1) * 300_000,
    "priorities": frames.frame(frames.PRIORITY, 0, 1, bytes(5)) * 300_000,
    "unknown frames": frames.frame(99, 0, 0, bytes(100)) * 50_000,
}

ATTACKS = {
    **FLOODS,
    "closed windows": frames.settings([(frames.INITIAL_WINDOW_SIZE, 0)]) + requests(5_000, GET),
    "handshakes": b"\x16\x03\x01",
    "slow headers": frames.frame(frames.HEADERS, 0, 1, bytes(16_000)),
}
