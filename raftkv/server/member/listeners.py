"""Ports of a member: bound before anything is written, served once there is something to serve."""

import asyncio
import contextlib
import errno
import socket

from raftkv.load.connections import ConnectionBudget
from raftkv.server.config import Config, StartError
from raftkv.server.config.flag_types import socket_path
from raftkv.server.config.tls_settings import Port
from raftkv.server.member.member_tls import MemberTls
from raftkv.server.member.resource_scope import completed
from raftkv.server.ports import bind
from raftkv.transport.http import HttpServer, ServerLoad
from raftkv.transport.http.exchange import Application

_REMEDIES = {
    errno.EADDRINUSE: "stop the program that uses it, or choose another",
    errno.EACCES: "allow this user to use it, or choose another",
    errno.EADDRNOTAVAIL: "no interface of this machine has that address: choose another",
}


def _duplicate(listener: socket.socket) -> socket.socket:
    """Return a socket that a server may close, while the address stays bound for the next server."""
    duplicate = socket.socket(fileno=socket.dup(listener.fileno()))
    duplicate.setblocking(False)
    return duplicate


class Listeners:
    """The sockets of one kind of port, one for each URL of a --listen-... flag."""

    def __init__(
        self,
        config: Config,
        flag: str,
        port: Port,
        budget: ConnectionBudget,
        closing: contextlib.AsyncExitStack,
        bound: dict[str, socket.socket] | None = None,
        *,
        tls: MemberTls,
    ) -> None:
        """Bind every URL of a flag.

        Args:
            flag: the name of the flag, such as `listen-client-urls`.
            port: selects the TLS settings for clients or for peers.
            budget: shared by all ports of the member.
            closing: receives the callback that closes the sockets.
            bound: sockets that listen already, by URL. Those of this flag are taken out of it.

        Raises:
            StartError: a URL cannot be served.
        """
        self._config = config
        self._port = port
        self.budget = budget
        self._urls: tuple[str, ...] = getattr(config, flag.replace("-", "_"))
        self._sockets: list[socket.socket] = []
        self._servers: list[HttpServer] = []
        self.tls = tls
        closing.callback(self.unbind)
        for url in self._urls:
            self._sockets.append(bound.pop(url) if bound and url in bound else self._bind(flag, url))
        self.addresses: tuple[str, ...] = ()
        """`host:port` or `unix://PATH` of each URL, once served."""

    def _bind(self, flag: str, url: str) -> socket.socket:
        try:
            return bind(url)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            remedy = _REMEDIES.get(error.errno or 0, "choose another")
            raise StartError(f"cannot listen on {url}: {reason}: {remedy} --{flag}") from error

    async def serve(self, app: Application, load: ServerLoad, *, ping_seconds: float = 0.0) -> None:
        """Serve an application on every socket. `ping_seconds` is the minimum time between a client's pings.

        The caller calls `stop`, also after an error.
        """
        for listener, url in zip(self._sockets, self._urls, strict=True):
            server = HttpServer(
                app,
                _duplicate(listener),
                load,
                self.budget,
                max_concurrent_streams=self._config.max_concurrent_streams,
                tls=self.tls.listener(self._port, url),
                ping_seconds=ping_seconds,
            )
            self._servers.append(server)
            await server.start()
        # A Unix socket with a long path was bound under another name.
        self.addresses = tuple(
            url if socket_path(url) else server.address for url, server in zip(self._urls, self._servers, strict=True)
        )

    async def hand_over(self) -> None:
        """Give up the addresses, and move the clients to other members gradually. Call `stop` afterwards."""
        self.unbind()
        await asyncio.gather(*(server.hand_over() for server in self._servers))

    async def stop(self) -> None:
        """Stop serving. Until `unbind`, new connections wait for the next `serve`. Safe to call twice."""
        servers, self._servers = self._servers, []
        await completed(asyncio.gather(*(server.stop() for server in servers)))

    def unbind(self) -> None:
        """Give up the addresses, each as soon as it is no longer served. Safe to call twice."""
        while self._sockets:
            self._sockets.pop().close()
