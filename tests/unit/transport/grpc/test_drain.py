"""A server that drains its clients, frame by frame."""

import asyncio
import contextlib
import gzip
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from raftkv.protocol.drain import FAILOVER_HEADER_BYTES
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc import App
from raftkv.transport.grpc.drain import GrpcDrainPolicy, Headers
from raftkv.transport.http import HttpServer, connection_drain, listen
from raftkv.transport.http.drain import MAX_UNDECIDED
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Wire, connect, message
from tests.unit.transport.grpc.wire_calls import ECHO, TALK, talking

NEVER_SECONDS = 10 * WAIT_SECONDS
OWN_CLIENT = {SettingCodes.MAX_HEADER_LIST_SIZE: FAILOVER_HEADER_BYTES}


@pytest.fixture(autouse=True)
def _no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_drain, "SETTINGS_DELAY_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr(connection_drain, "CLOSE_SECONDS", NEVER_SECONDS)


def serves(path: str, headers: Headers) -> bool | Callable[[bytes], bool]:
    return (lambda request: request == b"local") if path == ECHO else False


def refuses(path: str, headers: Headers) -> StatusError | None:
    return StatusError(Code.UNAVAILABLE, "no leader") if path == TALK else None


@dataclass
class Site:
    service: Service
    app: App
    server: HttpServer
    drained_calls: int = 0

    def drain(self) -> None:
        def count() -> None:
            self.drained_calls += 1

        policy = GrpcDrainPolicy("why", serves, refuses, lambda: StatusError(Code.UNAVAILABLE, "go"), count)
        self.server.set_drain_policy(policy)


@contextlib.asynccontextmanager
async def site(settings: dict[SettingCodes, int] | None = None, *, draining: bool) -> AsyncIterator[tuple[Site, Wire]]:
    """Run the test service, and connect to it: after it has begun to drain clients, or while it serves them."""
    service = Service()
    app = service.app()
    one = Site(service, app, HttpServer(app, listen("127.0.0.1", 0), grace_seconds=1.0))
    await one.server.start()
    try:
        if draining:
            one.drain()
        async with connect(one.server.address, settings) as wire:
            if not draining:
                await wire.ping()
            yield one, wire
    finally:
        await one.server.stop()


async def last_stream(wire: Wire) -> int | None:
    await wire.until(lambda: bool(wire.goaways))
    assert (wire.goaways[0].error_code, wire.goaways[0].additional_data) == (ErrorCodes.NO_ERROR, b"why")
    return wire.goaways[0].last_stream_id


async def has_been_read(one: Site) -> None:
    """Wait until the server has processed what other connections sent before."""
    async with connect(one.server.address, OWN_CLIENT) as other:
        await other.ping()
        await other.ping()


def test_a_call_that_has_started_is_covered_by_the_goaway_and_answered() -> None:
    async def scenario() -> None:
        async with site(draining=False) as (one, wire):
            started = await wire.open(ECHO, body=message(b"wait"), end=True)
            await one.service.entered.wait()
            one.drain()
            crossing = await wire.open(ECHO, body=message(b"write"), end=True)
            assert await last_stream(wire) == started
            await wire.ping()
            one.service.release.set()
            assert (await wire.end_of(started)).messages == [b"wait"]
            await wire.ping()
            assert (one.service.calls, wire.answers[crossing].header_blocks) == (1, 0)

    asyncio.run(scenario())


def test_the_client_may_close_first_but_not_stay_forever(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with site(draining=False) as (one, wire):
            one.drain()
            assert await last_stream(wire) == 0
            await wire.ping()
        monkeypatch.setattr(connection_drain, "CLOSE_SECONDS", 0.0)
        async with site(draining=False) as (one, wire):
            one.drain()
            await wire.until(lambda: wire.closed)

    asyncio.run(scenario())


def test_settings_are_delayed_until_the_server_serves_again() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (one, wire):
            reading = asyncio.create_task(wire.read())
            await has_been_read(one)
            assert not reading.done()
            one.server.set_drain_policy(None)
            await reading
            assert (await wire.call(ECHO, message(b"write"))).messages == [b"write"]
            assert not wire.goaways

    asyncio.run(scenario())


def test_the_delay_of_settings_ends_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_drain, "SETTINGS_DELAY_SECONDS", 0.01)

    async def scenario() -> None:
        async with site(draining=True) as (_, wire):
            await wire.ping()

    asyncio.run(scenario())


