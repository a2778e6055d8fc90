"""Programs that do not close their clients."""

import asyncio
import gc
import os
from typing import Any

from raftkv.client import AsyncClient, Client, rpcs
from raftkv.system import processes, resources
from tests.integration.client.programs import WAIT_SECONDS, eventually

CLIENTS = 10
_for_ever: list[object] = []


def _resources() -> tuple[object, ...]:
    gc.collect()
    return processes.thread_names(), len(resources.descriptors())


def _open(endpoint: str, prefix: str) -> list[Any]:
    client = Client(endpoint, timeout=WAIT_SECONDS, follow_members=True)
    lease, lock = client.lease(60).__enter__(), client.lock(f"{prefix}{id(client)}{os.urandom(8).hex()}").acquire()
    return [client, client.watch(prefix), lease, lock, client.mirror(prefix + "mirror/")]


async def _open_async(endpoint: str, prefix: str) -> list[Any]:
    client = AsyncClient(endpoint, timeout=WAIT_SECONDS, follow_members=True)
    lease = await (await client.lease(60)).__aenter__()
    lock = await client.lock(f"{prefix}{os.urandom(8).hex()}").acquire()
    return [client, await client.watch(prefix), lease, lock, await client.mirror(prefix + "mirror/")]


def dropped(endpoint: str, prefix: str) -> None:
    """Drop blocking clients."""
    before = _resources()
    for _ in range(CLIENTS):
        _open(endpoint, prefix)
    eventually(lambda: _resources() == before, lambda: (before, _resources()))


def dropped_in_loop(endpoint: str, prefix: str) -> None:
    """Drop asynchronous clients while their event loop goes on."""

    async def main() -> None:
        before = _resources()
        for _ in range(CLIENTS):
            await _open_async(endpoint, prefix)
        deadline = asyncio.get_running_loop().time() + WAIT_SECONDS
        while _resources() != before or len(asyncio.all_tasks()) > 1:
            assert asyncio.get_running_loop().time() < deadline, (before, _resources(), asyncio.all_tasks())
            await asyncio.sleep(0.05)

    asyncio.run(main())


def dropped_after_loop(endpoint: str, prefix: str) -> None:
    """Drop asynchronous clients after the end of their event loops."""
    before = _resources()
    for _ in range(CLIENTS):
        asyncio.run(_open_async(endpoint, prefix))
    eventually(lambda: _resources() == before, lambda: (before, _resources()))


def exits(endpoint: str, prefix: str) -> None:
    """Exit with open clients of both kinds, and with a snapshot that is half read."""
    client, *handles = _open(endpoint, prefix)
    snapshot = client.call_stream(rpcs.SNAPSHOT, rpcs.SNAPSHOT.request())
    next(snapshot)
    _for_ever.extend([handles, snapshot, asyncio.run(_open_async(endpoint, prefix))])
