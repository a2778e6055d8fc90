"""Servers, applications and calls for tests. Unless a test passes its own load or account, nothing is limited."""

import asyncio
import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.connections import ConnectionBudget
from raftkv.transport.grpc import Admission, App, Context, Method, Multiplexer
from raftkv.transport.http import HttpServer, ServerLoad
from raftkv.transport.http.exchange import TEXT, Application, Disconnected, Exchange, respond
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import ConnectionInfo, Request, split_target
from tests.support.budgets import server_load, unlimited_account


def grpc_app(methods: Mapping[str, Method], load: ServerLoad | None = None, **options: Any) -> App:
    """Return a gRPC application. `options` are further arguments of `App`."""
    return App(methods, load or server_load(), **options)


def application(app: Application | App) -> Application:
    """Return what a server needs for `app`. Beside a gRPC application, all other requests end with 404."""
    return Multiplexer(app, _not_found) if isinstance(app, App) else app


async def _not_found(exchange: Exchange, admission: Admission) -> None:
    respond(exchange, 404, b"", TEXT)


def http_server(
    app: Application | App,
    listener: socket.socket,
    *,
    load: ServerLoad | None = None,
    budget: ConnectionBudget | None = None,
    **options: Any,
) -> HttpServer:
    """Return a server that is not started. `options` are further arguments of `HttpServer`."""
    load = load or server_load()
    return HttpServer(application(app), listener, load, budget or ConnectionBudget(load.memory), **options)


def call_context(
    headers: Iterable[tuple[bytes, bytes]] = (),
    *,
    client: tuple[str, int] | None = None,
    user: str = "",
    account: Account | None = None,
    **options: Any,
) -> Context:
    """Return the context of a call whose certificate names `user`. `options` are further arguments of `Context`."""
    connection = ConnectionInfo(account or unlimited_account(), client, certificate_user=user, identity=user)
    return Context(
        Request(connection, "POST", "/", b"", list(headers)), ResponseAllocation(connection.account), **options
    )


class MemoryExchange:
    """An `Exchange` without a protocol. The test is the client, which reads everything at once."""

    def __init__(
        self,
        target: str,
        method: str = "POST",
        headers: Iterable[tuple[bytes, bytes]] = (),
        *,
        account: Account | None = None,
    ) -> None:
        path, query = split_target(target.encode())
        connection = ConnectionInfo(account or unlimited_account(), ("127.0.0.1", 1))
        self.request = Request(connection, method, path, query, list(headers))
        self.request_ended = False
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self.chunks: asyncio.Queue[bytes] = asyncio.Queue()
        """The chunks of the response that the test has not taken."""
        self.ended = False
        self._arriving: asyncio.Queue[tuple[bytes, bool] | None] = asyncio.Queue()

    # The client

    def send(self, body: bytes, *, more: bool = False) -> None:
        self._arriving.put_nowait((body, not more))

    def leave(self) -> None:
        self._arriving.put_nowait(None)

    def take_body(self) -> bytes:
        """Return what has been written since the last call."""
        return b"".join(self.chunks.get_nowait() for _ in range(self.chunks.qsize()))

    async def serve(self, app: Application) -> None:
        """Let an application handle the request."""
        work = app.start(self)
        assert work is not None
        try:
            await work
        except Disconnected:
            return

    # The application

    async def read(self) -> bytes:
        arrived = await self._arriving.get()
        if arrived is None:
            raise Disconnected
        body, self.request_ended = arrived
        return body

    def start(self, status: int, headers: Headers) -> None:
        assert not self.status, "a request has one response"
        self.status, self.headers = status, dict(headers)

    def write(self, body: bytes) -> None:
        assert self.status
        assert not self.ended
        self.chunks.put_nowait(body)

    def try_write(self, chunks: Sequence[bytes]) -> bool:
        return False

    async def drain(self) -> None:
        pass

    def end(self, body: bytes = b"") -> None:
        self.write(body)
        self.ended = True