def test_a_request_that_is_not_grpc_is_served_without_delay() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (_, wire):
            answer = await wire.end_of(await wire.open("/livez", end=True, method="GET", content_type=None))
            assert (answer.headers[":status"], wire.goaways) == ("404", [])

    asyncio.run(scenario())


def test_goaway_excludes_the_first_call_that_is_not_served_and_all_later_ones() -> None:
    """The decision on the first two needs their messages, which arrive last and in the wrong order."""

    async def scenario() -> None:
        async with site(draining=True) as (one, wire):
            local, write = await wire.open(ECHO), await wire.open(ECHO)
            later = await wire.open(ECHO, body=message(b"local"), end=True)
            await wire.data(write, message(b"write"), end=True)
            await wire.ping()
            assert (one.service.calls, wire.goaways) == (0, [])
            await wire.data(local, message(b"local"), end=True)
            assert await last_stream(wire) == local
            assert (await wire.end_of(local)).messages == [b"local"]
            await wire.ping()
            assert [wire.answers[stream].header_blocks for stream in (write, later)] == [0, 0]
            assert (one.service.calls, one.drained_calls) == (1, 1)

    asyncio.run(scenario())


def test_a_call_after_the_excluded_one_can_get_a_status_before_the_goaway() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (one, wire):
            write, stream = await wire.open(ECHO), await wire.open(TALK)
            await wire.data(write, message(b"write"), end=True)
            assert await last_stream(wire) == 0
            assert wire.answers[stream].status == (Code.UNAVAILABLE, "no leader")
            assert (one.service.calls, wire.answers[write].header_blocks) == (0, 0)

    asyncio.run(scenario())


def test_a_compressed_message_is_inspected_too() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (_, wire):
            answer = await wire.call(ECHO, message(gzip.compress(b"local"), 1), [("grpc-encoding", "gzip")])
            assert answer.messages == [b"local"]

    asyncio.run(scenario())


def test_only_a_few_requests_wait_for_a_decision() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (_, wire):
            for _ in range(MAX_UNDECIDED + 1):
                await wire.open(ECHO)
            assert await last_stream(wire) == 0

    asyncio.run(scenario())


def test_a_request_that_waits_for_a_decision_starts_when_the_server_serves_again() -> None:
    async def scenario() -> None:
        async with site(draining=True) as (one, wire):
            await wire.open(ECHO)
            behind = await wire.open(ECHO, body=message(b"write"), end=True)
            await wire.ping()
            one.server.set_drain_policy(None)
            assert (await wire.end_of(behind)).messages == [b"write"]

    asyncio.run(scenario())


@pytest.mark.parametrize("new", [False, True])
def test_a_client_that_fails_over_gets_a_status_and_keeps_its_connection(new: bool) -> None:
    async def scenario() -> None:
        async with site(OWN_CLIENT, draining=new) as (one, wire):
            one.drain()
            await wire.ping()
            assert (await wire.call(ECHO, message(b"write"))).status == (Code.UNAVAILABLE, "go")
            assert (await wire.call(ECHO, message(b"local"))).messages == [b"local"]
            assert (one.service.calls, wire.goaways) == (1, [])

    asyncio.run(scenario())


def test_streams_of_the_given_methods_end() -> None:
    async def scenario() -> None:
        async with site(draining=False) as (one, wire):
            stream = await talking(wire)
            one.app.end_streams([], lambda: StatusError(Code.UNAVAILABLE, "others"))
            await wire.ping()
            one.app.end_streams([TALK], lambda: StatusError(Code.UNAVAILABLE, "these"))
            assert (await wire.end_of(stream)).status == (Code.UNAVAILABLE, "these")

    asyncio.run(scenario())
