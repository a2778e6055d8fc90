"""Pushed messages, which bypass the handler's iterator, never interrupt a message of the iterator."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from raftkv.transport.grpc import App, Context, FramedMessages, Method
from raftkv.transport.grpc.framing import Deframer, frame
from raftkv.transport.http import frames
from tests.unit.transport.http.memory import POST, Client, run_iterations

LARGE = b"large" * (600 << 10)
SMALL = b"small"
HEADERS = [
    *POST[:2],
    (":path", "/test.Service/Told"),
    (":authority", "x"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
]


async def told(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
    """Yield one large message, and push small ones whenever the window allows."""
    loop, responses = asyncio.get_running_loop(), context.responses

    def soon() -> None:
        if responses.available_window() > 2 * len(SMALL):
            responses.write(FramedMessages(frame(SMALL, 100), 1))
        loop.call_soon(soon)

    soon()
    yield LARGE
    yield b"end"


@pytest.mark.parametrize("window", [frames.MAX_WINDOW, 300_000])
@pytest.mark.deadline(60)
async def test_pushed_messages_do_not_interrupt_a_large_message(window: int) -> None:
    client = Client(
        App({"/test.Service/Told": Method.bidi(told)}),
        settings=[(frames.INITIAL_WINDOW_SIZE, window)],
    )
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW))
    client.send(client.headers(1, HEADERS, end=False))
    deframer, messages = Deframer(b"", len(LARGE)), list[bytes]()
    while b"end" not in messages:
        await run_iterations(1)
        data = b"".join(one.payload for one in client.received() if one.kind == frames.DATA)
        messages += deframer.feed(data)
        if data and window < frames.MAX_WINDOW:
            client.send(frames.number_frame(frames.WINDOW_UPDATE, 1, len(data)))
    assert messages.count(LARGE) == messages.count(b"end") == 1
    assert SMALL in messages
    assert set(messages) == {LARGE, SMALL, b"end"}
    client.connection.abort()
    await run_iterations()
