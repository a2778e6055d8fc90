"""TCP proxies on loopback in front of each member's ports. They run in the host process, and `Proxies` controls them.

All connections come from loopback, so a proxy finds the calling member by the process that owns the other socket.
"""

import asyncio
import contextlib
import itertools
import random
import weakref
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from raftkv.system import sockets
from raftkv.testing.addresses import Ports, reserved_ports
from raftkv.testing.links import CLIENTS, Link
from raftkv.testing.loop_thread import LoopThread
from raftkv.testing.messages import MessageRouter, MessageRule
from raftkv.testing.pipe import LinkFaults, Pipe
from raftkv.testing.remote import Connection
from raftkv.testing.tap import MessageTap


class ProxyServer:
    """Proxies for both ports of each member. All their state belongs to a thread of their own.

    Each fault returns a number for `undo`. Observers have seen all earlier messages when a fault begins or ends.
    """

    def __init__(self, seed: int, taps: bool, callbacks: Connection) -> None:
        """Start the thread. `Proxies` describes `seed` and `taps`, and `callbacks` leads to its `Callbacks`."""
        self._taps = taps
        rng = random.Random(seed)
        self._faults = LinkFaults(rng)
        self._router = MessageRouter(rng, self._faults.is_cut, callbacks)
        self._pids: dict[str, int] = {}
        self._undo: dict[int, Callable[[], Coroutine[Any, Any, None]]] = {}
        self._numbers = itertools.count()
        self._pipes: set[Pipe] = set()
        self._transports = weakref.WeakSet[asyncio.WriteTransport]()
        self._changed = asyncio.Event()
        self._sockets = contextlib.ExitStack()
        self._listeners: list[int] = []
        self._thread = LoopThread()
        self._closed = False

    def attach(self, name: str) -> tuple[Ports, Ports]:
        """Reserve ports for a member, and start their proxies. Return the member's ports and those of the proxies."""
        return self._thread.run(self._attach(name))

    async def _attach(self, name: str) -> tuple[Ports, Ports]:
        own = self._sockets.enter_context(reserved_ports())
        client, peer = await self._listen(name, own.client, peers=False), await self._listen(name, own.peer, peers=True)
        return own, Ports(client, peer)

    def set_process(self, name: str, pid: int) -> None:
        """Record the current process of a member."""
        self._pids = {**self._pids, name: pid}

    async def _listen(self, name: str, inner: int, *, peers: bool) -> int:
        """Start a proxy for a port of a member, and return the port of the proxy."""

        async def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
                caller = self._owner(*_ports(writer)) if peers else None
                # Drop a peer connection without a known owner. It may be from a member that has already closed it, and
                # its data must not bypass that member's faults.
                if caller or not peers:
                    await self._serve(caller, name, inner, reader, writer)

        server = await asyncio.start_server(accepted, "127.0.0.1", 0)
        self._sockets.callback(server.close)
        self._listeners.append(server.sockets[0].fileno())
        return int(server.sockets[0].getsockname()[1])

    async def _serve(
        self,
        caller: str | None,
        member: str,
        inner: int,
        from_caller: asyncio.StreamReader,
        to_caller: asyncio.StreamWriter,
    ) -> None:
        source = caller or CLIENTS
        while self._faults.is_cut(source, member):
            await self._changed.wait()
        from_member, to_member = await asyncio.open_connection("127.0.0.1", inner)
        self._transports |= {to_caller.transport, to_member.transport}
        forth = Pipe((source, member), self._faults, to_member)
        back = Pipe((member, source), self._faults, to_caller)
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

    def _owner(self, port: int, target: int) -> str | None:
        """Return the member that owns the connection between these two ports."""
        started = {pid: name for name, pid in self._pids.items()}
        return started.get(sockets.connection_owner(started, port, target) or 0)

    def cut(self, links: Collection[Link]) -> int:
        """Let nothing pass these links."""
        return self._add(self._faults.cuts, links)

    def lose_packets(self, probability: float) -> int:
        """Break a connection at each chunk of data, with this probability."""
        return self._add(self._faults.losses, probability)

    def delay(self, links: Collection[Link], seconds: float, jitter: float) -> int:
        """Delay each chunk of data by `seconds` and a random part of `jitter` seconds."""
        return self._add(self._faults.delays, (links, seconds, jitter))

    def observe(self, observer: int) -> int:
        """Report all Raft messages to the function of `Callbacks` with this number."""
        return self._add(self._router.observers, observer)

    def add_rule(self, fields: dict[str, Any]) -> int:
        """Apply the `MessageRule` with these fields to all Raft messages."""
        rule = MessageRule(**fields)
        return self._add(self._router.rules, rule, rule.held)

    def message_counts(self) -> list[tuple[str, str, int]]:
        """Return each fate and kind, with the number of affected messages."""
        return [(fate, kind, count) for (fate, kind), count in self._router.counts.copy().items()]

    def _add[T](self, items: list[T], item: T, afterwards: Collection[Callable[[], None]] = ()) -> int:
        """Add an item to a list. `undo` removes it, calls `afterwards` and lets waiting data pass."""

        async def add() -> None:
            items.append(item)

        async def remove() -> None:
            items.remove(item)
            for proceed in (*afterwards, *(pipe.flush for pipe in self._pipes)):
                proceed()
            self._changed.set()
            self._changed.clear()

        self._thread.run(add())
        self._router.wait_for_observers()
        number = next(self._numbers)
        self._undo[number] = remove
        return number

    def undo(self, number: int) -> None:
        """End a fault or an observation."""
        self._thread.run(self._undo.pop(number)())
        self._router.wait_for_observers()

    def close(self) -> None:
        """Close all ports and connections. Safe to call twice."""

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

        if not self._closed:
            self._closed = True
            self._thread.stop(close_sockets)
            self._router.close()


def _ports(writer: asyncio.StreamWriter) -> tuple[int, int]:
    """Return the source port and the target port of a connection."""
    connection = writer.get_extra_info("socket")
    return connection.getpeername()[1], connection.getsockname()[1]
