"""A worker or a frontend of Dynamo. It finds etcd in $ETCD_ENDPOINTS."""

import asyncio
import threading
from collections.abc import AsyncIterator, Coroutine
from typing import Any

from dynamo.runtime import Client, DistributedRuntime, Endpoint

_loop = asyncio.new_event_loop()
threading.Thread(target=_loop.run_forever, daemon=True).start()
_endpoint: Endpoint
_client: Client


def _run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    return asyncio.run_coroutine_threadsafe(coroutine, _loop).result()


def _connect() -> None:
    global _endpoint
    _endpoint = DistributedRuntime(_loop, "etcd", "tcp").endpoint("tests.backend.generate")


def serve(name: str) -> None:
    """Become a worker that answers each request with `name`. It registers itself in the background."""

    async def generate(_: str) -> AsyncIterator[str]:
        yield name

    async def start() -> None:
        _connect()
        _endpoint.serve_endpoint(generate)

    _run(start())


def set_registered(registered: bool) -> None:
    """Add or remove the registration of this worker, as one does that wakes up or goes to sleep."""

    async def change() -> None:
        await (_endpoint.register_endpoint_instance() if registered else _endpoint.unregister_endpoint_instance())

    _run(change())


def discover() -> None:
    """Become a frontend that watches the workers."""

    async def start() -> None:
        global _client
        _connect()
        _client = await _endpoint.client()

    _run(start())


def count() -> int:
    """Return the number of workers that this frontend knows."""
    return len(_client.instance_ids())


def ask_all() -> list[str]:
    """Send a request to each worker that this frontend knows, and return the sorted answers."""

    async def ask() -> list[str]:
        streams = [await _client.direct("hello", worker) for worker in _client.instance_ids()]
        return sorted([answer.data() for stream in streams async for answer in stream])

    return _run(ask())
