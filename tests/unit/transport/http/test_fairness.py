"""Floods share one batch of work in every second event-loop iteration, however many connections they use."""

import asyncio
import contextlib
import itertools
import logging
import socket

import pytest

from raftkv.load.policy import (
    ACCEPT_COST,
    BATCH_WORK,
    FLOODS,
    FRAMES_PER_WORK,
    HANDSHAKES,
    INPUT,
    LONE_COST,
    REQUEST_COST,
)
from raftkv.system.listening import listen
from raftkv.transport.grpc import Method
from raftkv.transport.http import connection, frames
from tests.support.budgets import server_load
from tests.support.serving import grpc_app, http_server
from tests.unit.transport.http.memory import GET, POST, App, Client, all_processed, plain, run_iterations
from tests.unit.transport.http.sockets import HANDSHAKE, WAIT_SECONDS, connect, requests, send_all, serving

pytestmark = pytest.mark.deadline(60)

FRAMES, LATER_FRAMES = (int(work * FRAMES_PER_WORK) for work in (connection.ITERATION_WORK, BATCH_WORK))
PING = frames.frame(frames.PING, 0, 0, bytes(8))


def answered(client: Client) -> int:
    return sum(frame.kind == frames.PING for frame in client.received())


async def test_floods_share_one_batch_and_take_turns() -> None:
    load = server_load()
    floods = [Client(App(), load=load) for _ in range(3)]
    for flood in floods:
        flood.send(PING * (FRAMES + 7 * LATER_FRAMES))
        assert answered(flood) == FRAMES
    await run_iterations(2)
    assert [answered(flood) for flood in floods] == [FRAMES] * 3, "the batch is as large as the work for new data"
    parts = []
    for _ in range(60):
        await run_iterations(1)
        parts.append([number for number, flood in enumerate(floods) if answered(flood)])
    assert [part for part in parts if part] == [[number] for number in range(3)] * 3
    assert all(not (now and after) for now, after in itertools.pairwise(parts)), "every second iteration is free"


async def test_a_flood_does_not_delay_other_connections() -> None:
    load = server_load()
    app = App()
    floods = [Client(App(), load=load) for _ in range(50)]
    other = Client(app, load=load)
    for flood in floods:
        flood.send(PING * (FRAMES + 8 * LATER_FRAMES))
    while not load.scheduler.input.has_room():
        await run_iterations(1)
    for number in range(20):
        other.send(PING, other.headers(2 * number + 1, GET))
        assert answered(other) == 1, "in the iteration that receives it"
        await run_iterations(2)
        assert len(app.requests) == number + 1
    assert load.scheduler.floods.waiting


async def test_an_iteration_has_a_limited_number_of_frames_and_requests() -> None:
    app = App()
    client = Client(app)
    client.send(PING * 100_000)
    assert answered(client) == FRAMES
    await run_iterations(2)
    assert answered(client) == FRAMES, "the first batch is as large as the first iteration"
    for _ in range(20):
        await run_iterations(2)
        assert answered(client) == LATER_FRAMES
    client = Client(app)
    client.send(*[client.headers(stream, GET) for stream in range(1, 999, 2)])
    for count in range(1, 10):
        await run_iterations(1)
        assert len(app.requests) <= 2 * connection.ITERATION_WORK + BATCH_WORK * max(count - 2, 0)
        await run_iterations(1)


async def test_connections_within_their_budgets_share_a_limit() -> None:
    app, load = App(), server_load()
    clients = [Client(app, load=load) for _ in range(100)]
    for first in (1, 41):
        for client in clients:
            client.send(*[client.headers(stream, GET) for stream in range(first, first + 40, 2)])
    while (before := len(app.requests)) < 100 * 40:
        await run_iterations(1)
        assert (len(app.requests) - before) * (REQUEST_COST + connection.TASK_COST) <= 2 * INPUT.cost


async def test_a_call_with_invalid_headers_costs_a_task() -> None:
    load = server_load()
    app = grpc_app({"/a/B": Method.unary(lambda *_: pytest.fail("the call is refused"))}, load)
    clients = [Client(app, load=load) for _ in range(400)]
    await run_iterations(10)
    headers = [*POST[:2], (":path", "/a/B"), ("content-type", "application/grpc"), ("grpc-timeout", "soon")]
    for client in clients:
        client.send(client.headers(1, headers))
    calls = app.methods["/a/B"].calls
    assert 0 < calls.started <= 1 + INPUT.cost // (LONE_COST + connection.TASK_COST)
    await run_iterations(50)
    assert calls.started == len(clients)


