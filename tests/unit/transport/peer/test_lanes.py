"""The two connections to a peer, through a proxy that holds up the one for entries."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from raftkv.server.config.memory import memory_budget
from raftkv.transport.peer import connection, transport
from raftkv.transport.peer.lanes import Lane
from tests.support.waiting import until
from tests.unit.transport.peer.hosts import Host, append, connect, heartbeat, hosts

pytestmark = pytest.mark.deadline(90)

BULK = 1
"""Number of the first bulk connection, which is opened after the urgent one."""


class Proxy:
    """Forwards connections to a port. Those whose numbers are in `stuck` pass nothing more, not even their end."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.stuck: set[int] = set()
        self.connections = 0
        self._never = asyncio.Event()

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        number, self.connections = self.connections, self.connections + 1
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            back, forth = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(self._copy(number, reader, forth), self._copy(number, back, writer))

    async def _copy(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            while (data := await reader.read(1 << 16)) and number not in self.stuck:
                writer.write(data)
            if number in self.stuck:
                await self._never.wait()


@contextlib.asynccontextmanager
async def stuck_entries() -> AsyncIterator[tuple[Host, Host, Proxy]]:
    a, b = Host(1), Host(2)
    proxy = Proxy(b.port)
    server = await asyncio.start_server(proxy.accept, "127.0.0.1", 0)
    try:
        await b.start({1: [a.url]})
        await a.start({2: [f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"]})
        await connect(a, b)
        await connect(b, a)
        proxy.stuck.add(BULK)
        a.send(*(append(1, 2, number, 1 << 20) for number in range(8)))
        yield a, b, proxy
    finally:
        server.close()
        await asyncio.gather(a.stop(), b.stop())


@pytest.mark.slow
async def test_a_heartbeat_passes_entries_that_the_kernel_has_taken() -> None:
    async with stuck_entries() as (a, b, _):
        a.send(heartbeat(1, 2))
        await b.until(lambda: b.received == [heartbeat(1, 2)])


@pytest.mark.slow
async def test_a_stuck_connection_for_entries_is_replaced_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "PONG_SECONDS", 0.01)
    async with stuck_entries() as (a, b, proxy):
        # Ping only this connection, so that a pause of the machine cannot end the other one.
        a.transport._streams[2]._bulk.call._ping()
        await a.until(lambda: a.unreachable == [2])
        await until(lambda: a.transport.is_connected(2))
        a.send(append(sender=1, to=2, number=0))
        await b.until(lambda: b.received == [append(sender=1, to=2, number=0)])
        assert (proxy.connections, a.down) == (3, [])


@pytest.mark.slow
async def test_a_dead_peer_is_down_although_its_entries_are_still_on_their_way() -> None:
    async with stuck_entries() as (a, b, _):
        b.down.clear()
        await a.stop()
        await b.until(lambda: 1 in b.down)
        assert not b.transport._incoming


async def test_a_silent_first_url_is_not_waited_for() -> None:
    # A listener whose backlog is full drops further packets.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        async with hosts(1) as (a,), hosts(2) as (b,):
            a.transport.update(transport.AddressBook({2: [f"http://127.0.0.1:{full.getsockname()[1]}", b.url]}))
            await connect(a, b)
            assert a.transport.url(2) == b.url


@pytest.mark.plain_python("replaces the stream")
def test_the_queue_for_a_slow_link_fits_the_memory_limit() -> None:
    memory = memory_budget(256 << 20)
    lane = Lane(memory, bulk=True)
    lane.call = Mock(congested=True, unsent_bytes=0)
    while lane.put(append(sender=1, to=2, number=1, size=1 << 20)):
        pass
    assert 2 * memory.limits.window_bytes < lane.unsent_bytes < memory.limits.reserve_bytes + (1 << 20)


@pytest.mark.parametrize("connected", [True, False])
@pytest.mark.plain_python("replaces the stream")
def test_the_queues_of_four_peers_are_counted_until_they_are_sent(connected: bool) -> None:
    memory = memory_budget(256 << 20)
    lanes, queued = [Lane(memory, bulk=True) for _ in range(4)], 0
    for lane in lanes:
        lane.call = Mock(congested=True) if connected else None
        while lane.put(append(sender=1, to=2, number=1, size=2 << 20)):
            queued += 2 << 20
        lane.flush("")
    assert queued == 4 * memory.limits.reserve_bytes
    assert memory.used_bytes == pytest.approx(queued, rel=0.01)
    for lane in lanes:
        lane.call = Mock(congested=False)
        lane.flush("")
    assert memory.used_bytes == 0


async def test_a_stuck_link_holds_memory_until_the_transport_is_closed() -> None:
    async with stuck_entries() as (a, _, _):
        a.send(*(append(1, 2, number, 1 << 20) for number in range(8, 64)))
        assert a.transport.memory.own_bytes > 16 << 20
    assert a.transport.memory.own_bytes == 0
