"""Limits on the bytes in flight and open streams of all clients together, and on the time of requests; over real
sockets.

Guarantees: overload.
"""

import asyncio
import contextlib
import gzip
import random
import tracemalloc
from collections.abc import AsyncIterator

import pytest
from h2.settings import SettingCodes

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import BODY_SECONDS, STREAM_BYTES, Limits, Priority
from raftkv.load.waiting import queue_of
from raftkv.protocol.status import Code
from raftkv.system.listening import listen
from raftkv.transport.grpc import ChunkedMessage, Context, Deferred, Method, http2_call, responses
from raftkv.transport.http import frames
from tests.support.budgets import server_load
from tests.support.serving import grpc_app, http_server
from tests.support.waiting import until
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import Answer, Wire, connect, message
from tests.unit.transport.http.memory import POST, Client

SLOW = "/test.Service/Slow"
URGENT = "/test.Service/Urgent"
BLOB = "/test.Service/Blob"
MANY = "/test.Service/Many"
LATER = "/test.Service/Later"
FIRST = "/test.Service/First"
TRUSTED = "/test.Service/Trusted"
TOTAL = "/test.Service/Total"
RESERVE = 1 << 20
SOMETHING = bytes(range(256)) * 4
TOO_MUCH = (Code.UNAVAILABLE, "raftkv: too many bytes of requests and responses are in flight")
NO_ROOM = (Code.UNAVAILABLE, "raftkv: the response would exceed the limit of bytes in flight")


class LoadedServer:
    """A server whose load the test controls."""

    def __init__(self, max_bytes: int) -> None:
        self.load = server_load(MemoryBudget(Limits(max_bytes, RESERVE)))
        self.release = asyncio.Event()
        self.all: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Future that all calls of `later` wait for."""
        self.most = 0
        """Maximum number of bytes in flight when one of them was answered."""
        self.running = 0
        service = Service()
        methods = {
            SLOW: Method.unary(self.slow),
            URGENT: Method.unary(service.echo),
            BLOB: Method.unary(service.blob),
            MANY: Method.unary(self.many),
            LATER: Method.unary(self.later),
            "/test.Service/Total": Method.client_stream(service.total),
            FIRST: Method.server_stream(self.first),
            TRUSTED: Method.client_stream(service.total, limited=False),
        }
        self.app = grpc_app(methods, load=self.load, urgent=(URGENT,), locks=(FIRST,))

    async def slow(self, request: bytes, context: Context) -> bytes:
        self.running += 1
        await self.release.wait()
        self.running -= 1
        return b"done"

    async def first(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Read a single request, and wait."""
        self.running += 1
        await self.release.wait()
        yield b"done"

    def later(self, request: bytes, context: Context) -> Deferred:
        self.running += 1
        context.writes = "writes" in context.metadata

        def make() -> bytes:
            self.most = max(self.most, self.load.memory.used_bytes)
            return b"x" * int(request)

        return Deferred(self.all, make)

    async def many(self, request: bytes, context: Context) -> ChunkedMessage:
        """Return a large response whose chunks exist already, like those of a range."""
        answer = ChunkedMessage()
        for _ in range(int(request)):
            await asyncio.sleep(0)
            answer.add([SOMETHING] * 100)
        return answer


@contextlib.asynccontextmanager
async def serving(max_bytes: int, **settings: int) -> AsyncIterator[tuple[LoadedServer, Wire]]:
    world = LoadedServer(max_bytes)
    server = http_server(world.app, listen("127.0.0.1", 0), grace_seconds=1.0, load=world.load)
    await server.start()
    try:
        async with connect(server.address, {SettingCodes[name]: value for name, value in settings.items()}) as wire:
            yield world, wire
        await until(lambda: not world.load.connections)
        await until(lambda: world.load.memory.used_bytes == 0)
    finally:
        await server.stop()


async def at_once(wire: Wire, path: str, body: bytes, *extra: tuple[str, str]) -> Answer:
    """Start a call whose headers and body arrive together."""
    return await wire.end_of(await wire.open(path, [*extra], body=body, end=True))


@pytest.mark.parametrize("size", [50_000, 500_000])
@pytest.mark.deadline(60)
async def test_the_response_to_a_write_is_sent_above_the_limit(size: int) -> None:
    async with serving(100_000, INITIAL_WINDOW_SIZE=20_000) as (world, wire):
        body = message(b"%d" % size)
        read, write = [await wire.open(LATER, extra, body=body, end=True) for extra in ([], [("writes", "1")])]
        await until(lambda: world.running == 2)
        world.load.memory.reserve(100_000 + RESERVE)
        world.all.set_result(None)
        assert (await wire.end_of(read)).status == NO_ROOM
        assert (await wire.end_of(write)).messages == [b"x" * size]
        world.load.memory.release(100_000 + RESERVE)


