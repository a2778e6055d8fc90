"""When a transport reports a peer as down, over real sockets. The backoff is an hour, so nothing may wait for it.

Guarantees: fast-failover.
"""

import asyncio
import contextlib
import itertools
from types import SimpleNamespace

import pytest

from raftkv.transport.peer import transport
from tests.unit.transport.peer.hosts import Host, connect, hosts

pytestmark = [pytest.mark.plain_python("replaces the clock of the transport"), pytest.mark.deadline(90)]


@pytest.fixture(autouse=True)
def _long_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every stream seems to have lasted longer than the backoff."""
    monkeypatch.setattr(transport, "BACKOFF_SECONDS", (3600.0, 3600.0))
    monkeypatch.setattr(transport, "time", SimpleNamespace(monotonic=itertools.count(0, 7200).__next__))


async def die(host: Host) -> None:
    """Refuse new connections before the open ones end, as a dead process does."""
    assert host._server is not None
    await asyncio.gather(host._server.stop(), host.stop())


async def test_a_dead_peer_is_reported_and_is_called_again_as_soon_as_it_returns() -> None:
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        await connect(b, a)
        assert not a.down
        await die(b)
        await a.until(lambda: 2 in a.down)
        again = Host(2, port=b.port)
        try:
            await again.start({1: [a.url]})
            await connect(a, again)
        finally:
            await again.stop()


async def test_a_peer_behind_a_proxy_is_down_only_when_its_own_stream_has_ended_too() -> None:
    proxy = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    a, b = Host(1), Host(2)
    try:
        await a.start({2: [f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"]})
        await a.until(lambda: 2 in a.down)
        a.down.clear()
        await b.start({1: [a.url]})
        await connect(b, a)
        assert a.transport is not None
        while a.transport.failures[2] < 2:
            await asyncio.sleep(0.01)
        assert not a.down
        await b.stop()
        await a.until(lambda: 2 in a.down)
    finally:
        proxy.close()
        await asyncio.gather(a.stop(), b.stop())


@pytest.mark.parametrize("event", ["its stream ends", "a new process answers"])
async def test_a_loss_is_reported_again_after_the_last_messages_of_a_peer(event: str) -> None:
    """Otherwise the leader would go on believing what a dead learner last said about its free space."""
    async with hosts(1, 2) as (a, b), contextlib.AsyncExitStack() as stack:
        await connect(a, b)
        await connect(b, a)
        a.unreachable.clear()
        assert b._server is not None
        await asyncio.gather(b._server.stop(), a.until(lambda: bool(a.unreachable)))
        await connect(b, a)
        a.unreachable.clear()
        if event == "its stream ends":
            a.down.clear()
            await b.stop()
            await a.until(lambda: 2 in a.down)
        else:
            again = Host(2, port=b.port)
            stack.push_async_callback(again.stop)
            await again.start({1: [a.url]})
            await connect(a, again)
        assert a.unreachable == [2]
