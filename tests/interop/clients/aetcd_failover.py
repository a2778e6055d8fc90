"""One part of test_python_clients.py, with aetcd as installed from PyPI: `aetcd_failover.py PART PORTS ARGUMENT`.

It runs beside etcd3_session.py and has the same interface. It exits with 0 if all checks pass.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import aetcd

TIMEOUT_SECONDS = 5
REFRESH_SECONDS = 0.3
ROUNDS = 5
FAILED = (aetcd.ClientError, aetcd.rpc.AioRpcError)


def connected(port: str) -> aetcd.Client:
    return aetcd.Client("127.0.0.1", int(port), timeout=TIMEOUT_SECONDS)


async def on_any_member(ports: list[str], call: Callable[[aetcd.Client], Awaitable[Any]]) -> Any:
    """Call one member after another until one responds."""
    while True:
        for port in ports:
            try:
                async with connected(port) as client:
                    return await call(client)
            except FAILED:
                continue
        await asyncio.sleep(0.1)


async def follow(ports: list[str], first: str) -> None:
    """Watch `w/` from a revision up to the value "end", with one watcher per member, and print the events."""
    await asyncio.gather(*(follow_one(ports, place, int(first)) for place in range(len(ports))))


async def follow_one(ports: list[str], watcher: int, revision: int) -> None:
    place = watcher
    while True:
        try:
            async with connected(ports[place % len(ports)]) as client:
                async for event in await client.watch_prefix(b"w/", start_revision=revision, prev_kv=True):
                    revision = event.kv.mod_revision + 1
                    values = event.kv.value.decode(), event.prev_kv.value.decode()
                    print_line("event", watcher, event.kv.mod_revision, *values)
                    if event.kv.value == b"end":
                        return
        except FAILED:
            print_line("resumed", watcher)
            place += 1
            await asyncio.sleep(0.1)


async def lease(ports: list[str], ttl: str) -> None:
    """Keep the lease of a key alive until stdin ends. Then the lease must expire, but not early."""
    granted = (await on_any_member(ports, lambda client: client.lease(int(ttl)))).id
    put = (await on_any_member(ports, lambda client: client.put(b"aetcd/leased", b"1", lease=granted))).header.revision
    print_line("held")
    ended = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    last = False
    while not last:
        await asyncio.wait([ended], timeout=REFRESH_SECONDS)
        last = ended.done()
        sent = time.monotonic()
        answer = await on_any_member(ports, lambda client: client.refresh_lease(granted))
        assert int(ttl) == answer.TTL, "the lease was lost"
    kv = await on_any_member(ports, lambda client: client.get(b"aetcd/leased"))
    assert (kv.value, kv.version, kv.create_revision) == (b"1", 1, put)
    while await on_any_member(ports, lambda client: client.get(b"aetcd/leased")) is not None:
        await asyncio.sleep(0.1)
    assert time.monotonic() - sent >= int(ttl), "the lease ended early"
    assert (await on_any_member(ports, lambda client: client.get_lease_info(granted))).TTL == -1


async def lock(ports: list[str], journal: str) -> None:
    """Two workers repeatedly hold the lock, and log each acquisition and release in the journal."""
    await asyncio.gather(*(hold_repeatedly(ports, place, journal) for place in range(2)))


async def hold_repeatedly(ports: list[str], place: int, journal: str) -> None:
    held = 0
    while held < ROUNDS:
        place += 1
        try:
            async with connected(ports[place % len(ports)]) as client:
                while held < ROUNDS:
                    held += await hold_once(ports, client, journal)
        except FAILED:
            await asyncio.sleep(0.1)


async def hold_once(ports: list[str], client: aetcd.Client, journal: str) -> bool:
    """Return whether the lock was acquired. It is released even after an error."""
    held = client.lock(b"/locks/shared", ttl=60)
    try:
        if not await held.acquire(timeout=1):
            return False
        write(journal, "in aetcd")
        await asyncio.sleep(0.05)
        write(journal, "out aetcd")
        assert await held.release()
    except FAILED:
        if held.lease is not None:
            await on_any_member(ports, lambda other: revoke(other, held.lease.id))
        raise
    return True


async def revoke(client: aetcd.Client, lease_id: int) -> None:
    """Revoke a lease if it exists."""
    if (await client.get_lease_info(lease_id)).TTL != -1:
        await client.revoke_lease(lease_id)


def write(journal: str, line: str) -> None:
    with open(journal, "a", encoding="ascii") as file:
        file.write(line + "\n")


def print_line(*words: object) -> None:
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    part, members, argument = sys.argv[1:]
    asyncio.run({"follow": follow, "lease": lease, "lock": lock}[part](members.split(","), argument))
