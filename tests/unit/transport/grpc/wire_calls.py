"""Starts calls of the test service on a raw HTTP/2 connection."""

import asyncio

from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Wire, message

ECHO = "/test.Service/Echo"
TALK = "/test.Service/Talk"


async def talking(wire: Wire) -> int:
    """Open a stream, and wait for its first response."""
    stream = await wire.open(TALK)
    await wire.data(stream, message(b"1"))
    await wire.until(lambda: bool(wire.answers[stream].messages))
    return stream


async def waiting(wire: Wire, service: Service, path: str, *, at_once: bool = False) -> int:
    """Start a call whose request is complete, and wait until its handler runs."""
    service.entered.clear()
    if at_once:
        stream = await wire.open(path, body=message(b"wait"), end=True)
    else:
        stream = await wire.open(path)
        await wire.data(stream, message(b"wait"), end=True)
    await asyncio.wait_for(service.entered.wait(), WAIT_SECONDS)
    return stream


async def cancelled(service: Service) -> None:
    await asyncio.wait_for(service.cancelled.wait(), WAIT_SECONDS)
    service.cancelled.clear()


async def is_alive(wire: Wire) -> None:
    assert (await wire.call(ECHO, message(b"alive"))).messages == [b"alive"]
    assert not wire.goaways
