"""Authentication is enabled and disabled during partitions and writes. All members end with the same users and keys."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client import AsyncClient, Client, ClientError
from raftkv.testing import until
from tests.integration.partition.cluster import FaultyCluster, faulty_cluster
from tests.support.users import CHEAP, PASSWORD, hashes, set_up, stored

SURE_SECONDS = 240.0
EXPECTED = {"ann wrote /ann", f"ann: {errors.PermissionDenied.TEXT}", f"nobody: {errors.UserEmpty.TEXT}"}


async def surely(work: Callable[[], Awaitable[object]]) -> None:
    """Repeat an idempotent operation until it has succeeded."""
    async with asyncio.timeout(SURE_SECONDS):
        while True:
            try:
                await work()
                return
            except errors.RoleAlreadyExist:
                return
            except ClientError:
                await asyncio.sleep(0.1)


async def write(running: FaultyCluster, user: str, name: str, done: asyncio.Event, outcomes: set[str]) -> None:
    """Write through each member in turn, and record the outcomes."""
    login = {"user": user, "password": PASSWORD} if user else {}
    number = 0
    while not done.is_set():
        member = running.members[number % len(running.members)]
        async with AsyncClient(member.endpoint, timeout=1.0, **login) as client:  # type: ignore[arg-type]
            for _ in range(20):
                number += 1
                try:
                    await client.put(f"/{name}/{number % 10}", str(number))
                    outcomes.add(f"{user or 'nobody'} wrote /{name}")
                except ClientError as error:
                    outcomes.add(f"{user or 'nobody'}: {error}")
                await asyncio.sleep(0.02)
                if done.is_set():
                    break


async def change(running: FaultyCluster, turns: int) -> None:
    """Isolate the leader and a follower alternately. Meanwhile, change users, and disable and enable authentication."""
    async with AsyncClient(running.endpoints, user="root", password=PASSWORD, timeout=3.0) as root:
        for turn in range(turns):
            leader = await asyncio.to_thread(running.leader)
            away = leader if turn % 2 == 0 else running.others(leader)[0]
            running.partition([away], running.others(away))
            await surely(partial(root.auth.add_role, f"role {turn}"))
            await surely(root.auth.disable)
            await surely(lambda: root.put("by anyone", "x"))
            if turn % 2:
                running.reconnect()
            await surely(root.auth.enable)
            running.reconnect()
            await surely(lambda: root.put("turn", "x"))


def cheap_passwords(running: FaultyCluster) -> None:
    """Let logins take little CPU time. On a busy machine, they would all time out and be repeated."""
    for member in running.members:
        member.set_flag(*CHEAP)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("turns", [2, pytest.param(12, marks=pytest.mark.soak)])
async def test_members_agree_after_auth_is_switched_during_partitions(tmp_path: Path, turns: int) -> None:
    outcomes: set[str] = set()

    with faulty_cluster(tmp_path, 3, cheap_passwords) as running:
        with Client(running.endpoints, timeout=20.0) as client:
            set_up(client)
        running.log_in("root", PASSWORD)
        done = asyncio.Event()
        who = (("ann", "ann"), ("ann", "bob"), ("", "no"))
        writers = [asyncio.create_task(write(running, user, name, done, outcomes)) for user, name in who]
        try:
            await change(running, turns)
            # On a slow machine, all calls of a writer may have timed out so far.
            await asyncio.to_thread(until, lambda: outcomes >= EXPECTED, f"the outcomes include {EXPECTED}")
        finally:
            done.set()
            await asyncio.gather(*writers)
        with Client(running.endpoints, user="root", password=PASSWORD, timeout=20.0) as root:
            assert len(until(lambda: hashes(root, running.members), "every member responds to root")) == 1
        running.stop()
        states = [stored(member) for member in running.members]
        assert states[0] == states[1] == states[2]
