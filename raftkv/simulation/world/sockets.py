"""The ports of a simulated process, and the connections to them.

The real HTTP/2 server reads each connection, and counts it in the member's budget. Two channels of the simulated
network replace TCP. They have no buffer that could fill, so only HTTP/2's flow control makes a member wait.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from raftkv.load.accounts import Trust
from raftkv.load.connections import ConnectionBudget
from raftkv.load.memory import MemoryBudget
from raftkv.load.scheduler import Scheduler
from raftkv.server.rpcs import OVERTAKING_CALLS
from raftkv.simulation.world.network import Channel
from raftkv.simulation.world.scheduler import ProcessLoop
from raftkv.transport.http import MAX_STREAMS, ServerLoad
from raftkv.transport.http.connection import Connection
from raftkv.transport.http.exchange import Application
from raftkv.transport.http.requests import ConnectionInfo

MAX_CONNECTIONS = 10_000
"""Replaces the limit on open files, on which a run must not depend."""


class Port:
    """One port of a process: the `Listening` of `raftkv.server.member.host`."""

    def __init__(self, loop: ProcessLoop, budget: ConnectionBudget, trust: Trust) -> None:
        """Create a closed port, whose connections all have `trust` unless memory is short."""
        self.loop = loop
        self.budget = budget
        self.load = ServerLoad(budget.memory, Scheduler(), trust, urgent_paths=OVERTAKING_CALLS)
        self.app: Application | None = None
        """The application; None while the port is closed."""
        self.sockets: dict[ServerSocket, None] = {}
        """The connections that are open or still have a handler, oldest first."""

    async def serve(self, app: Application, load: ServerLoad) -> None:
        """Answer new connections with an application. They use `self.load`."""
        self.app = app

    async def stop(self) -> None:
        """Refuse new connections, close the others, and wait for their handlers."""
        self.app = None
        # The tasks of a killed process end when they are freed, and cannot wait then.
        sockets = [] if self.loop.dead else list(self.sockets)
        for socket in sockets:
            socket.abort()
            socket.report_loss()
        for socket in sockets:
            await socket.finished.wait()


class Server:
    """The ports of one process."""

    def __init__(self, loop: ProcessLoop, memory: MemoryBudget) -> None:
        self.budget = ConnectionBudget(memory, MAX_CONNECTIONS)
        self.ports = {"client": Port(loop, self.budget, Trust.CLIENT), "peer": Port(loop, self.budget, Trust.MEMBER)}

    def break_calls(self, seconds: float) -> None:
        """End all connections because the process died. Their clients notice after a delay."""
        for port in self.ports.values():
            for socket in port.sockets:
                port.loop.scheduler.after(seconds, socket.send_reset)
            port.sockets.clear()


class ServerSocket(asyncio.Transport):
    """The member's end of a connection."""

    def __init__(self, port: Port, channel: Channel, deliver: Callable[[bytes], None]) -> None:
        """Let an open port accept a connection. `deliver` gets what has passed `channel`, and b"" in the end."""
        super().__init__()
        self._port = port
        self._channel = channel
        self._deliver = deliver
        self._protocol: Connection | None = None
        self._closing = self._lost = False
        self.finished = asyncio.Event()
        """Set once the connection is closed, and its handlers have ended."""
        port.sockets[self] = None
        port.loop.run_in(self._accept, port.app)

    def _accept(self, app: Application) -> None:
        port = self._port
        account = port.budget.open((port.load.trust.value, "simulation"), self.abort)
        port.budget.promote(account, port.load.trust)
        self._protocol = Connection(app, self, ConnectionInfo(account), port.load, MAX_STREAMS, self._finish)

    def _finish(self, _: Connection) -> None:
        self._port.sockets.pop(self, None)
        self.finished.set()

    @property
    def held_bytes(self) -> int:
        """Memory that the member counts for this connection."""
        return 0 if self._protocol is None else self._protocol.account.total_bytes

    def arrive(self, data: bytes) -> None:
        """Pass the client's data to the member; b"": the client has closed the connection."""
        self._port.loop.run_in(self._read, data)

    def _read(self, data: bytes) -> None:
        assert self._protocol is not None
        if not data:
            self.abort()
        elif not self._closing:
            self._protocol.data_received(data)

    def send_reset(self) -> None:
        """Let the client notice that the connection has ended, after the data that is on its way."""
        self._channel.put(self._deliver, b"")

    def report_loss(self) -> None:
        """Let the member cancel the calls of a connection that it has accepted. Safe to call twice."""
        if self._protocol is not None and not self._lost:
            self._lost = True
            self._protocol.connection_lost(None)

    # The interface of asyncio.Transport

    def write(self, data: Any) -> None:
        if not self._closing and not self._port.loop.dead:
            self._channel.put(self._deliver, data)

    def abort(self) -> None:
        if not self._closing:
            self._closing = True
            self.send_reset()
            self._port.loop.call_soon(self.report_loss)

    def close(self) -> None:
        self.abort()

    def is_closing(self) -> bool:
        return self._closing

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        """Keep reading: `Connection` holds and counts what it cannot process yet."""

    def resume_reading(self) -> None:
        pass
