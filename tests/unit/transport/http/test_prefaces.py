"""A server that is not ready withholds its SETTINGS from clients that wait for them."""

import pytest

from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from raftkv.transport.http import ServerLoad, frames
from raftkv.transport.http.prefaces import MAX_WITHHELD_BYTES
from tests.support.budgets import server_load
from tests.unit.transport.http.memory import GET, App, Client, all_processed, run_iterations

PING = frames.frame(frames.PING, 0, 0, bytes(8))


@pytest.fixture
def load() -> ServerLoad:
    load = server_load()
    load.prefaces.withhold()
    return load


async def kinds(client: Client) -> list[int]:
    await all_processed(client)
    await run_iterations()
    return [frame.kind for frame in client.received()]


async def test_nothing_is_sent_until_the_server_is_ready(load: ServerLoad) -> None:
    client = Client(App(), load=load, settings=[(frames.MAX_HEADER_LIST_SIZE, 16 << 10)])
    client.send(PING)
    assert await kinds(client) == []
    load.prefaces.release()
    assert await kinds(client) == [frames.SETTINGS, frames.WINDOW_UPDATE, frames.SETTINGS, frames.PING]


async def test_a_request_is_answered(load: ServerLoad) -> None:
    client = Client(App(), load=load)
    client.send(client.headers(1, GET))
    sent = await kinds(client)
    assert (sent[0], frames.HEADERS in sent) == (frames.SETTINGS, True)


async def test_our_own_client_does_not_wait(load: ServerLoad) -> None:
    client = Client(App(), load=load, settings=[(frames.MAX_HEADER_LIST_SIZE, OWN_HEADER_LIST_BYTES)])
    assert (await kinds(client))[0] == frames.SETTINGS


async def test_withheld_output_is_bounded(load: ServerLoad) -> None:
    client = Client(App(), load=load)
    client.send(PING * (MAX_WITHHELD_BYTES // len(PING)))
    assert (await kinds(client))[0] == frames.SETTINGS


@pytest.mark.parametrize("cause", ["a stop", "an error"])
async def test_the_preface_comes_before_goaway(load: ServerLoad, cause: str) -> None:
    client = Client(App(), load=load)
    if cause == "a stop":
        client.connection.shutdown()
    else:
        client.send(frames.frame(frames.PUSH_PROMISE, 0, 1))
    sent = await kinds(client)
    assert (sent[0], frames.GOAWAY in sent) == (frames.SETTINGS, True)


async def test_ready_connections_are_sent_away_and_closed_ones_forgotten() -> None:
    load = server_load()
    client = Client(App(), load=load)
    load.prefaces.withhold()
    assert frames.GOAWAY in await kinds(client)
    client.transport.abort()
    await run_iterations()
    assert not load.prefaces.connections
