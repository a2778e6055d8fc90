"""Streams that many connections open or lose at once are spread over iterations, and other requests overtake them."""

import asyncio

import pytest

from raftkv import errors
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import (
    END_COST,
    ENDINGS,
    INPUT,
    LONE_COST,
    MAX_PACED_BYTES,
    REQUEST_COST,
    STREAM_COST,
    STREAMS,
    Limits,
)
from raftkv.protocol.status import Code
from raftkv.transport.grpc import Context, Method, Requests
from raftkv.transport.http import ServerLoad, frames
from tests.support.budgets import server_load
from tests.support.serving import grpc_app
from tests.unit.transport.http.memory import GET, POST, App, Client, run_iterations, wait

pytestmark = pytest.mark.deadline(90)

PER_ITERATION = STREAMS.growth * STREAMS.cost / STREAM_COST
SLICE_CALLS = ENDINGS.cost // END_COST
CLIENTS = 100


def crowd(app: App, load: ServerLoad) -> list[Client]:
    """Return clients that have each just opened a stream."""
    clients = [Client(app, load=load) for _ in range(CLIENTS)]
    for client in clients:
        client.send(client.headers(1, POST, end=False))
    return clients


async def read_crowd(load: ServerLoad) -> None:
    """Wait until the input of a crowd has been read. Most of its streams still wait then."""
    while load.scheduler.input.left < INPUT.cost // 2:
        await run_iterations(1)
    assert len(load.scheduler.streams.waiting) > CLIENTS // 2


async def test_streams_start_and_end_in_slices() -> None:
    app = App(wait)
    clients = crowd(app, server_load())
    while (before := len(app.requests)) < CLIENTS:
        await run_iterations(1)
        assert len(app.requests) - before <= PER_ITERATION
    for client in clients:
        client.transport.abort()
    while (before := app.ended) < CLIENTS:
        await run_iterations(1)
        assert app.ended - before <= PER_ITERATION
    await run_iterations()
    assert all(client.forgotten == 1 for client in clients)


async def test_the_streams_of_one_lost_connection_end_in_slices() -> None:
    app = grpc_app({"/s/Plain": (method := Method.client_stream(read_forever))})
    client, streams = Client(app), 3 * SLICE_CALLS
    client.send(*[client.headers(2 * number + 1, call("/s/Plain"), end=False) for number in range(streams)])
    while method.calls.started < streams:
        await run_iterations(1)
    client.transport.abort()
    while (before := method.calls.handled[Code.CANCELED]) < streams:
        await run_iterations(1)
        assert method.calls.handled[Code.CANCELED] - before <= SLICE_CALLS
    await run_iterations()
    assert client.forgotten == 1


async def send_bursts(load: ServerLoad) -> list[bytes]:
    """Send 50 messages on an open stream of each client. Return the list to which the handlers append them."""
    handled: list[bytes] = []

    async def handle(requests: Requests, context: Context) -> bytes:
        while True:
            handled.append(await anext(requests))

    method = Method.client_stream(handle)
    app = grpc_app({"/s/Plain": method}, load=load)
    clients = [Client(app, load=load) for _ in range(CLIENTS)]
    for client in clients:
        client.send(client.headers(1, call("/s/Plain"), end=False))
    while method.calls.started < CLIENTS:
        await run_iterations(1)
    for client in clients:
        client.send(frames.frame(frames.DATA, 0, 1, bytes(5) * 50))
    return handled


@pytest.mark.parametrize("busy", [False, True])
@pytest.mark.parametrize("streams", [1, 50])
async def test_a_socket_read_pays_for_each_data_frame_but_at_least_the_minimum(streams: int, busy: bool) -> None:
    load, ids = server_load(), range(1, 2 * streams, 2)
    method = Method.client_stream((lambda *_: asyncio.Event().wait()) if busy else read_forever)
    client = Client(grpc_app({"/s/Plain": method}, load=load), load=load)
    client.send(*[client.headers(stream, call("/s/Plain"), end=False) for stream in ids])
    await run_iterations()
    for _ in range(2):
        before = load.scheduler.input.spent
        client.send(*[frames.frame(frames.DATA, 0, stream, bytes(5)) for stream in ids])
        # Queueing a message costs one more unit.
        assert load.scheduler.input.spent - before == max(LONE_COST, streams * REQUEST_COST) + streams
    before = load.scheduler.input.spent
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, 1))
    assert 0 < load.scheduler.input.spent - before < LONE_COST


