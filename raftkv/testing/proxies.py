"""TCP proxies on loopback in front of each member's ports. They need no privileges.

All connections come from loopback, so a proxy finds the calling member by the process that owns the other socket.
"""

import asyncio
import contextlib
import random
import weakref
from collections import Counter
from collections.abc import Callable, Collection
from typing import TypeVar

from raftkv.system import sockets
from raftkv.testing.addresses import Address, Ports, reserved_ports
from raftkv.testing.links import CLIENTS, Link, MemberFactory, Undo
from raftkv.testing.loop_thread import LoopThread
from raftkv.testing.messages import MessageRouter, MessageRule, Selector
from raftkv.testing.pipe import LinkFaults, Pipe
from raftkv.testing.process import MemberProcess
from raftkv.testing.tap import MessageTap

T = TypeVar("T")


class Proxies:
    """`Links` made of proxies for both ports of each member. All their state belongs to a thread of their own."""

    def __init__(self, seed: int, *, taps: bool = True) -> None:
        """Start the thread of the proxies. `seed` determines their random decisions.

        Without `taps`, data passes unread: faults of messages have no effect, and the members may be etcd's.
        """
        self._taps = taps
        rng = random.Random(seed)
        self._faults = LinkFaults(rng)
        self._router = MessageRouter(rng, self._faults.is_cut)
        self._members: dict[str, MemberProcess] = {}
        self._pipes: set[Pipe] = set()
        self._transports = weakref.WeakSet[asyncio.WriteTransport]()
        self._changed = asyncio.Event()
        self._sockets = contextlib.ExitStack()
        self._listeners: list[int] = []
        self._thread = LoopThread()
        self._closed = False

    def attach(self, name: str, create: MemberFactory) -> MemberProcess:
        return self._thread.run(self._attach(name, create))

    async def _attach(self, name: str, create: MemberFactory) -> MemberProcess:
        own = self._sockets.enter_context(reserved_ports())
        proxies = Ports(
            await self._listen(name, own.client, peers=False), await self._listen(name, own.peer, peers=True)
        )
        member = self._members[name] = create(Address(own, proxies=proxies))
        return member

    async def _listen(self, name: str, inner: int, *, peers: bool) -> int:
        """Start a proxy for a port of a member, and return the port of the proxy."""

        async def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
                caller = await self._owner(*_ports(writer)) if peers else None
                # Drop a peer connection without a known owner. It may be from a member that has already closed it, and
                # its data must not bypass that member's faults.
                if caller or not peers:
                    await self._serve(caller, self._members[name], inner, reader, writer)

        server = await asyncio.start_server(accepted, "127.0.0.1", 0)
        self._sockets.callback(server.close)
        self._listeners.append(server.sockets[0].fileno())
        return int(server.sockets[0].getsockname()[1])

    async def _serve(
        self,
        caller: MemberProcess | None,
        member: MemberProcess,
        inner: int,
        from_caller: asyncio.StreamReader,
        to_caller: asyncio.StreamWriter,
    ) -> None:
        source = caller.name if caller else CLIENTS
        while self._faults.is_cut(source, member.name):
            await self._changed.wait()
        from_member, to_member = await asyncio.open_connection("127.0.0.1", inner)
        self._transports |= {to_caller.transport, to_member.transport}
        forth = Pipe((source, member.name), self._faults, to_member)
        back = Pipe((member.name, source), self._faults, to_caller)
        tap = MessageTap(caller, member, self._router, forth, back) if caller and self._taps else None
        self._pipes |= {forth, back}
        pumps = [
            asyncio.create_task(forth.pump(from_caller, tap.from_sender if tap else forth.send)),
            asyncio.create_task(back.pump(from_member, tap.from_receiver if tap else back.send)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._pipes -= {forth, back}
            to_member.close()
            for pump in pumps:
                pump.cancel()

    async def _owner(self, port: int, target: int) -> MemberProcess | None:
        """Return the member that owns the connection between these two ports."""
        started = {member.pid: member for member in self._members.values() if member.pid}
        return started.get(await sockets.connection_owner(started, port, target) or 0)

    def cut(self, links: Collection[Link]) -> Undo:
        return self._add(self._faults.cuts, links)

    def lose_packets(self, probability: float) -> Undo:
        return self._add(self._faults.losses, probability)

    def delay(self, links: Collection[Link], seconds: float, jitter: float) -> Undo:
        """Delay each chunk of data by `seconds` and a random part of `jitter` seconds."""
        return self._add(self._faults.delays, (links, seconds, jitter))

    def observe(self, observer: Selector) -> Undo:
        """Report all Raft messages."""
        return self._add(self._router.observers, observer)

    def add_rule(self, rule: MessageRule) -> Undo:
        """Apply a rule to all Raft messages."""
        return self._add(self._router.rules, rule, rule.held)

    def message_counts(self) -> Counter[tuple[str, str]]:
        """Return the number of affected messages by fate and kind."""
        return self._router.counts.copy()

    def _add(self, items: list[T], item: T, afterwards: Collection[Callable[[], None]] = ()) -> Undo:
        """Add an item to a list. Return a function that removes it, calls `afterwards` and lets waiting data pass."""

        async def add() -> None:
            items.append(item)

        async def remove() -> None:
            items.remove(item)
            for proceed in (*afterwards, *(pipe.flush for pipe in self._pipes)):
                proceed()
            self._changed.set()
            self._changed.clear()

        self._thread.run(add())
        return lambda: None if self._closed else self._thread.run(remove())

    def close(self) -> None:
        async def close_sockets() -> None:
            for listener in self._listeners:
                asyncio.get_running_loop().remove_reader(listener)
            # Let accepted connections reach their handlers, which takes a few iterations: only a handler closes them.
            for _ in range(10):
                await asyncio.sleep(0)
            self._sockets.close()
            # Abort transports with unsent data. They would keep their sockets open as long as the client does not read.
            for transport in self._transports:
                if transport.get_write_buffer_size():
                    transport.abort()

        self._closed = True
        self._thread.stop(close_sockets)
        if self._router.error is not None:
            raise self._router.error


def _ports(writer: asyncio.StreamWriter) -> tuple[int, int]:
    """Return the source port and the target port of a connection."""
    connection = writer.get_extra_info("socket")
    return connection.getpeername()[1], connection.getsockname()[1]
