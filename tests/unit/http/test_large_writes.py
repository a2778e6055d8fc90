"""Large responses: their frames, the order of streams, and the bytes that wait for a slow client."""

import asyncio
import random

import pytest

from raftkv.http import frames
from raftkv.http.http2 import _WRITE_BYTES
from tests.unit.http.memory import GET, App, Client, plain, run_iterations


def client_of(body: bytes, window: int) -> Client:
    client = Client(App(plain(body)), settings=[(frames.INITIAL_WINDOW_SIZE, window)])
    client.send(frames.frame(frames.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big")))
    return client


@pytest.mark.parametrize("size", [edge + by for edge in (2 * frames.FRAME_BYTES, _WRITE_BYTES) for by in (-1, 0, 1)])
def test_a_large_response_is_split_into_frames(size: int) -> None:
    async def scenario() -> None:
        body = random.Random(size).randbytes(size)
        client = client_of(body, size)
        client.send(client.headers(1, GET))
        await run_iterations()
        data = [frame for frame in client.received() if frame.kind == frames.DATA]
        assert b"".join(frame.payload for frame in data) == body
        assert max(len(frame.payload) for frame in data) == frames.FRAME_BYTES
        assert [frame.flags for frame in data] == [0] * (len(data) - 1) + [frames.END_STREAM]

    asyncio.run(scenario())


def test_competing_streams_send_one_frame_each() -> None:
    async def scenario() -> None:
        client = client_of(bytes(4 * frames.FRAME_BYTES), 0)
        client.send(client.headers(1, GET), client.headers(3, GET))
        await run_iterations()
        client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, 1 << 20)]))
        await run_iterations()
        data = [frame for frame in client.received() if frame.kind == frames.DATA and frame.payload]
        assert [frame.stream for frame in data] == [1, 3] * 4

    asyncio.run(scenario())


def test_a_write_exceeds_its_limit_by_at_most_one_frame() -> None:
    async def scenario() -> None:
        client = client_of(bytes(_WRITE_BYTES - 1000), 1 << 20)
        client.transport.stuck, client.transport.waiting = True, 256 << 10
        client.send(*(client.headers(stream, GET) for stream in (1, 3, 5)))
        await run_iterations()
        assert len(client.transport.written) <= _WRITE_BYTES + frames.FRAME_BYTES + 1000

    asyncio.run(scenario())
