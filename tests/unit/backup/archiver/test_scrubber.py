"""The leader reads its archive back, and replaces what is damaged."""

import asyncio
from itertools import pairwise
from pathlib import Path

import pytest

from raftkv.backup.archive.errors import ObjectMissing
from raftkv.backup.archive.names import DAMAGED, LABEL, MICROSECONDS
from raftkv.backup.archiver import Problem
from tests.unit.backup.archive.world import EPOCH_US, ArchivedMember

pytestmark = pytest.mark.loop("virtual")

FAST = {"maintenance_seconds": 2, "check_seconds": 10}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["flipped", "emptied", "truncated", "exchanged"])
@pytest.mark.parametrize("kind", ["-base-", "-changes-"])
async def test_damage_is_reported_and_answered_with_a_base_backup(tmp_path: Path, kind: str, fault: str) -> None:
    async with ArchivedMember(tmp_path, **FAST) as world:
        await world.write(1, pause=1)
        objects = world.bucket.objects
        name = max(name for name in objects if kind in name)
        if fault == "flipped":
            world.bucket.flip(name)
        else:
            objects[name] = {"emptied": b"", "truncated": objects[name][:-18], "exchanged": objects[LABEL]}[fault]
        await asyncio.sleep(12 if fault == "flipped" else 3)
        assert (world.problems, world.timeline.damaged, world.status.base_backups) == ({Problem.DAMAGED}, {name}, 2)
        world.check_restores()


@pytest.mark.parametrize("repaired", [False, True])
async def test_damage_is_reported_until_the_object_is_repaired_or_deleted(tmp_path: Path, repaired: bool) -> None:
    async with ArchivedMember(tmp_path, **FAST) as world:
        (name,) = world.timeline.base_backups[0].names
        copy = world.bucket.get(name)
        world.bucket.flip(name)
        await world.restart()
        assert world.problems == {Problem.DAMAGED}
        world.bucket.delete([name])
        world.bucket.objects |= {name: copy} if repaired else {}
        await asyncio.sleep(12)
        assert (world.problems, name + DAMAGED in world.bucket.objects) == (set(), False)


async def test_damage_counts_even_if_it_cannot_be_recorded(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, **FAST) as world:
        world.bucket.fail("put", on=DAMAGED)
        world.bucket.flip(world.timeline.base_backups[0].names[0])
        await asyncio.sleep(12)
        assert Problem.DAMAGED in world.problems
        world.check_restores()


async def test_an_unreadable_base_backup_is_no_longer_called_intact_and_is_replaced(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, **FAST) as world:
        world.bucket.fail("get", on=world.timeline.base_backups[0].stem)
        await asyncio.sleep(8)
        assert (world.problems, world.status.intact, world.status.base_backups) == ({Problem.SCRUB}, None, 1)
        await asyncio.sleep(15)
        assert (world.problems, world.status.base_backups) == ({Problem.SCRUB}, 2)
        world.check_restores()


async def test_an_object_is_read_once_in_each_interval_and_the_oldest_read_is_reported(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path, **FAST)
    reads = world.bucket.record("get", "-base-")
    async with world:
        await world.write(6, pause=4)
        assert len(reads) in (3, 4)
        assert all(10 <= later - earlier <= 12.1 for earlier, later in pairwise(reads))
        assert world.status.intact
        assert world.status.intact.revision == world.store.revision
        assert (
            world.now_us() - 14 * MICROSECONDS < world.status.intact.time_us <= EPOCH_US + reads[-1] * MICROSECONDS + 2
        )


async def test_reads_are_paced_and_nothing_is_claimed_before_the_last(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path, object_bytes=100, maintenance_seconds=2, check_bytes_per_second=(64 << 10) / 6)
    reads = world.bucket.record("get", "-base-")
    async with world:
        await asyncio.sleep(2)
        assert not world.status.intact
        await asyncio.sleep(6 * world.timeline.base_backups[0].parts)
        assert world.status.intact
        assert min(later - earlier for earlier, later in pairwise(reads)) >= 5.999


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["-base-", "-changes-"])
async def test_storage_that_damages_everything_gets_ever_fewer_base_backups(tmp_path: Path, kind: str) -> None:
    def damage(operation: str, name: str) -> None:
        if operation == "after put" and kind in name and not name.endswith(DAMAGED):
            world.bucket.flip(name)

    world = ArchivedMember(tmp_path, **FAST)
    world.bucket.fault = damage
    async with world:
        await world.write(20, pause=2)
        assert 4 <= world.status.base_backups <= 8
        assert world.archiver.age_seconds > 0
        world.bucket.fail()
        await asyncio.sleep(40)
        world.check_restores()


async def test_a_base_backup_that_is_listed_but_never_found_is_replaced(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, **FAST) as world:
        lost = world.timeline.base_backups[0].names

        def fault(operation: str, name: str) -> None:
            if operation == "get" and name in lost:
                raise ObjectMissing(name)

        world.bucket.fault = fault
        await asyncio.sleep(23)
        assert world.status.base_backups == 2
        world.check_restores()
