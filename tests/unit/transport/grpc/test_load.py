"""Limits on the bytes in flight and open streams of all clients together, and on the time of requests; over real
sockets."""

import asyncio
import contextlib
import gzip
import random
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from h2.settings import SettingCodes

from raftkv.protocol.status import Code, StatusError
from raftkv.system.budget import MemoryBudget
from raftkv.transport.grpc import App, ChunkedMessage, Context, Deferred, FramedMessages, Method, responses
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import Deframer
from raftkv.transport.grpc.inflight import BODY_SECONDS, check_response_fits
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.http import HttpServer, ServerLoad, listen
from tests.support import virtual
from tests.support.waiting import until
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import Answer, Wire, connect, message

SLOW = "/test.Service/Slow"
URGENT = "/test.Service/Urgent"
BLOB = "/test.Service/Blob"
MANY = "/test.Service/Many"
LATER = "/test.Service/Later"
FIRST = "/test.Service/First"
TRUSTED = "/test.Service/Trusted"
SOMETHING = bytes(range(256)) * 4
TOO_MANY = (Code.UNAVAILABLE, "raftkv: too many streams are open")
TOO_MUCH = (Code.UNAVAILABLE, "raftkv: too many bytes of requests and responses are in flight")
NO_ROOM = (Code.UNAVAILABLE, "raftkv: the response would exceed the limit of bytes in flight")


class World:
    """A server whose load the test controls."""

    def __init__(self, max_bytes: int) -> None:
        self.load = ServerLoad(MemoryBudget(max_bytes))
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
        self.app = App(methods, load=self.load, urgent=(URGENT,))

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
async def serving(max_bytes: int, **settings: int) -> AsyncIterator[tuple[World, Wire]]:
    world = World(max_bytes)
    server = HttpServer(world.app, listen("127.0.0.1", 0), grace_seconds=1.0, load=world.load)
    await server.start()
    try:
        async with connect(server.address, {SettingCodes[name]: value for name, value in settings.items()}) as wire:
            yield world, wire
        await until(lambda: not world.load.connections)
        assert world.load.memory.used_bytes == 0, "bytes of finished calls are in flight"
    finally:
        await server.stop()


async def at_once(wire: Wire, path: str, body: bytes, *extra: tuple[str, str]) -> Answer:
    """Start a call whose headers and body arrive together."""
    return await wire.end_of(await wire.open(path, [*extra], body=body, end=True))


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(scenario(), 60))


@pytest.mark.parametrize("size", [50_000, 500_000])
def test_the_response_to_a_write_is_sent_above_the_limit(size: int) -> None:
    async def scenario() -> None:
        async with serving(100_000, INITIAL_WINDOW_SIZE=20_000) as (world, wire):
            body = message(b"%d" % size)
            read, write = [await wire.open(LATER, extra, body=body, end=True) for extra in ([], [("writes", "1")])]
            await until(lambda: world.running == 2)
            world.load.memory.reserve(100_000)
            world.all.set_result(None)
            assert (await wire.end_of(read)).status == NO_ROOM
            assert (await wire.end_of(write)).messages == [b"x" * size]
            world.load.memory.release(100_000)

    run(scenario)


def test_responses_that_cannot_wait_at_the_limit_end_with_a_status_instead_of_a_reset() -> None:
    async def scenario() -> None:
        async with serving(100_000, INITIAL_WINDOW_SIZE=0) as (world, wire):
            streams = [await wire.open(LATER, body=message(b"50000"), end=True) for _ in range(20)]
            await until(lambda: world.running == len(streams))
            world.all.set_result(None)
            assert (await wire.end_of(streams[-1])).status == NO_ROOM

    run(scenario)


def test_calls_are_refused_while_too_many_bytes_are_in_flight() -> None:
    async def scenario() -> None:
        async with serving(1000) as (world, wire):
            slow = [await wire.open(SLOW) for _ in range(2)]
            for stream in slow:
                await wire.data(stream, message(b"x" * 600), end=True)
            await until(lambda: world.running == 2)
            refused = await wire.call(SLOW, message(b"x"))
            assert refused.status == TOO_MUCH
            assert (await at_once(wire, SLOW, message(b"x"))).status == TOO_MUCH
            assert world.running == 2, "a refused call was started"
            assert (await at_once(wire, URGENT, message(b"x"))).status == (0, "")
            assert (await wire.call(URGENT, message(b"x"))).status == (0, ""), "urgent calls are accepted"
            assert world.load.refused_calls == 2
            world.release.set()
            for stream in slow:
                assert (await wire.end_of(stream)).messages == [b"done"]
            assert (await wire.call(SLOW, message(b"x" * 600))).messages == [b"done"]

    run(scenario)


