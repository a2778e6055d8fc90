"""What a member leaves behind when one run follows another. It runs inside the test, so that this can be seen."""

import asyncio
import gc
import weakref
from collections.abc import Callable, Iterator

import pytest

from raftkv.config import Config
from raftkv.config.flags import parse
from raftkv.member import Member
from raftkv.member.repair import StoreRepair
from raftkv.storage import MANIFEST, StoreDamaged
from tests.support.processes import Process, cluster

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


def damage(member: Member) -> None:
    member.replica.lifecycle.fail(StoreDamaged(MANIFEST, "fails its checksum"))


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(SECONDS):
        while not condition():
            await asyncio.sleep(0.01)


def test_nothing_of_a_replica_or_its_repair_stays_in_memory(stopped: Process) -> None:
    """The program exempts old objects from collections, so only those that it asks for count."""

    async def run() -> None:
        member = Member(config_of(stopped), collect_garbage=gc.collect)
        await member.start()
        try:
            await member.wait_ready()
            first = weakref.ref(member.replica)
            damage(member)
            await until(lambda: member.repairing)
            await until(lambda: not member.repairing)
            assert first() is None
            assert not [one for one in gc.get_objects() if type(one) is StoreRepair]
        finally:
            await member.stop()

    gc.disable()
    try:
        asyncio.run(run())
    finally:
        gc.enable()
