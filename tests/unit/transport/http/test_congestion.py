"""Connections that do not read are closed, oldest first, and only while memory is short."""

import asyncio
from typing import Any

import pytest

from raftkv.protocol.overload import Overloaded
from raftkv.transport.grpc.inflight import LARGE_REQUEST_BYTES, ByteReservation
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.congestion import MIN_CONNECTIONS, Congestion
from tests.support.replica.alone import in_virtual_time


class Stalled(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__()
        self.buffered, self.aborted = 1, False

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def is_closing(self) -> bool:
        return self.aborted

    def abort(self) -> None:
        self.aborted = True


@in_virtual_time
async def test_the_connections_that_have_waited_longest_are_closed() -> None:
    short = False
    congestion, transports = Congestion(lambda: short), [Stalled() for _ in range(MIN_CONNECTIONS + 9)]

    async def closed_after(*paused: Any) -> list[int]:
        for transport in paused:
            congestion.paused(transport)
        await asyncio.sleep(0)
        return [number for number, transport in enumerate(transports) if transport.aborted]

    assert await closed_after(*transports) == []
    short, transports[1].buffered = True, 0
    assert await closed_after(transports[0]) == [2, 3]
    for _ in range(20):
        closed = await closed_after(transports[0])
    assert closed == list(range(2, 10))


def test_only_large_requests_are_refused_while_memory_is_short() -> None:
    ByteReservation(ServerLoad(congestion=Congestion(lambda: False))).resize(2 * LARGE_REQUEST_BYTES)
    reservation = ByteReservation(ServerLoad(congestion=Congestion(lambda: True)))
    reservation.resize(LARGE_REQUEST_BYTES)
    with pytest.raises(Overloaded):
        reservation.resize(LARGE_REQUEST_BYTES + 1)
