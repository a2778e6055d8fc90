"""Merging and retention on a running member, and their failures."""

import asyncio
from pathlib import Path

import pytest

from raftkv.backup.archive import BlockDecoder, Catalog, verify
from raftkv.backup.archiver import Problem
from raftkv.backup.archiver.maintenance import ROUNDS_FOR_CHECKS
from tests.unit.backup.archive.world import DAY_US, ArchivedMember

pytestmark = pytest.mark.loop("virtual")


@pytest.mark.slow
async def test_merging_and_retention_keep_the_whole_period_restorable(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, retention_seconds=40) as world:
        for _ in range(8):
            await world.write(15, pause=1)
            world.check_restores(max(2, world.store.revision - 39))
        (span,) = world.timeline.spans()
        assert world.now_us() - span.first.time_us < 90_000_000
        assert len(world.timeline.changes) < 30
        assert verify(world.bucket, BlockDecoder(), directory=str(tmp_path)).hashes


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["put", "after put", "delete"])
async def test_an_interrupted_merge_loses_nothing(tmp_path: Path, operation: str) -> None:
    async with ArchivedMember(tmp_path, idle_seconds=1000, maintenance_seconds=25) as world:
        await world.write(8)
        await asyncio.sleep(10)
        world.bucket.fail(operation)
        await asyncio.sleep(10)
        assert (Problem.DELETION if operation == "delete" else Problem.MERGE) in world.problems
        world.check_restores()
        world.bucket.fail()
        await asyncio.sleep(55)
        assert (len(world.timeline.changes), world.problems) == (1, set())
        world.check_restores()


async def test_many_changes_make_a_base_backup_due(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, base_backup_after_bytes=10_000) as world:
        await world.write(20, value_bytes=1000)
        await asyncio.sleep(60)
        assert [span.base_backups for span in Catalog(world.listing()).spans] == [2]


async def test_a_base_backup_that_is_due_waits_for_a_verification_but_not_forever(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path, base_backup_after_bytes=10_000, maintenance_seconds=10)
    world.verify = lambda timeline, since: asyncio.Future()
    async with world:
        await world.write(20, value_bytes=1000, pause=0)
        await asyncio.sleep(10 * (ROUNDS_FOR_CHECKS - 2))
        assert world.status.base_backups == 1
        await asyncio.sleep(10 * 3)
        assert world.status.base_backups == 2


async def test_a_merge_that_is_stored_damaged_keeps_its_inputs(tmp_path: Path) -> None:
    def damage(operation: str, name: str) -> None:
        if operation == "after put" and "-changes-" in name:
            world.bucket.flip(name)
            world.bucket.fail()

    async with ArchivedMember(tmp_path, maintenance_seconds=20) as world:
        await world.write(5)
        await asyncio.sleep(11)
        world.bucket.fault = damage
        await asyncio.sleep(3)
        assert world.bucket.fault is not damage
        world.check_restores(4)


async def test_failing_deletions_cause_no_further_merges_or_listings(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=4) as world:
        world.bucket.fail("delete", on="-changes-")
        await world.write(40)
        assert (world.problems, world.status.failures) == ({Problem.DELETION}, 5)
        firsts = [one.first for one in world.timeline.changes]
        assert len(firsts) - len({*firsts}) == 1


async def test_a_new_leader_makes_room_in_an_archive_that_is_too_full_for_a_base_backup(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, retention_seconds=20) as world:
        await world.write(4, pause=5)
        world.bucket.fail("put", on="-base-")
        await asyncio.sleep(15)
        assert len(world.timeline.base_backups) > 1
        await world.restart(35)
        assert (world.problems, len(world.timeline.base_backups)) == ({Problem.MAINTENANCE}, 1)
        world.check_restores()


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "expires"), [(1.2, False), (4, True)])
async def test_only_the_time_that_markers_record_counts_across_restarts(
    tmp_path: Path, seconds: float, expires: bool
) -> None:
    async with ArchivedMember(tmp_path, retention_seconds=8) as world:
        for _ in range(7):
            await world.write(1, pause=0)
            world.offset_us += DAY_US
            await world.restart(seconds)
        (span,) = world.timeline.spans()
        assert (span.first.revision > 1) == expires
        world.check_restores()


async def test_nothing_expires_while_no_later_base_backup_can_be_checked(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, retention_seconds=8) as world:
        world.bucket.fail("get", on="-base-")
        await world.write(5, pause=5)
        world.bucket.fail()
        world.check_restores(2)
