"""A server for HTTP/2 and HTTP/1.1 on one port; ALPN or the first bytes of a connection tell which one it uses."""

import asyncio
import logging
import socket
from collections.abc import Sequence
from functools import partial
from typing import cast

from raftkv.load.accounts import Account
from raftkv.load.connections import ConnectionBudget
from raftkv.load.policy import ACCEPT_COST
from raftkv.system.timeouts import MAX_HAND_OVER_SECONDS
from raftkv.transport.http.connection import MAX_STREAMS, Connection
from raftkv.transport.http.exchange import Application
from raftkv.transport.http.frames import PREFACE
from raftkv.transport.http.handshakes import Handshake, Handshakes
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.requests import address_of, connection_info
from raftkv.transport.http.revocations import CertificateRefused
from raftkv.transport.http.tls import ListenerTls, Tls
from raftkv.transport.http.websocket import WebSocket

logger = logging.getLogger(__name__)

FIRST_BYTES_SECONDS = 10.0
"""Maximum wait for each part of a client's TLS handshake, and then for its first bytes."""
RETRY_SECONDS = 1.0
"""Pause after a failed accept, usually for lack of file descriptors."""
HAND_OVER_PER_SECOND = 400
"""Clients that `hand_over` sends away each second: about as many as one other server can take over."""
_MIN_PAUSE_SECONDS = 0.01
_FULL_SECONDS = 0.02
"""Pause of accepts while there is no room for another connection."""
_WRITE_BUFFER_BYTES = 8 << 10
"""Output that the kernel has not taken, above which writing pauses and the buffer is counted."""


type ServerConnection = Connection | Http1 | WebSocket | _NewConnection
"""Any connection of a server. Its `shutdown` lets running requests finish before the connection closes, `abort` cancels
them."""


