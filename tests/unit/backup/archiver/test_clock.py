"""A member with a wrong clock."""

import asyncio
import contextlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv.backup.archive import ArchiveError
from raftkv.backup.archive.manifests import write_label
from raftkv.backup.archive.names import MICROSECONDS
from raftkv.backup.archiver import Problem
from raftkv.backup.archiver.clock import ArchiveClock
from tests.unit.backup.archive.world import DAY_US, EPOCH_US, ArchivedMember

pytestmark = pytest.mark.loop("virtual")


async def can_restore_by_time(world: ArchivedMember) -> bool:
    """Return whether the moment between two new writes is restored. If so, it must be exact."""
    await world.write(1)
    revision, time_us = world.store.revision, world.now_us() - 1000
    await world.write(1, pause=1)
    with contextlib.suppress(ArchiveError), world.restored(time_us=time_us) as replay:
        assert replay.point.revision == revision
        return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_seconds_with_a_clock_a_year_ahead_do_no_harm(tmp_path: Path, restarts: bool) -> None:
    world = ArchivedMember(tmp_path, retention_seconds=7 * 86_400, maintenance_seconds=2, base_backup_seconds=30)
    world.offset_us = -3 * DAY_US
    async with world:
        for days in (-2, -1, 365, 0):
            await world.write(1)
            world.offset_us = days * DAY_US
            await (world.restart() if restarts else asyncio.sleep(5))
        assert await can_restore_by_time(world)
        world.check_restores(2)
        assert world.problems == {Problem.FUTURE}
        await asyncio.sleep(35)
        assert not world.problems


@pytest.mark.parametrize("offset_us", [-2 * MICROSECONDS, 2 * MICROSECONDS])
async def test_a_leader_that_no_majority_agrees_with_records_no_exact_times(tmp_path: Path, offset_us: int) -> None:
    world = ArchivedMember(tmp_path)
    world.peers |= {2: [], 3: None}
    world.offset_us = offset_us
    async with world:
        assert not await can_restore_by_time(world)
        assert world.problems == {Problem.CLOCK}
        world.check_restores()
        world.offset_us = 0
        assert await can_restore_by_time(world)
        assert not world.problems


async def test_silent_voters_confirm_no_clock_and_refute_none(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path)
    world.peers |= {2: None, 3: None}
    write_label(world.bucket, world.encoder)
    async with world:
        assert not await can_restore_by_time(world)
        world.peers[2] = []
        assert await can_restore_by_time(world)
        world.peers[2] = None
        await asyncio.sleep(20)
        assert await can_restore_by_time(world)


@pytest.mark.parametrize(("wall_seconds", "steps"), [(0, False), (5, False), (15, False), (16, True), (-1, True)])
def test_a_pause_between_two_readings_is_not_a_step(wall_seconds: int, steps: bool) -> None:
    walls = iter([EPOCH_US, EPOCH_US + wall_seconds * MICROSECONDS])
    environment = SimpleNamespace(now_us=walls.__next__, monotonic=iter([0, 0, 5, 5, 5, 15, 15]).__next__)
    clock = ArchiveClock(cast(Any, SimpleNamespace(environment=environment)))
    (first_us, first_epoch), (time_us, epoch) = clock.stamp(), clock.stamp()
    assert (epoch != first_epoch) == steps
    assert steps or time_us > first_us