async def test_lone_requests_cost_more_than_pings() -> None:
    load = server_load()
    clients = [Client(App(), load=load) for _ in range(400)]
    await run_iterations(10)
    for client in clients:
        client.send(PING)
    assert sum(map(answered, clients)) > 3 * INPUT.cost // LONE_COST
    await run_iterations(10)
    for client in clients:
        client.received()
        client.send(PING, client.headers(1, GET))
    at_once = sum(map(answered, clients))
    assert at_once <= 1 + INPUT.cost // (LONE_COST + connection.TASK_COST)
    await run_iterations(10)
    assert at_once + sum(map(answered, clients)) == len(clients)


async def test_earlier_work_does_not_add_up_to_a_huge_batch() -> None:
    load = server_load()
    flood = Client(App(), load=load)
    flood.send(PING * 100_000)
    load.scheduler.received(1_000_000)
    await run_iterations(2)
    assert answered(flood) == FRAMES + FLOODS.growth * BATCH_WORK * FRAMES_PER_WORK


async def test_a_large_settings_frame_counts_by_its_size() -> None:
    client = Client(App())
    large = frames.settings([(frames.INITIAL_WINDOW_SIZE, 1)] * (frames.FRAME_BYTES // frames.SETTING.size))
    client.received()
    client.send(large * 16)
    acknowledged = sum(frame.kind == frames.SETTINGS for frame in client.received())
    assert acknowledged <= 1 + connection.ITERATION_WORK * 1024 // frames.FRAME_BYTES
    await all_processed(client)
    assert acknowledged + sum(frame.kind == frames.SETTINGS for frame in client.received()) == 16


async def test_the_first_read_of_a_connection_has_a_small_budget() -> None:
    """A client that opens a new connection for each flood has no advantage over one that keeps its connection."""
    app = App()
    async with serving(app) as server, connect(server) as wild:
        await send_all(wild, HANDSHAKE + requests(1000, GET))
        async with asyncio.timeout(WAIT_SECONDS):
            while not app.requests:
                await run_iterations(1)
        assert len(app.requests) <= connection.FIRST_READ_WORK
        async with asyncio.timeout(WAIT_SECONDS):
            while len(app.requests) < 1000:
                await run_iterations(1)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(socket, "TCP_INFO"), reason="only Linux tells")
@pytest.mark.parametrize("reset", [False, True])
async def test_requests_of_a_disconnected_client_do_not_start(reset: bool) -> None:
    """The end of the connection follows data that is not read yet. Thousands of such connections were once served to
    the end."""
    app = App(plain(b"x" * 1000))
    async with serving(app) as server:
        for _ in range(20):
            with socket.create_connection(server.address.split(":")) as wild:
                wild.sendall(HANDSHAKE + requests(2000, GET))
                if reset:
                    wild.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        async with asyncio.timeout(WAIT_SECONDS):
            await run_iterations(200)
            while server._connections:
                await asyncio.sleep(0)
        assert len(app.requests) <= 20 * connection.FIRST_READ_WORK
        assert server.load.connections == 0


async def test_a_listener_that_uses_up_the_share_does_not_starve_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.transport.http.server.ACCEPT_COST", HANDSHAKES.cost)
    load = server_load()
    servers = [http_server(App(), listen("127.0.0.1", 0), load=load) for _ in range(2)]
    async with contextlib.AsyncExitStack() as stack:
        for server in servers:
            stack.push_async_callback(server.stop)
        for server in servers * 3:
            await stack.enter_async_context(connect(server))
        for server in servers:
            await server.start()
        while not load.connections:
            await run_iterations(1)
        assert load.connections == len(servers)


async def test_few_connections_are_accepted_per_iteration() -> None:
    async with serving(App()) as server, contextlib.AsyncExitStack() as stack:
        before = 0
        dials = [stack.enter_context(socket.create_connection(server.address.split(":"))) for _ in range(50)]
        async with asyncio.timeout(WAIT_SECONDS):
            while before < len(dials):
                await run_iterations(1)
                assert server.load.connections <= before + HANDSHAKES.cost / ACCEPT_COST
                before = server.load.connections


@pytest.mark.parametrize("name", ["asyncio", "uvloop"])
def test_a_stopping_server_closes_connections_that_are_just_accepted(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    """uvloop does not call `connection_lost` if the transport was aborted while the connection was being made."""
    factory = asyncio.new_event_loop if name == "asyncio" else pytest.importorskip("uvloop").new_event_loop

    async def scenario(later: int) -> None:
        server = http_server(App(), listen("127.0.0.1", 0), grace_seconds=WAIT_SECONDS)
        await server.start()
        dials = [socket.create_connection(server.address.split(":")) for _ in range(5)]
        for dial in dials:
            dial.sendall(HANDSHAKE)
        await run_iterations(later)
        stopping = asyncio.create_task(server.stop())
        await run_iterations(20)
        for dial in dials:
            dial.close()
        await stopping
        assert not server._connections

    with caplog.at_level(logging.ERROR):
        for later in range(12):
            with asyncio.Runner(loop_factory=factory) as runner:
                runner.run(asyncio.wait_for(scenario(later), 60))
    assert not caplog.records
