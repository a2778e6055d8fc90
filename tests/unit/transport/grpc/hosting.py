"""Runs an application on raftkv's HTTP server, in the process of the test, on a free port."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

from h2.settings import SettingCodes

from raftkv.system.listening import listen
from raftkv.transport.grpc import App
from tests.support.serving import http_server
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import Wire, connect


@contextlib.asynccontextmanager
async def hosted(app: App) -> AsyncIterator[str]:
    """Serve an application, and yield its address."""
    server = http_server(app, listen("127.0.0.1", 0), grace_seconds=1.0)
    await server.start()
    try:
        yield server.address
    finally:
        await server.stop()


@contextlib.asynccontextmanager
async def wired(settings: dict[SettingCodes, int] | None = None, **options: Any) -> AsyncIterator[tuple[Service, Wire]]:
    """Run the test service, and open one connection to it."""
    service = Service()
    async with hosted(service.app(**options)) as address, connect(address, settings) as wire:
        service.address = address
        yield service, wire