class HttpServer:
    """Serves an application on one address.

    It accepts connections only as fast as their handshakes can run beside other work. The others wait in the kernel's
    backlog. asyncio's own servers accept all pending ones, which delays everything else.
    """

    def __init__(
        self,
        app: Application,
        listener: socket.socket,
        load: ServerLoad,
        budget: ConnectionBudget,
        *,
        max_concurrent_streams: int = MAX_STREAMS,
        grace_seconds: float = 3.0,
        tls: Tls | ListenerTls | None = None,
        ping_seconds: float = 0.0,
    ) -> None:
        """Take ownership of a bound socket.

        Args:
            listener: a socket from `raftkv.system.listening`.
            load: the limits and counters, which can be shared with other servers.
            budget: the descriptors and the memory that all servers of a member share.
            max_concurrent_streams: the limit on open streams of each HTTP/2 connection.
            grace_seconds: how long `stop` waits for requests.
            tls: the TLS settings, if any. A `ListenerTls` has already loaded its files, and can be passed from one
                server to the next.
            ping_seconds: the minimum time between a client's pings; 0: no limit.

        Raises:
            ValueError: a TLS file is missing or invalid.
        """
        name = listener.getsockname()
        host = f"[{name[0]}]" if ":" in name[0] else name[0]
        self.address = f"unix://{name}" if isinstance(name, str) else f"{host}:{name[1]}"
        """Address it listens on, as host:port or unix://PATH."""
        self._app = app
        self._listener = listener
        self._max_streams = max_concurrent_streams
        self._grace_seconds = grace_seconds
        self.load = load
        self.budget = budget
        self._ping_seconds = ping_seconds
        self._tls = ListenerTls(tls) if isinstance(tls, Tls) else tls
        self._started = self._stopping = False
        self._retry: asyncio.TimerHandle | None = None
        self._refuse = partial(budget.record_refused_certificate, self.address)
        self._handshakes: Handshakes | None = None
        if self._tls is not None:
            group = self.load.scheduler.handshakes
            self._handshakes = Handshakes(self._tls, group, self._refuse, lambda: FIRST_BYTES_SECONDS)
        self._connecting: set[asyncio.Task[None]] = set()
        """Tasks that create the transports of accepted sockets."""
        self._connections: set[ServerConnection] = set()
        self._no_connections = asyncio.Event()

    async def start(self) -> None:
        """Start accepting connections."""
        self._started = True
        self._listen()

    async def hand_over(self) -> None:
        """Stop listening, and send GOAWAY to one HTTP/2 client after the other. Call `stop` afterwards.

        If thousands of clients left at once, each would wait behind the handshakes of the others. This way they are
        served until it is their turn, and their streams continue while they connect elsewhere. The clients with the
        latest requests go first, because they are the most likely to make another one.
        """
        self._stop_listening()
        clients = [connection for connection in self._connections if isinstance(connection, Connection)]
        clients.sort(key=lambda client: client.last_request_time, reverse=True)
        clock = asyncio.get_running_loop().time
        began, per_second = clock(), max(HAND_OVER_PER_SECOND, len(clients) / MAX_HAND_OVER_SECONDS)
        for number, client in enumerate(clients):
            if (pause := began + number / per_second - clock()) > _MIN_PAUSE_SECONDS:
                await asyncio.sleep(pause)
            client.shutdown()

    async def stop(self) -> None:
        """Send GOAWAY, end streaming calls, wait for other requests, and close. Safe to call twice.

        A member replaces the server of its peer port when it begins or ends a repair, and no request must fail because
        of that. So a connection that was just accepted has a third of the grace period to send its first request.
        """
        again, self._stopping = self._stopping, True
        self._stop_listening()
        if again or not self._started:
            return
        for connection in tuple(self._connections):
            connection.shutdown()
        self._app.stop_streams()
        if await self._all_closed(self._grace_seconds / 3):
            return
        self._drop_new_connections()
        if await self._all_closed(self._grace_seconds * 2 / 3):
            return
        logger.warning("cancelling the requests that still run on %s", self.address)
        for connection in tuple(self._connections):
            connection.abort()
        if not await self._all_closed(self._grace_seconds):
            logger.error("requests on %s did not end after they were cancelled", self.address)

    async def _all_closed(self, seconds: float) -> bool:
        """Wait until all connections are closed. Return False if that takes longer than `seconds`."""
        try:
            async with asyncio.timeout(seconds):
                while self._connections:
                    self._no_connections.clear()
                    await self._no_connections.wait()
        except TimeoutError:
            return False
        return True

    # New connections

    def _listen(self) -> None:
        asyncio.get_running_loop().add_reader(self._listener, self._accept)

    def _stop_listening(self) -> None:
        if self._started and self._listener.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
        if self._retry is not None:
            self._retry.cancel()
        self._listener.close()

    def _pause(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._listener)
        self._retry = loop.call_later(seconds, self._listen)

    def _accept(self) -> None:
        """Accept connections while the scheduler has room. If more are waiting, the next iteration calls this again."""
        group, handshakes = self.load.scheduler.handshakes, self._handshakes
        # The first connection needs no room, because a flood at another listener may use it up in every iteration.
        if group.waiting:
            return
        while (handshakes is None or handshakes.has_room()) and self.budget.may_accept(self.address):
            if not self._accept_one():
                return
            group.spend(ACCEPT_COST)
            if not group.has_room():
                return
        self._pause(_FULL_SECONDS)

    def _accept_one(self) -> bool:
        """Accept a connection. Return False if there was none."""
        try:
            accepted, address = self._listener.accept()
        except BlockingIOError, InterruptedError, ConnectionError:
            return False
        except OSError as error:
            logger.error("cannot accept connections: %s; retrying in %.0f s", error, RETRY_SECONDS)
            self._pause(RETRY_SECONDS)
            return False
        accepted.setblocking(False)
        connection = _NewConnection(self, address[0] if isinstance(address, tuple) else "this machine")
        self.add(connection)
        if self._handshakes is not None:
            connection.handshake = Handshake(self._handshakes, connection, connection.account)
        task = asyncio.get_running_loop().create_task(_connect(accepted, connection.handshake or connection))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)
        return True

    def _drop_new_connections(self) -> None:
        if self._handshakes is not None:
            self._handshakes.drop_all()
        for connection in tuple(self._connections):
            if isinstance(connection, _NewConnection) or (isinstance(connection, Http1) and connection.awaits_request):
                connection.abort()

    def authenticate(self, transport: asyncio.Transport, account: Account) -> str | None:
        """Return the user named by the client's certificate, or an empty string; None to reject the connection."""
        account.on_request = partial(self._identify, account)
        account.on_credentials = partial(self.budget.promote, account, self.load.trust)
        if self._tls is None:
            return ""
        try:
            user = self._tls.authenticate(transport)
        except CertificateRefused as error:
            self._refuse(address_of(transport, "peername"), str(error))
            return None
        if self._tls.requires_certificate:
            self.budget.promote(account, self.load.trust)
        return user

    def _identify(self, account: Account, headers: Sequence[tuple[bytes, bytes]]) -> None:
        has_credentials = self.load.has_credentials
        certified = self._tls is not None and self._tls.requires_certificate
        if certified or has_credentials is None or has_credentials(headers):
            self.budget.promote(account, self.load.trust)

    def detect_protocol(
        self, data: bytes, transport: asyncio.Transport, user: str, account: Account
    ) -> Connection | Http1 | None:
        """Return the protocol that a connection's first bytes belong to; None if there are too few to tell.

        Args:
            data: all that the client has sent.
            transport: the socket, after any TLS handshake.
            user: the name in the client's certificate.
            account: counts the connection's memory.
        """
        tls, info = transport.get_extra_info("ssl_object"), connection_info(transport, user, account)
        # After ALPN has selected HTTP/2, anything but its preface is a connection error (RFC 9113, section 3.4).
        if data.startswith(PREFACE[:16]) or (tls is not None and tls.selected_alpn_protocol() == "h2"):
            # gRPC clients connect to every member in advance. If no credentials are needed, no request is either.
            account.identify(())
            return Connection(self._app, transport, info, self.load, self._max_streams, self.remove, self._ping_seconds)
        if PREFACE.startswith(data):
            return None
        return Http1(self._app, transport, info, self.add, self.remove)

    def add(self, connection: ServerConnection) -> None:
        """Track and count a connection. Shut it down if the server is stopping."""
        self._connections.add(connection)
        self.load.connections += 1
        if self._stopping:
            connection.shutdown()

    def remove(self, connection: ServerConnection) -> None:
        """Forget a connection that was closed or replaced. Safe to call twice."""
        if connection in self._connections:
            self._connections.discard(connection)
            self.load.connections -= 1
        if not self._connections:
            self._no_connections.set()