@pytest.mark.deadline(60)
async def test_responses_that_cannot_wait_at_the_limit_end_with_a_status_instead_of_a_reset() -> None:
    async with serving(100_000, INITIAL_WINDOW_SIZE=0) as (world, wire):
        streams = [await wire.open(LATER, body=message(b"50000"), end=True) for _ in range(30)]
        await until(lambda: world.running == len(streams))
        world.all.set_result(None)
        await wire.until(lambda: any(answer.ended for answer in wire.answers.values()))
        assert {answer.status for answer in wire.answers.values() if answer.ended} == {NO_ROOM}


@pytest.mark.deadline(60)
async def test_streams_and_large_requests_wait_for_memory_while_small_calls_use_the_reserve() -> None:
    async with serving(1 << 20) as (world, wire):
        world.load.memory.reserve(1 << 20)
        world.release.set()
        stream, large = await wire.open(TOTAL, body=message(b"123"), end=True), await wire.open(SLOW)
        await wire.data(large, message(bytes(100_000)), end=True)
        await until(lambda: len(queue_of(world.load.memory, Priority.BULK)) == 2)
        assert (await at_once(wire, BLOB, message(b"1"))).messages == [b"x"]
        assert (await wire.call(TRUSTED, message(b"12345"))).messages == [b"5"]
        world.load.memory.release(1 << 20)
        assert (await wire.end_of(stream)).messages == [b"3"]
        assert (await wire.end_of(large)).messages == [b"done"]
        assert not world.load.memory.refused_calls


@pytest.mark.deadline(60)
async def test_urgent_calls_are_served_after_all_others_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.load.waiting.WAIT_SECONDS", 0.01)
    async with serving(100_000) as (world, wire):
        await wire.ping()
        calls = [await wire.open(SLOW, body=message(bytes(10_000)), end=True) for _ in range(100)]
        assert (await wire.end_of(calls[-1])).status == TOO_MUCH
        await until(lambda: world.running + world.load.memory.refused_calls == len(calls))
        assert (await at_once(wire, URGENT, message(bytes(10_000)))).status == (0, "")


@pytest.mark.deadline(60)
async def test_calls_that_never_end_leave_the_reserve_to_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.load.waiting.WAIT_SECONDS", 0.01)
    async with serving(100_000) as (world, wire):
        calls = [await wire.open(FIRST, body=message(b""), end=True) for _ in range(100)]
        await until(lambda: world.running + world.load.memory.refused_calls == len(calls))
        assert world.running
        assert (await at_once(wire, BLOB, message(b"500000"))).status == (0, "")


@pytest.mark.deadline(60)
async def test_the_streams_of_one_connection_get_half_of_the_budget() -> None:
    async with serving(4 << 20) as (world, wire):
        streams = [await wire.open(TOTAL) for _ in range(200)]
        assert (await wire.end_of(streams[-1])).status == TOO_MUCH
        assert world.load.memory.used_bytes == pytest.approx(2 << 20, abs=STREAM_BYTES)
        assert (await at_once(wire, BLOB, message(b"1"))).messages == [b"x"]


@pytest.mark.parametrize("path", [SLOW, TOTAL])
@pytest.mark.deadline(60)
async def test_an_incomplete_request_counts_as_in_flight(path: str) -> None:
    async with serving(1 << 20) as (world, wire):
        half = await wire.open(path)
        await wire.data(half, message(bytes(300_000))[:200_000])
        await until(lambda: world.load.memory.used_bytes > 200_000 and not world.load.memory.buffered_bytes)
        await wire.reset(half)
        await until(lambda: world.load.memory.used_bytes < 30_000)


@pytest.mark.deadline(60)
async def test_waiting_requests_of_a_complete_stream_count_as_in_flight() -> None:
    async with serving(1 << 20) as (world, wire):
        plain = [await wire.open(FIRST, body=message(b"x" * 1500) * 10, end=True) for _ in range(2)]
        await until(lambda: world.running == 2)
        assert world.load.memory.used_bytes > 2 * 9 * 1500 + 3 * STREAM_BYTES
        body = b"".join(message(gzip.compress(bytes(30_000)), 1) for _ in range(10))
        small = await wire.open(FIRST, [("grpc-encoding", "gzip")], body=body, end=True)
        await until(lambda: world.load.memory.used_bytes >= 2 * 9 * 1500 + 9 * 30_000)
        world.release.set()
        for stream in (*plain, small):
            assert (await wire.end_of(stream)).messages == [b"done"]
        assert world.load.memory.used_bytes < 30_000


@pytest.mark.loop("virtual")
async def test_a_busy_stream_does_not_time_out() -> None:
    """Every read may end inside a message, even for hours."""
    body = message(b"x" * 10)
    client = Client(Service().app())
    call = [*POST[:2], (":path", TOTAL), ("content-type", "application/grpc")]
    client.send(client.headers(1, call, end=False))
    for chunk in (body[:7], *[body[7:] + body[:7]] * 100):
        client.send(frames.frame(frames.DATA, 0, 1, chunk))
        await asyncio.sleep(BODY_SECONDS * 0.9)
    client.send(frames.frame(frames.DATA, frames.END_STREAM, 1, body[7:]))
    await asyncio.sleep(1)
    assert [one.payload for one in client.received() if one.kind == frames.DATA] == [message(b"1010")]


