"""Large responses: their frames, the order of streams, and the bytes that wait for a slow client."""

import asyncio
import random

import pytest

from raftkv.load.policy import ITERATION_BYTES
from raftkv.transport.http import frames
from raftkv.transport.http.connection import (
    BDP_PING_SECONDS,
    BDP_SAMPLE_BYTES,
    FIRST_BDP_PING_SECONDS,
    GRPC_GO_BDP_PING,
    IDLE_BDP_PING_SECONDS,
    SECOND_BDP_PING_SECONDS,
)
from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.http2 import _WRITE_BYTES
from tests.support.budgets import server_load
from tests.unit.transport.http.memory import GET, App, Client, plain, run_iterations


def client_of(body: bytes, window: int) -> Client:
    client = Client(App(plain(body)), settings=[(frames.INITIAL_WINDOW_SIZE, window)])
    client.send(frames.frame(frames.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big")))
    return client


@pytest.mark.parametrize("size", [edge + by for edge in (2 * frames.FRAME_BYTES, _WRITE_BYTES) for by in (-1, 0, 1)])
async def test_a_large_response_is_split_into_frames(size: int) -> None:
    body = random.Random(size).randbytes(size)
    client = client_of(body, size)
    client.send(client.headers(1, GET))
    await run_iterations()
    data = [frame for frame in client.received() if frame.kind == frames.DATA]
    assert b"".join(frame.payload for frame in data) == body
    assert max(len(frame.payload) for frame in data) == frames.FRAME_BYTES
    assert [frame.flags for frame in data] == [0] * (len(data) - 1) + [frames.END_STREAM]


async def test_competing_streams_send_one_frame_each() -> None:
    client = client_of(bytes(4 * frames.FRAME_BYTES), 0)
    client.send(client.headers(1, GET), client.headers(3, GET))
    await run_iterations()
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, 1 << 20)]))
    await run_iterations()
    data = [frame for frame in client.received() if frame.kind == frames.DATA and frame.payload]
    assert [frame.stream for frame in data] == [1, 3] * 4


async def test_a_write_exceeds_its_limit_by_at_most_one_frame() -> None:
    client = client_of(bytes(_WRITE_BYTES - 1000), 1 << 20)
    client.transport.stuck, client.transport.waiting = True, 256 << 10
    client.send(*(client.headers(stream, GET) for stream in (1, 3, 5)))
    await run_iterations()
    assert len(client.transport.written) <= _WRITE_BYTES + frames.FRAME_BYTES + 1000


@pytest.mark.parametrize(("requests", "portions"), [(0, 1), (32, 3), (100, 7)])
async def test_the_share_of_a_large_response_grows_with_other_requests(requests: int, portions: int) -> None:
    async def endless(exchange: Exchange) -> None:
        exchange.start(200, ())
        while True:
            exchange.write(bytes(ITERATION_BYTES // 4))
            await exchange.drain()

    load = server_load()
    reader = Client(App(endless), settings=[(frames.INITIAL_WINDOW_SIZE, 1 << 30)], load=load)
    reader.send(frames.number_frame(frames.WINDOW_UPDATE, 0, 1 << 30), reader.headers(1, GET))
    busy, streams = Client(App(), load=load), iter(range(1, 1 << 20, 2))
    for _ in range(8):
        busy.send(*(busy.headers(next(streams), GET) for _ in range(requests)))
        await run_iterations(1)
    assert round(len(reader.transport.written) / ITERATION_BYTES / 8) == portions
    reader.connection.abort()
    await run_iterations()


@pytest.mark.loop("virtual")
async def test_grpc_go_measures_the_round_trip_of_a_busy_member() -> None:
    """Other pings are answered immediately."""
    client = client_of(bytes(BDP_SAMPLE_BYTES), 1 << 20)
    for stream in (1, 3):
        client.send(client.headers(stream, GET))
        await run_iterations()
        client.send(*(frames.frame(frames.PING, 0, 0, payload) for payload in (GRPC_GO_BDP_PING, bytes(8))))
        await asyncio.sleep(BDP_PING_SECONDS * 0.9)
        assert [frame.payload for frame in client.received() if frame.kind == frames.PING] == [bytes(8)]
        await asyncio.sleep(BDP_PING_SECONDS * 0.2)
        assert [(frame.flags, frame.payload) for frame in client.received()] == [(frames.ACK, GRPC_GO_BDP_PING)]


@pytest.mark.parametrize(
    ("size", "read", "delays"),
    [
        (1_000_000, 150_000, [FIRST_BDP_PING_SECONDS, SECOND_BDP_PING_SECONDS, BDP_PING_SECONDS]),
        (500_000, 50_000, [BDP_PING_SECONDS] * 2),
        (2_000_000, 900_000, [BDP_PING_SECONDS] * 2),
    ],
    ids=["large", "too small for a large window", "too fast to beat"],
)
@pytest.mark.loop("virtual")
async def test_a_large_first_response_gets_its_window_sooner(size: int, read: int, delays: list[float]) -> None:
    client = Client(App(plain(bytes(size))))
    client.send(client.headers(1, GET), frames.number_frame(frames.WINDOW_UPDATE, 1, size))
    await run_iterations()
    for delay in delays:
        client.send(frames.frame(frames.PING, 0, 0, GRPC_GO_BDP_PING))
        client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, read))
        await asyncio.sleep(delay * 0.9)
        assert frames.PING not in [frame.kind for frame in client.received()]
        await asyncio.sleep(delay * 0.2)
        assert frames.PING in [frame.kind for frame in client.received()]


@pytest.mark.parametrize("more_data", [False, True])
@pytest.mark.loop("virtual")
async def test_a_bandwidth_ping_waits_while_there_is_little_to_measure(more_data: bool) -> None:
    """Until it is answered, grpc-go sends no other one, so a small message costs no ping."""

    def answered(client: Client) -> bool:
        return any(frame.kind == frames.PING for frame in client.received())

    client = client_of(bytes(BDP_SAMPLE_BYTES // 2), 1 << 20)
    client.send(client.headers(1, GET), frames.frame(frames.PING, 0, 0, GRPC_GO_BDP_PING))
    await asyncio.sleep(IDLE_BDP_PING_SECONDS / 2)
    assert not answered(client)
    if more_data:
        client.send(client.headers(3, GET))
    delay = BDP_PING_SECONDS if more_data else IDLE_BDP_PING_SECONDS / 2
    await asyncio.sleep(delay * 0.9)
    assert not answered(client)
    await asyncio.sleep(delay * 0.2)
    assert answered(client)
