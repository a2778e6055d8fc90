"""Connections that send nothing, many connections, many cancelled calls, and the shutdown of the server."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from raftkv.protocol.status import Code
from raftkv.system.listening import listen
from raftkv.transport.http import MAX_STREAMS, HttpServer
from tests.support.descriptors import open_files
from tests.support.serving import http_server
from tests.unit.transport.grpc.hosting import wired
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Wire, connect, message
from tests.unit.transport.grpc.wire_calls import TALK, cancelled, is_alive, talking, waiting

SETTINGS = 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


async def test_the_server_speaks_first_and_allows_any_number_of_streams() -> None:
    """Only on raftkv's server: others have their own limits on streams."""
    async with wired() as (_, wire):
        await wire.ping()
        assert wire.frame_types[0] == SETTINGS
        assert wire.h2.remote_settings[SettingCodes.MAX_CONCURRENT_STREAMS] == MAX_STREAMS


async def test_connections_that_send_nothing_leave_nothing() -> None:
    async with wired() as (service, wire):
        await is_alive(wire)
        before = len(open_files())
        address, port = service.address.rsplit(":", 1)
        dials = [socket.create_connection((address, int(port))) for _ in range(60)]
        for number, dial in enumerate(dials):
            dial.sendall(PREFACE[: number % len(PREFACE)])
        await is_alive(wire)
        async with connect(service.address) as other:
            await is_alive(other)
        for number, dial in enumerate(dials):
            if number % 2:
                # Close with a reset, like a client that gives up while the server writes.
                dial.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            dial.close()
        async with asyncio.timeout(WAIT_SECONDS):
            while len(open_files()) > before:
                await is_alive(wire)


async def test_a_hundred_connections_with_a_stream_each() -> None:
    async with wired() as (service, _), contextlib.AsyncExitStack() as stack:
        wires = [await stack.enter_async_context(connect(service.address)) for _ in range(100)]
        streams = await asyncio.gather(*[talking(wire) for wire in wires])
        for wire, stream in zip(wires, streams, strict=True):
            await wire.data(stream, message(b"2"), end=True)
            assert (await wire.end_of(stream)).messages == [b"1!", b"2!", b"bye"]


async def storm(wire: Wire, resets: int) -> None:
    for _ in range(resets):
        stream = await wire.open(TALK)
        await wire.data(stream, message(b"1"))
        await wire.reset(stream)


async def test_cancelled_calls_do_not_affect_others() -> None:
    async with wired() as (_, wire):
        live = await talking(wire)
        await storm(wire, 190)
        await wire.ping()
        await wire.data(live, message(b"2"), end=True)
        assert (await wire.end_of(live)).messages == [b"1!", b"2!", b"bye"]
        await is_alive(wire)


@pytest.mark.slow
async def test_thousands_of_resets_affect_only_their_connection() -> None:
    async with wired() as (service, wire):
        live = await talking(wire)
        async with connect(service.address) as wild:
            await storm(wild, 3000)
            await wild.ping()
            assert not wild.goaways
        async with connect(service.address) as fresh:
            await is_alive(fresh)
        await wire.data(live, message(b"2"), end=True)
        assert (await wire.end_of(live)).messages == [b"1!", b"2!", b"bye"]


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[tuple[Service, HttpServer]]:
    service = Service()
    server = http_server(service.app(), listen("127.0.0.1", 0), grace_seconds=20)
    await server.start()
    try:
        yield service, server
    finally:
        await server.stop()


@pytest.mark.slow
async def test_a_stopping_server_sends_goaway_ends_streams_and_finishes_unary_calls() -> None:
    async with serving() as (service, server), connect(server.address) as wire:
        stream = await talking(wire)
        unary = await waiting(wire, service, "/test.Service/Echo")
        stopping = asyncio.create_task(server.stop())
        assert (await wire.end_of(stream)).status == (Code.UNAVAILABLE, "the server is stopping")
        await cancelled(service)
        assert wire.answers[stream].reset in (None, ErrorCodes.NO_ERROR), "a watch does not survive a CANCEL"
        await wire.until(lambda: bool(wire.goaways))
        service.release.set()
        assert (await wire.end_of(unary)).messages == [b"wait"]
        await stopping
        assert {goaway.error_code for goaway in wire.goaways} == {ErrorCodes.NO_ERROR}
        assert wire.goaways[-1].last_stream_id == unary, "later calls can be repeated elsewhere"


@pytest.mark.slow
async def test_a_stopped_server_refuses_connections_and_closes_idle_ones() -> None:
    async with serving() as (_, server), connect(server.address) as wire:
        await is_alive(wire)
        address = server.address
        await server.stop()
        with pytest.raises(ConnectionError):
            await wire.until(lambda: False)
        assert [goaway.error_code for goaway in wire.goaways][-1] == ErrorCodes.NO_ERROR
        with pytest.raises(ConnectionError):
            async with connect(address) as late:
                await late.ping()
