"""A member whose ping waits behind its data still hears from the server."""

import asyncio

import pytest

from raftkv.load.accounts import Account, Trust
from raftkv.transport.http import frames
from raftkv.transport.peer.connection import PONG_SECONDS
from tests.support.budgets import server_load
from tests.unit.transport.http.memory import POST, App, Client

pytestmark = pytest.mark.loop("virtual")

STEP_SECONDS = 0.25


async def test_arriving_data_is_confirmed_before_a_ping_times_out() -> None:
    load = server_load()
    member = Client(App(), load=load, account=Account(load.memory, Trust.MEMBER))
    member.send(member.headers(1, POST, end=False), frames.frame(frames.PING, 0, 0, bytes(8)))

    async def is_confirmed_within(seconds: float) -> bool:
        member.received()
        for _ in range(round(seconds / STEP_SECONDS) - 1):
            await asyncio.sleep(STEP_SECONDS)
            member.send(frames.frame(frames.DATA, 0, 1, b"x"))
        return any(frame.kind == frames.WINDOW_UPDATE for frame in member.received())

    for _ in range(5):
        assert await is_confirmed_within(PONG_SECONDS)
    member.transport.close()
    await asyncio.sleep(STEP_SECONDS)