@pytest.mark.parametrize(("most", "above"), [(16, 2), (4, 1)])
def test_open_streams_are_limited_with_a_reserve_for_urgent_calls(most: int, above: int) -> None:
    """An idle stream or an incomplete request uses memory before the caller is authenticated."""

    async def scenario() -> None:
        async with serving(1 << 30) as (world, wire):
            world.load.max_streams = most
            total = "/test.Service/Total"
            idle = [await wire.open(total if number % 2 else SLOW) for number in range(most)]
            await until(lambda: world.load.streams == most)
            assert (await wire.call(total, message(b"x"))).status == TOO_MANY
            assert (await at_once(wire, BLOB, message(b"1"))).status == (0, ""), (
                "a call that has arrived completely is served"
            )
            packed = gzip.compress(b"1")
            packed = b"\1" + len(packed).to_bytes(4, "big") + packed
            assert (await at_once(wire, BLOB, packed, ("grpc-encoding", "gzip"))).messages == [b"x"], (
                "whether compressed or not"
            )
            urgent = [await wire.open(URGENT) for _ in range(above)]
            await until(lambda: world.load.streams == most + above)
            assert (await wire.end_of(await wire.open(URGENT))).status == TOO_MANY
            assert world.load.refused_calls == 2
            for stream in (*idle, *urgent):
                await wire.reset(stream)
            await until(lambda: world.load.streams == 0)
            assert (await wire.call(total, message(b"x"))).status == (0, "")

    run(scenario)


def test_an_incomplete_request_counts_as_in_flight() -> None:
    async def scenario() -> None:
        async with serving(100_000) as (world, wire):
            whole = message(b"x" * 90_000)
            for path in (SLOW, "/test.Service/Total"):
                half = await wire.open(path)
                await wire.data(half, whole[:80_000])
                await until(lambda: world.load.memory.used_bytes == 80_000)
                other = await wire.open(path)
                await wire.data(other, whole[:40_000])
                assert (await wire.end_of(other)).status == TOO_MUCH
                await wire.reset(half)
                await until(lambda: world.load.memory.used_bytes == 0)

    run(scenario)


def test_the_limit_does_not_delay_members() -> None:
    """Requests of a method that only reads messages from members do not count."""

    async def scenario() -> None:
        async with serving(1000) as (world, wire):
            stream = await wire.open(TRUSTED)
            await wire.data(stream, message(b"x" * 5000)[:4000])
            await wire.until(lambda: wire.available_window(stream) > 0)
            slow = await wire.open(SLOW)
            await wire.data(slow, message(b"x" * 900), end=True)
            await until(lambda: world.running == 1)
            assert world.load.memory.used_bytes == 900
            await wire.data(stream, message(b"x" * 5000)[4000:], end=True)
            assert (await wire.end_of(stream)).status == (0, "")
            world.release.set()
            await wire.end_of(slow)

    run(scenario)


def test_the_limit_on_open_streams_does_not_apply_to_members() -> None:
    async def scenario() -> None:
        async with serving(1000) as (world, wire):
            world.load.max_streams = 8
            held = [await wire.open(URGENT) for _ in range(9)]
            await until(lambda: world.load.streams == 9)
            assert (await wire.end_of(await wire.open(URGENT))).status == TOO_MANY
            stream = await wire.open(TRUSTED)
            await wire.data(stream, message(b"12345"), end=True)
            assert (await wire.end_of(stream)).messages == [b"5"]
            for one in held:
                await wire.reset(one)

    run(scenario)