async def _connect(accepted: socket.socket, protocol: asyncio.Protocol) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, accepted)
    except OSError as error:
        logger.debug("a new connection failed: %s", error)
        accepted.close()
        protocol.connection_lost(None)


class _NewConnection(asyncio.Protocol):
    """A connection whose protocol is not known yet."""

    def __init__(self, server: HttpServer, host: str) -> None:
        self._server = server
        self._transport: asyncio.Transport | None = None
        self._received = b""
        self._user = ""
        self._timer: asyncio.TimerHandle | None = None
        self.handshake: Handshake | None = None
        self.account = server.budget.open((server.address, host), self._evict)

    def _evict(self) -> None:
        """Close the socket, also after it has been passed to its protocol."""
        if self.handshake is not None:
            self.handshake.abort()
        elif self._timer is not None:
            self.abort()
        elif self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Authenticate the client, then wait for the first bytes."""
        # Not every event loop's transports inherit from asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        self.handshake = None
        user = None if self.account.closed else self._server.authenticate(self._transport, self.account)
        if user is None:
            self.abort()
            return
        self._user = user
        self._transport.set_write_buffer_limits(high=_WRITE_BUFFER_BYTES)
        self._timer = asyncio.get_running_loop().call_later(FIRST_BYTES_SECONDS, self.abort)

    def data_received(self, data: bytes) -> None:
        """Pass the connection to its protocol once that is known."""
        if self._transport is None or self._transport.is_closing():
            return
        self._received += data
        protocol = self._server.detect_protocol(self._received, self._transport, self._user, self.account)
        if protocol is None:
            return
        received, self._received = self._received, b""
        self._leave()
        self._transport.set_protocol(protocol)
        self._server.add(protocol)
        protocol.data_received(received)

    def connection_lost(self, exc: Exception | None) -> None:
        self.handshake = None
        self.account.close()
        self._leave()

    def _leave(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._server.remove(self)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()
            # uvloop does not report the loss of a transport that is aborted while the connection is being made.
            self.connection_lost(None)

    def shutdown(self) -> None:
        """Keep waiting for the first bytes. The server then shuts down the protocol that they select."""