async def test_many_messages_on_many_streams_are_spread_over_iterations() -> None:
    handled = await send_bursts(server_load())
    await run_iterations(1)
    assert len(handled) <= 2 * 200, "the share of an idle group, and its first renewal"
    while (before := len(handled)) < 50 * CLIENTS:
        await run_iterations(1)
        # A slice allows 200 messages, and can overrun by one burst of 50.
        assert len(handled) - before <= 200 + 50


async def test_splitting_bursts_counts_as_work_for_new_data() -> None:
    load = server_load()
    handled = await send_bursts(load)
    assert load.scheduler.input.waiting
    while len(handled) < 50 * CLIENTS:
        await run_iterations(1)


async def test_new_data_overtakes_bursts_of_messages() -> None:
    load = server_load()
    other = Client(App(), load=load)
    handled = await send_bursts(load)
    await run_iterations(3)
    other.send(other.headers(1, GET))
    await run_iterations(1)
    assert other.status(1) == "200"
    assert 0 < len(handled) < 50 * CLIENTS
    while len(handled) < 50 * CLIENTS:
        await run_iterations(1)


async def test_complete_requests_overtake_waiting_streams() -> None:
    load = server_load()
    app = App(wait)
    clients = crowd(app, load)
    await read_crowd(load)
    whole, split = Client(App(), load=load), Client(App(), load=load)
    whole.send(whole.headers(1, GET))
    split.send(split.headers(1, POST, end=False))
    split.send(frames.frame(frames.DATA, frames.END_STREAM, 1))
    await run_iterations(1)
    assert whole.status(1) == split.status(1) == "200"
    assert len(app.requests) < len(clients)
    while len(app.requests) < CLIENTS:
        await run_iterations(1)


def call(path: str) -> list[tuple[str, str]]:
    return [*POST[:2], (":path", path), *POST[3:], ("content-type", "application/grpc")]


async def read_forever(requests: Requests, context: Context) -> bytes:
    async for _ in requests:
        pass
    return b""


@pytest.mark.parametrize("second", ["urgent", "large"])
async def test_an_urgent_or_large_request_overtakes_waiting_streams_and_keeps_its_order(second: str) -> None:
    load, app = server_load(urgent_paths=frozenset({"/urgent"})), App(wait)
    crowd(App(wait), load)
    await read_crowd(load)
    client = Client(app, load=load)
    client.send(client.headers(1, call("/first"), end=False))
    client.send(client.headers(3, call(f"/{second}"), end=False))
    if second == "large":
        client.send(frames.frame(frames.DATA, 0, 3, bytes(MAX_PACED_BYTES + 1)))
    await run_iterations(1)
    assert [request.path for request in app.requests] == ["/first", f"/{second}"]
    while load.scheduler.streams.waiting:
        await run_iterations(1)
    assert len(app.requests) == 2


async def test_a_drain_ends_urgent_streams_without_waiting_for_the_others() -> None:
    load = server_load(urgent_paths=frozenset({"/s/Urgent"}))
    methods = {path: Method.client_stream(read_forever) for path in ("/s/Plain", "/s/Urgent")}
    app = grpc_app(methods, load=load)
    client = Client(app, load=load)
    client.send(client.headers(1, call("/s/Plain"), end=False), client.headers(3, call("/s/Urgent"), end=False))
    await run_iterations()
    for _ in range(20):
        load.scheduler.streams.run(lambda: STREAMS.cost)
    app.end_streams(lambda *_: True, errors.LeaderChanged)
    await run_iterations()
    assert client.resets() == [(3, 0)]
    await run_iterations(25)
    assert client.resets() == [(1, 0)]


async def test_a_partial_message_at_the_limit_ends_only_its_stream() -> None:
    load = server_load(MemoryBudget(Limits(1000)))
    client = Client(grpc_app({"/s/Plain": Method.client_stream(read_forever)}, load=load), load=load)
    client.send(client.headers(1, call("/s/Plain"), end=False))
    await run_iterations()
    load.memory.reserve(1 << 20)
    client.send(frames.frame(frames.DATA, 0, 1, b"\0" + (4000).to_bytes(4, "big") + bytes(3000)))
    await run_iterations()
    assert client.resets() == [(1, 0)]
    assert load.memory.used_bytes == 1 << 20


async def test_complete_requests_wait_for_their_turn_if_their_path_is_paced() -> None:
    app, load = App(), server_load(paced_paths=frozenset({"/"}))
    for _ in range(CLIENTS):
        client = Client(app, load=load)
        client.send(client.headers(1, GET))
    await run_iterations(1)
    assert len(app.requests) < CLIENTS
    while len(app.requests) < CLIENTS:
        await run_iterations(1)