def test_waiting_requests_of_a_complete_stream_count_as_in_flight() -> None:
    async def scenario() -> None:
        async with serving(1 << 20) as (world, wire):
            plain = [await wire.open(FIRST, body=message(b"x" * 1500) * 10, end=True) for _ in range(2)]
            await until(lambda: world.running == 2)
            assert world.load.memory.used_bytes == 2 * 9 * 1500
            body = b"".join(message(gzip.compress(bytes(30_000)), 1) for _ in range(10))
            small = await wire.open(FIRST, [("grpc-encoding", "gzip")], body=body, end=True)
            await until(lambda: world.load.memory.used_bytes >= 2 * 9 * 1500 + 9 * 30_000)
            world.release.set()
            for stream in (*plain, small):
                assert (await wire.end_of(stream)).messages == [b"done"]
            assert world.load.memory.used_bytes == 0

    run(scenario)


def test_a_busy_stream_does_not_time_out() -> None:
    """Every read may end inside a message, even for hours."""

    async def scenario() -> None:
        body = message(b"x" * 10)
        events = [body[:7], *[body[7:] + body[:7]] * 100, body[7:]]

        async def receive() -> dict[str, object]:
            await asyncio.sleep(BODY_SECONDS * 0.9)
            if not events:
                return {"type": "http.disconnect"}
            return {"type": "http.request", "body": events.pop(0), "more_body": bool(events)}

        requests = Requests(receive, Deframer(b"", 100), lambda error: None, MethodCounters())
        reader = asyncio.create_task(requests.read())
        assert [one async for one in requests] == [b"x" * 10] * 101
        await reader

    virtual.run(scenario())


def test_an_incomplete_request_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes a request that never starts, and a message of a stream. A stream may be idle between two
    messages."""
    monkeypatch.setattr("raftkv.transport.grpc.inflight.BODY_SECONDS", 0.2)

    async def scenario() -> None:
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

    run(scenario)


def test_unread_large_responses_are_limited_and_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with serving(3 << 20, INITIAL_WINDOW_SIZE=0) as (world, wire):
            taken = [await wire.open(BLOB) for _ in range(4)]
            for stream in taken[:2]:
                await wire.data(stream, message(b"1000000"), end=True)
            await until(lambda: world.load.memory.used_bytes > 2_000_000)
            await wire.data(taken[2], message(b"1000000"), end=True)
            assert (await wire.end_of(taken[2])).status == NO_ROOM
            wire.h2.increment_flow_control_window(2_000_000, taken[0])
            wire.h2.increment_flow_control_window(2_000_000)
            await wire.flush()
            assert len((await wire.end_of(taken[0])).messages[0]) == 1_000_000
            monkeypatch.setattr(responses, "READ_SECONDS", 0.2)
            await wire.data(taken[3], message(b"1000000"), end=True)
            assert (await wire.end_of(taken[3])).reset is not None
            # Only the last chunk of this response has to wait.
            assert (await at_once(wire, BLOB, message(b"300000"))).reset is not None
            await wire.reset(taken[1])

    run(scenario)


def test_responses_that_become_ready_together_are_limited_together() -> None:
    """One round of heartbeats may confirm several reads, which are answered in the same iteration. Each must count."""

    async def scenario() -> None:
        async with serving(3 << 20, INITIAL_WINDOW_SIZE=0) as (world, wire):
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

    run(scenario)


def test_a_large_response_is_not_copied_for_a_slow_client() -> None:
    """The chunks of the response exist anyway. All of them count, and are released when the client disconnects."""

    async def scenario() -> None:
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
            await until(lambda: not world.load.memory.used_bytes)

    run(scenario)


@pytest.mark.parametrize("window", [1, 3000, 65_535, 1 << 20])
def test_a_large_response_arrives_intact_with_any_window(window: int) -> None:
    async def scenario() -> None:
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

    run(scenario)


def test_a_response_may_have_any_size_while_little_is_in_flight() -> None:
    load = ServerLoad(MemoryBudget(1000))
    load.memory.used_bytes = 125
    check_response_fits(load, 1 << 40)
    load.memory.used_bytes = 126
    check_response_fits(load, 874)
    with pytest.raises(StatusError):
        check_response_fits(load, 875)


def test_closing_an_unfinished_call_logs_nothing() -> None:
    async def forever() -> AsyncIterator[bytes]:
        yield b"one"
        await asyncio.sleep(0)

    async def give(message: bytes | FramedMessages) -> None:
        given.append(message)

    given: list[bytes | FramedMessages] = []
    call = responses.forward(forever(), give)
    call.send(None)
    call.close()
    assert given == [b"one"]
