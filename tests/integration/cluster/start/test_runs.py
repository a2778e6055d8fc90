"""What a member leaves behind when one run follows another. It runs inside the test, so that this can be seen."""

import asyncio
import gc
import os
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.server.config import Config
from raftkv.server.config.flags import parse
from raftkv.server.member import MemberServer
from raftkv.server.member.states import State
from raftkv.server.repair.store_repair import StoreRepair
from raftkv.store.engine import MANIFEST, RECEIVED, StoreDamaged
from raftkv.system import failpoints
from tests.integration.cluster.store_files import store_of
from tests.support.programs.processes import Process, cluster
from tests.support.waiting import until

pytestmark = pytest.mark.plain_python("looks at the objects of a member")

SECONDS = 60.0


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A stopped member of a running cluster of three."""
    with cluster(tmp_path_factory.mktemp("three"), 3) as members:
        member = members.serving_members(members.leader())[0]
        member.stop()
        yield member


def config_of(member: Process) -> Config:
    return parse(member.arguments, {})


def damage(member: MemberServer) -> None:
    member.replica.fail_stop.fail(StoreDamaged(MANIFEST, "fails its checksum"))


async def test_nothing_of_a_replica_or_its_repair_stays_in_memory(stopped: Process) -> None:
    """The program exempts old objects from collections, so only those that it asks for count."""

    gc.disable()
    try:
        member = MemberServer(config_of(stopped), collect_garbage=gc.collect)
        await member.start()
        try:
            await member.wait_ready()
            first = weakref.ref(member.replica)
            damage(member)
            await until(lambda: member.state is State.REPAIRING)
            await until(lambda: member.state is State.SERVING)
            assert first() is None
            assert not [one for one in gc.get_objects() if type(one) is StoreRepair]
        finally:
            await member.stop()
    finally:
        gc.enable()


def test_a_stop_waits_for_a_store_that_has_arrived(stopped: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise its task would wait forever for a thread that has ended, or write to a log that is closed."""
    arrived, released = threading.Event(), threading.Event()

    def hold(name: str) -> None:
        if name == "snapshot-aside":
            arrived.set()
            released.wait(SECONDS)

    async def run() -> None:
        member = MemberServer(config_of(stopped))
        await member.start()
        monkeypatch.setattr(failpoints, "on_reached", hold)
        damage(member)
        await until(arrived.is_set)
        stopping = asyncio.ensure_future(member.stop())
        await asyncio.wait([stopping], timeout=1.0)
        released.set()
        await stopping
        assert RECEIVED not in os.listdir(store_of(stopped))
        assert asyncio.all_tasks() == {asyncio.current_task()}

    # `asyncio.run` would wait forever for a task that is left.
    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(run())


async def test_a_stop_waits_for_a_store_that_is_being_opened(stopped: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the thread would use the data directory after its lock is gone, and nothing would close the store."""
    opening, released = threading.Event(), threading.Event()

    def hold(name: str) -> None:
        if name == "store-open":
            opening.set()
            released.wait(SECONDS)

    member = MemberServer(config_of(stopped))
    await member.start()
    monkeypatch.setattr(failpoints, "on_reached", hold)
    damage(member)
    await until(opening.is_set)
    assert await asyncio.to_thread(stopped.responds, "/livez", SECONDS)
    stopping = asyncio.ensure_future(member.stop())
    early, _ = await asyncio.wait([stopping], timeout=0.3)
    released.set()
    await stopping
    assert not early
    assert not await asyncio.to_thread(stopped.responds, "/livez")


async def test_a_store_that_differs_is_not_served_after_a_stop_at_that_moment(stopped: Process) -> None:
    member = MemberServer(config_of(stopped))
    await member.start()
    member.replica.fail_stop.fail(StateDiffers("it differs"))
    await member.stop()
    assert not list(stopped.data.glob("member/quarantine/*-differed"))
    member = MemberServer(config_of(stopped))
    await member.start()
    await member.stop()
    assert list(stopped.data.glob(f"member/quarantine/*-differed/{MANIFEST}"))


async def test_force_new_cluster_does_not_prevent_later_repairs(tmp_path: Path) -> None:
    """If the member exited instead, a restart with the same flags would split it from the members added since."""

    def add_learner() -> None:
        with only.client() as client:
            client.call(rpcs.MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True))

    with cluster(tmp_path, 1) as members:
        only, learner = members.members[0], members.new_member("learner")
        only.stop()
        config = config_of(only)
        member = MemberServer(replace(config, force_new_cluster=True))
        await member.start()
        failed = asyncio.ensure_future(member.wait_failed())
        try:
            await member.wait_ready()
            await asyncio.to_thread(add_learner)
            damage(member)
            await until(lambda: member.state is State.REPAIRING)
            await until(lambda: failed.done() or any(one.name == "repair" for one in threading.enumerate()))
            assert not failed.done()
        finally:
            failed.cancel()
            await member.stop()
