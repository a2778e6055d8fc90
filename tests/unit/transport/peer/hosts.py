"""Peer transports that are connected through real sockets."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable

from raftkv.raft import AppendEntries, Entry, EntryKind, Heartbeat, Message
from raftkv.system.listening import listen
from raftkv.transport.grpc import Method
from raftkv.transport.http import HttpServer
from raftkv.transport.peer import PeerAuthenticator, PeerTransport, rpcs
from raftkv.transport.peer.addresses import AddressBook
from tests.support.budgets import unlimited_budget
from tests.support.serving import grpc_app, http_server

CLUSTER = 0xC1


class Host:
    """The transport of one member. A later host can use its port again."""

    def __init__(self, member_id: int, *, port: int = 0, cluster_id: int = CLUSTER) -> None:
        self.member_id = member_id
        self.cluster_id = cluster_id
        self.history = ""
        self.received: list[Message] = []
        self.unreachable: list[int] = []
        self.down: list[int] = []
        self.admitted: list[int] = []
        self.arrived = asyncio.Event()
        self._listener = listen("127.0.0.1", port)
        self.port = self._listener.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.transport: PeerTransport | None = None
        self._server: HttpServer | None = None

    async def start(self, peers: dict[int, list[str]]) -> None:
        self.transport = PeerTransport(
            PeerAuthenticator(self.cluster_id, self.member_id, lambda: self.history),
            on_messages=self._take,
            on_unreachable=self._lost,
            on_down=self._down,
            admit=self._admit,
            rng=random.Random(self.member_id),
            memory=unlimited_budget(),
        )
        self.transport.update(AddressBook(peers))
        methods = {rpcs.MESSAGES.path: Method.client_stream(self.transport.receive)}
        app = grpc_app(methods, max_receive_bytes=(1 << 31) - 1)
        self._server = http_server(app, self._listener, max_concurrent_streams=100)
        await self._server.start()
        self.transport.start()

    async def _admit(self, member: int) -> None:
        self.admitted.append(member)

    def _take(self, *messages: Message) -> None:
        assert all(message.sender in self.admitted for message in messages)
        self.received += messages
        self.arrived.set()

    def _lost(self, peer: int) -> None:
        self.unreachable.append(peer)
        self.arrived.set()

    def _down(self, peer: int) -> None:
        self.down.append(peer)
        self.arrived.set()

    def send(self, *messages: Message) -> None:
        assert self.transport is not None
        self.transport.send(messages)

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self.arrived.clear()
            await self.arrived.wait()

    async def stop(self) -> None:
        if self.transport is not None:
            await self.transport.close()
        if self._server is not None:
            await self._server.stop()
        self._listener.close()


@contextlib.asynccontextmanager
async def hosts(*member_ids: int) -> AsyncIterator[list[Host]]:
    made = [Host(member_id) for member_id in member_ids]
    urls = {host.member_id: [host.url] for host in made}
    try:
        for host in made:
            await host.start(urls)
        yield made
    finally:
        await asyncio.gather(*(host.stop() for host in made))


def append(sender: int, to: int, number: int, size: int = 10) -> AppendEntries:
    return AppendEntries(
        sender=sender,
        to=to,
        term=1,
        prev_log_index=number,
        prev_log_term=1,
        entries=[Entry(1, number + 1, EntryKind.NORMAL, bytes(size))],
        commit=0,
    )


def heartbeat(sender: int, to: int, number: int = 0) -> Heartbeat:
    return Heartbeat(sender, to, 1, number, b"")


async def connect(a: Host, b: Host) -> None:
    """Send heartbeats until one arrives, as Raft does, and then discard all received messages."""
    assert a.transport is not None
    while not b.received or not a.transport.is_connected(b.member_id):
        a.send(heartbeat(a.member_id, b.member_id))
        b.arrived.clear()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(b.arrived.wait(), 0.05)
    # Once this last heartbeat arrives, all earlier ones have arrived as well.
    a.send(heartbeat(a.member_id, b.member_id, 999_999))
    await b.until(lambda: isinstance(b.received[-1], Heartbeat) and b.received[-1].commit == 999_999)
    a.send(last := append(a.member_id, b.member_id, 999_999))
    await b.until(lambda: last in b.received)
    b.received.clear()
