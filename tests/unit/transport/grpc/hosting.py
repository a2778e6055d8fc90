"""Runs an application on raftkv's HTTP server, in the process of the test, on a free port."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

from h2.settings import SettingCodes

from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer
from raftkv.transport.http.asgi import DIRECT, ASGIApp, Receive, Scope, Send
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import Wire, connect


@contextlib.asynccontextmanager
async def hosted(app: ASGIApp) -> AsyncIterator[str]:
    """Serve an application, and yield its address."""
    server = HttpServer(app, listen("127.0.0.1", 0), grace_seconds=1.0)
    await server.start()
    try:
        yield server.address
    finally:
        await server.stop()


def through_asgi(app: ASGIApp) -> ASGIApp:
    """Hide the server's shortcuts from an application, which then sees only ASGI, as behind the JSON gateway."""

    async def call(scope: Scope, receive: Receive, send: Send) -> None:
        extensions = {name: value for name, value in scope["extensions"].items() if name != DIRECT}
        await app({**scope, "extensions": extensions}, receive, send)

    return call


@contextlib.asynccontextmanager
async def wired(settings: dict[SettingCodes, int] | None = None, **options: Any) -> AsyncIterator[tuple[Service, Wire]]:
    """Run the test service, and open one connection to it."""
    service = Service()
    async with hosted(service.app(**options)) as address, connect(address, settings) as wire:
        service.address = address
        yield service, wire