@pytest.mark.deadline(60)
async def test_an_incomplete_request_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes a request that never starts, and a message of a stream. A stream may be idle between two
    messages."""
    monkeypatch.setattr("raftkv.transport.grpc.timeouts.BODY_SECONDS", 0.2)
    async with serving(1 << 20) as (_, wire):
        idle = await wire.open("/test.Service/Total")
        await wire.data(idle, message(b"12345"))
        for path, begun in ((SLOW, b""), (SLOW, message(b"1234")[:-1]), ("/test.Service/Total", message(b"1")[:3])):
            slow = await wire.open(path)
            await wire.data(slow, begun)
            code, text = (await wire.end_of(slow)).status
            assert (code, "was not complete" in text) == (Code.DEADLINE_EXCEEDED, True)
        await wire.data(idle, message(b"678"), end=True)
        assert (await wire.end_of(idle)).messages == [b"8"]


@pytest.mark.deadline(60)
async def test_unread_large_responses_are_limited_and_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(3 << 19, INITIAL_WINDOW_SIZE=0) as (world, wire):
        taken = [await wire.open(BLOB) for _ in range(4)]
        for stream in taken[:2]:
            await wire.data(stream, message(b"1000000"), end=True)
        await until(lambda: world.load.memory.used_bytes > 1_900_000)
        await wire.data(taken[2], message(b"1000000"), end=True)
        assert (await wire.end_of(taken[2])).status == NO_ROOM
        wire.h2.increment_flow_control_window(2_000_000, taken[0])
        wire.h2.increment_flow_control_window(2_000_000)
        await wire.flush()
        assert len((await wire.end_of(taken[0])).messages[0]) == 1_000_000
        monkeypatch.setattr(http2_call, "READ_SECONDS", 0.2)
        await wire.data(taken[3], message(b"1000000"), end=True)
        assert (await wire.end_of(taken[3])).reset is not None
        # Only the last chunk of this response has to wait.
        assert (await at_once(wire, BLOB, message(b"300000"))).reset is not None
        await wire.reset(taken[1])


@pytest.mark.deadline(60)
async def test_responses_that_become_ready_together_are_limited_together() -> None:
    """One round of heartbeats may confirm several reads, which are answered in the same iteration. Each must count."""
    async with serving(2 << 20, INITIAL_WINDOW_SIZE=0) as (world, wire):
        streams = [await wire.open(LATER) for _ in range(20)]
        for stream in streams:
            await wire.data(stream, message(b"1000000"), end=True)
        await until(lambda: world.running == len(streams))
        world.all.set_result(None)
        await wire.until(lambda: sum(wire.answers[stream].ended for stream in streams) >= 16)
        assert world.most <= 3 << 20
        for stream in streams:
            if not wire.answers[stream].ended:
                await wire.reset(stream)


@pytest.mark.deadline(60)
async def test_a_large_response_is_not_copied_for_a_slow_client() -> None:
    """The chunks of the response exist anyway. All of them count, and are released when the client disconnects."""
    async with serving(1 << 30, INITIAL_WINDOW_SIZE=100_000) as (world, wire):
        tracemalloc.start()
        try:
            stream = await wire.open(MANY)
            await wire.data(stream, message(b"500"), end=True)
            await until(lambda: world.load.memory.used_bytes > 50_000_000)
            await wire.until(lambda: len(wire.answers[stream].body) > 60_000)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 5_000_000, "only some chunks are copied"
        await wire.reset(stream)
        await until(lambda: world.load.memory.used_bytes < 30_000)


@pytest.mark.parametrize("window", [1, 3000, 65_535, 1 << 20])
@pytest.mark.deadline(60)
async def test_a_large_response_arrives_intact_with_any_window(window: int) -> None:
    async with serving(1 << 30, INITIAL_WINDOW_SIZE=window) as (_, wire):
        wire.acknowledge = False
        stream = await wire.open(MANY)
        await wire.data(stream, message(b"10"), end=True)
        answer = wire.answers[stream]
        await wire.until(lambda: len(answer.body) >= min(window, 65_535))
        rng = random.Random(window)
        while not answer.ended:
            step = rng.choice((1, 5000, 70_000, 300_000))
            wire.h2.increment_flow_control_window(step)
            wire.h2.increment_flow_control_window(step, stream)
            await wire.flush()
            await wire.ping()
        assert answer.messages == [SOMETHING * 1000]


def test_closing_an_unfinished_call_logs_nothing() -> None:
    async def forever() -> AsyncIterator[bytes]:
        yield b"one"
        await asyncio.sleep(0)

    async def give(message: bytes) -> None:
        given.append(message)

    given: list[bytes] = []
    call = responses.forward(forever(), give)
    call.send(None)
    call.close()
    assert given == [b"one"]
