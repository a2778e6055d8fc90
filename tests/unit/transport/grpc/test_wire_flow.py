"""Flow control and pings: a slow or huge response does not delay the rest of its connection."""

import asyncio

import pytest
from h2.settings import SettingCodes

from raftkv.transport.http import STREAM_WINDOW_BYTES
from tests.unit.transport.grpc.hosting import wired
from tests.unit.transport.grpc.wire import Wire, message
from tests.unit.transport.grpc.wire_calls import is_alive, talking

BLOB = "/test.Service/Blob"
HOLD = "/test.Service/Hold"
HUGE = 100 << 20
LARGE_WINDOW = (1 << 31) - 1


async def ask_for(wire: Wire, size: int) -> int:
    stream = await wire.open(BLOB)
    await wire.data(stream, message(b"%d" % size), end=True)
    return stream


def window(size: int) -> dict[SettingCodes, int]:
    return {SettingCodes.INITIAL_WINDOW_SIZE: size}


async def set_window(wire: Wire, size: int) -> None:
    wire.h2.update_settings(window(size))
    await wire.flush()


async def grant(wire: Wire, size: int, stream: int | None = None) -> None:
    wire.h2.increment_flow_control_window(size, stream)
    await wire.flush()


async def received(wire: Wire, stream: int, size: int) -> None:
    """Wait for exactly this much data. h2 raises an error if the server exceeds a window."""
    await wire.until(lambda: len(wire.answers[stream].body) >= size)
    await wire.ping()
    assert len(wire.answers[stream].body) == size


async def test_the_window_of_an_open_stream_follows_the_settings() -> None:
    async with wired(window(10)) as (_, wire):
        wire.acknowledge = False
        stream = await ask_for(wire, 5000)
        await received(wire, stream, 10)
        await set_window(wire, 500)
        await received(wire, stream, 500)
        # This is less than was sent already, so the stream's window is negative until the client increases it.
        await set_window(wire, 100)
        await grant(wire, 400, stream)
        await received(wire, stream, 500)
        await grant(wire, 50, stream)
        await received(wire, stream, 550)
        await set_window(wire, 60_000)
        assert len((await wire.end_of(stream)).messages[0]) == 5000


@pytest.mark.parametrize("size", [0, 1, 7])
async def test_tiny_windows(size: int) -> None:
    async with wired(window(size)) as (_, wire):
        wire.acknowledge = False
        stream = await ask_for(wire, 300)
        await wire.until(lambda: bool(wire.answers[stream].headers))
        await received(wire, stream, size)
        for _ in range(20):
            await grant(wire, 3, stream)
        await received(wire, stream, size + 60)
        await grant(wire, 1000, stream)
        assert len((await wire.end_of(stream)).messages[0]) == 300


async def test_the_connections_window_blocks_streams_but_not_pings() -> None:
    async with wired(window(LARGE_WINDOW)) as (_, wire):
        wire.acknowledge = False
        streams = [await ask_for(wire, 50_000) for _ in range(3)]
        await wire.until(lambda: sum(len(wire.answers[stream].body) for stream in streams) == 65_535)
        await wire.ping()
        await grant(wire, 1 << 20)
        for stream in streams:
            assert len((await wire.end_of(stream)).messages[0]) == 50_000


@pytest.mark.slow
async def test_a_reset_returns_window_to_the_connection() -> None:
    """Neither the unsent response nor the unread request of a cancelled call may keep using the connection's window."""
    async with wired() as (_, wire):
        # Together, these are larger than the window of a connection.
        for _ in range(150):
            stream = await wire.open("/test.Service/Total")
            await wire.data(stream, message(b"x" * 900_000)[:500_000])
            await wire.reset(stream)
        await is_alive(wire)
        stream = await wire.open("/test.Service/Total")
        await wire.data(stream, message(b"y" * 900_000), end=True)
        assert (await wire.end_of(stream)).messages == [b"900000"]


async def test_a_handler_that_does_not_read_blocks_only_its_own_call() -> None:
    async with wired() as (service, wire):
        held = await wire.open(HOLD)
        await asyncio.wait_for(service.entered.wait(), 90)
        chunk, sent = message(b"x" * 16_000), 0
        while sent < 8 * STREAM_WINDOW_BYTES:
            if wire.available_window(held) < len(chunk):
                await wire.ping()
            if wire.available_window(held) < len(chunk):
                break
            await wire.data(held, chunk)
            sent += 16_000
        assert sent <= 3 * STREAM_WINDOW_BYTES, "unread requests pile up"
        stream = await wire.open("/test.Service/Total")
        await wire.data(stream, message(b"y" * 900_000), end=True)
        assert (await wire.end_of(stream)).messages == [b"900000"]
        service.release.set()
        await wire.data(held, b"", end=True)
        assert (await wire.end_of(held)).messages == [b"%d" % sent]


@pytest.mark.parametrize("idle", [True, False])
async def test_many_pings_are_answered(idle: bool) -> None:
    async with wired() as (_, wire):
        stream = None if idle else await talking(wire)
        for _ in range(50):
            wanted = wire.pings + 100
            for number in range(100):
                wire.h2.ping(number.to_bytes(8, "big"))
            await wire.flush()
            await wire.until(lambda wanted=wanted: wire.pings >= wanted)  # type: ignore[misc]
        assert (wire.pings, wire.goaways) == (5000, [])
        if stream is not None:
            await wire.data(stream, message(b"2"), end=True)
            assert (await wire.end_of(stream)).messages == [b"1!", b"2!", b"bye"]
        await is_alive(wire)


async def test_a_ping_after_each_message_is_allowed() -> None:
    """grpc-go sends such pings to estimate the bandwidth."""
    async with wired() as (_, wire):
        await converse(wire, await talking(wire), 300)
        await is_alive(wire)


async def test_an_unread_response_does_not_delay_other_streams() -> None:
    async with wired(window(1 << 20), max_send_bytes=HUGE) as (_, wire):
        await grant(wire, LARGE_WINDOW - 65_535)
        live = await talking(wire)
        wire.acknowledge = False
        stuck = await ask_for(wire, HUGE)
        await wire.until(lambda: len(wire.answers[stuck].body) == 1 << 20)
        await converse(wire, live, 50)
        assert len(wire.answers[stuck].body) == 1 << 20
        await wire.reset(stuck)
        await is_alive(wire)


async def converse(wire: Wire, stream: int, count: int) -> None:
    """Send messages on an open stream, each after the response to the previous one and a ping."""
    for _ in range(count):
        before = len(wire.answers[stream].messages)
        await wire.data(stream, message(b"m"))
        await wire.until(lambda before=before: len(wire.answers[stream].messages) > before)  # type: ignore[misc]
        await wire.ping()


@pytest.mark.slow
@pytest.mark.parametrize("size", [65_535, LARGE_WINDOW], ids=["small windows", "large windows"])
async def test_a_huge_response_does_not_delay_other_streams(size: int) -> None:
    async with wired(window(size), max_send_bytes=HUGE) as (_, wire):
        live = await talking(wire)
        await grant(wire, LARGE_WINDOW - 65_535)
        huge = await ask_for(wire, HUGE)
        body = wire.answers[huge].body
        conversations = 0
        while not wire.answers[huge].ended:
            await wire.read()
            if len(body) // (10 << 20) > conversations and len(body) < 90 << 20:
                begin = len(body)
                await converse(wire, live, 1)
                assert len(body) - begin < 16 << 20, "the stream waited for the huge response"
                conversations += 1
        assert len(body) == HUGE + 5
        assert conversations >= 4
