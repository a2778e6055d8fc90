"""Cancelled, half-closed and lost streams: the handler is cancelled, and the connection continues."""

from collections.abc import Callable

import pytest

from raftkv.protocol.status import Code
from tests.unit.transport.grpc.hosting import wired
from tests.unit.transport.grpc.wire import Wire, connect, message
from tests.unit.transport.grpc.wire_calls import ECHO, TALK, cancelled, is_alive, talking, waiting

FOREVER = "/test.Service/Forever"
HOLD = "/test.Service/Hold"
PROMISE = "/test.Service/Promise"


async def test_a_reset_cancels_only_its_handler() -> None:
    async with wired() as (service, wire):
        other = await talking(wire)
        for _ in range(3):
            await wire.reset(await talking(wire))
            await cancelled(service)
            for at_once in (False, True):
                await wire.reset(await waiting(wire, service, FOREVER, at_once=at_once))
                await cancelled(service)
        await wire.data(other, message(b"2"), end=True)
        assert (await wire.end_of(other)).messages == [b"1!", b"2!", b"bye"]
        await is_alive(wire)


async def test_a_reset_cancels_a_unary_handler() -> None:
    async with wired() as (service, wire):
        for path in (ECHO, PROMISE):
            await wire.reset(await waiting(wire, service, path))
            await cancelled(service)
        await is_alive(wire)


async def test_a_unary_handler_does_not_start_after_a_reset() -> None:
    async with wired() as (service, wire):
        for part in (b"", message(b"half")[:3], message(b"half")[:-1], message(b"whole")):
            stream = await wire.open(ECHO)
            if part:
                await wire.data(stream, part)
            await wire.reset(stream)
        await is_alive(wire)
        # A complete message without the end of the stream may already have been accepted as the request.
        assert service.calls <= 2


async def test_a_half_closed_stream_is_answered() -> None:
    async with wired() as (service, wire):
        hold = await wire.open(HOLD)
        await wire.data(hold, message(b"12345"), end=True)
        unary = await waiting(wire, service, ECHO)
        forever = await waiting(wire, service, FOREVER)
        await wire.ping()
        service.release.set()
        assert (await wire.end_of(hold)).messages == [b"5"]
        assert (await wire.end_of(unary)).messages == [b"wait"]
        assert (await wire.end_of(forever)).status[0] == 0


async def test_a_finished_response_does_not_wait_for_the_request() -> None:
    async with wired() as (_, wire):
        for path in (TALK, "/test.Service/Nope"):
            stream = await wire.open(path)
            await wire.data(stream, message(b"x", 9))
            answer = await wire.end_of(stream)
            assert answer.status[0] in (Code.INTERNAL, Code.UNIMPLEMENTED)
            # Nobody reads this data any more, but it must not cause an error.
            if answer.reset is None:
                await wire.data(stream, message(b"more"), end=True)
        await is_alive(wire)


def cut(wire: Wire) -> None:
    wire.writer.transport.abort()


def half_close(wire: Wire) -> None:
    wire.writer.write_eof()


@pytest.mark.parametrize("leave", [cut, half_close])
async def test_a_lost_connection_cancels_only_its_handlers(leave: Callable[[Wire], None]) -> None:
    async with wired() as (service, wire):
        kept = await talking(wire)
        for path in (TALK, FOREVER):
            async with connect(service.address) as leaving:
                if path == TALK:
                    await talking(leaving)
                else:
                    await waiting(leaving, service, path)
                leave(leaving)
                await cancelled(service)
        await wire.data(kept, message(b"2"), end=True)
        assert (await wire.end_of(kept)).messages == [b"1!", b"2!", b"bye"]


async def test_a_lost_connection_cancels_a_unary_handler() -> None:
    for path in (ECHO, PROMISE):
        async with wired() as (service, wire):
            await waiting(wire, service, path)
            cut(wire)
            await cancelled(service)


async def test_a_connection_lost_during_a_large_request() -> None:
    async with wired() as (service, wire):
        for path in (ECHO, "/test.Service/Total", TALK):
            async with connect(service.address) as leaving:
                stream = await leaving.open(path)
                await leaving.data(stream, message(b"x" * 500_000)[:300_000])
                cut(leaving)
        await is_alive(wire)
        assert service.calls <= 2, "no unary handler was started"


@pytest.mark.parametrize("at_once", [False, True])
async def test_requests_before_an_incomplete_one_are_answered(at_once: bool) -> None:
    async with wired() as (_, wire):
        body = message(b"1") + message(b"2")[:-1]
        if at_once:
            stream = await wire.open(TALK, body=body, end=True)
        else:
            stream = await wire.open(TALK)
            await wire.data(stream, body, end=True)
        answer = await wire.end_of(stream)
        assert answer.messages == [b"1!"]
        assert answer.status[0] == Code.INTERNAL
        await is_alive(wire)
