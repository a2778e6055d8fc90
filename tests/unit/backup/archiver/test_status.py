"""What an archiver reports when something does not happen: a response, or a check."""

import asyncio
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError
from raftkv.backup.archiver import Problem
from raftkv.backup.archiver.access import HUNG_SECONDS
from tests.unit.backup.archive.world import ArchivedMember

pytestmark = pytest.mark.loop("virtual")


def seconds_since(moment: float | None) -> float:
    assert moment is not None
    return asyncio.get_running_loop().time() - moment


async def test_an_archive_that_hangs_is_reported_until_it_responds(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, access_seconds=1) as world:
        world.upload_thread.held = world.proof_thread.held = True
        await asyncio.sleep(HUNG_SECONDS + 2)
        assert world.problems == {Problem.UNREACHABLE}
        world.upload_thread.resume()
        world.proof_thread.resume()
        await asyncio.sleep(1)
        assert not world.problems


@pytest.mark.parametrize(("error_days", "seconds"), [(0, 5), (365, 20), (-365, 20)])
async def test_a_verdict_from_a_wrong_clock_is_as_old_as_its_base_backup(
    tmp_path: Path, error_days: int, seconds: int
) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=2) as world:
        await asyncio.sleep(10)
        assert seconds_since(world.status.unverified_since) == pytest.approx(15, abs=1)
        world.offset_us = error_days * 86400 * 10**6
        await world.replay(world.timeline.id, 0)
        world.offset_us = 0
        await asyncio.sleep(5)
        assert seconds_since(world.status.unverified_since) == pytest.approx(seconds, abs=1)
        assert seconds_since(world.status.unchecked_since) == pytest.approx(20, abs=1)


async def test_a_skipped_verification_is_repeated_before_the_next_interval(tmp_path: Path) -> None:
    world, calls = ArchivedMember(tmp_path, maintenance_seconds=2, check_seconds=20), []

    async def verify(timeline: str, since: int) -> None:
        calls.append(since)
        if len(calls) == 2:
            raise ArchiveError("no room")
        await world.replay(timeline, since)

    world.verify = verify
    async with world:
        await asyncio.sleep(30)
        assert (len(calls), world.problems) == (3, set())
