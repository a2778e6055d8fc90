"""When the leader has its archive replayed, and what it makes of the verdicts."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, verify
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archiver import Problem
from tests.unit.backup.archive.world import ArchivedMember

pytestmark = pytest.mark.loop("virtual")


class Verifying(ArchivedMember):
    """A member that verifies its archive. Each verification takes `seconds`, and raises `error` if there is one."""

    def __init__(self, directory: Path, **options: Any) -> None:
        super().__init__(directory, maintenance_seconds=2, **options)
        self.verify = self._verify
        self.started_from: list[int] = []
        self.seconds = 0
        self.error: ArchiveError | None = None

    async def _verify(self, timeline: str, since: int) -> None:
        self.started_from.append(since)
        await asyncio.sleep(self.seconds)
        if self.error is not None:
            raise self.error
        await self.replay(timeline, since)


async def test_only_what_was_replayed_is_called_verified(tmp_path: Path) -> None:
    async with (world := Verifying(tmp_path, check_seconds=20)):
        await world.write(1, pause=15)
        assert world.status.intact
        assert world.status.verified
        assert (world.status.intact.revision, world.status.verified.revision, len(world.started_from)) == (2, 1, 1)
        await asyncio.sleep(10)
        assert (world.status.verified.revision, len(world.started_from), len(world.timeline.verdicts)) == (2, 2, 1)


async def test_each_base_backup_is_verified_from_the_one_before(tmp_path: Path) -> None:
    async with (world := Verifying(tmp_path, base_backup_seconds=10)):
        await world.write(5, pause=5)
        first, second, third, *_ = (base.point.index for base in world.timeline.base_backups)
        assert (world.started_from, world.timeline.verdicts[-1].base) == ([first, first, second], third)


async def test_a_failed_verdict_stands_until_a_new_base_backup_is_verified(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=2) as world:
        await world.replay(world.timeline.id, 0)
        await asyncio.sleep(2)
        assert world.status.verified
        (name,) = world.timeline.base_backups[0].names
        world.bucket.put(name, BlockEncoder().encode_object(name, [b"nonsense with valid checksums"]))
        with pytest.raises(Damaged):
            await world.replay(world.timeline.id, 0)
        await world.restart(10)
        assert (world.problems, bool(world.status.verified), world.status.base_backups) == (
            {Problem.MISMATCH},
            False,
            1,
        )
        verify(world.bucket, BlockDecoder(), newest=True, directory=str(tmp_path))
        await asyncio.sleep(2)
        assert (world.problems, bool(world.status.verified)) == (set(), True)


async def test_a_failure_counts_even_if_its_verdict_cannot_be_stored(tmp_path: Path) -> None:
    async with (world := Verifying(tmp_path, check_seconds=10)):
        world.error = Damaged("differs")
        await asyncio.sleep(14)
        assert (world.problems, world.status.verified) == ({Problem.MISMATCH}, None)
        world.error = None
        await asyncio.sleep(12)
        assert not world.problems


async def test_a_verification_without_a_verdict_is_repeated_soon_and_then_less_often(tmp_path: Path) -> None:
    async with (world := Verifying(tmp_path, check_seconds=40)):
        world.error = ArchiveError("no space")
        await asyncio.sleep(65)
        assert (world.problems, world.status.base_backups) == ({Problem.REPLAY}, 1)
        assert 4 <= len(world.started_from) <= 5
        world.error = None
        await asyncio.sleep(20)
        assert not world.problems


async def test_a_slow_verification_runs_alone_and_is_followed_by_a_rest(tmp_path: Path) -> None:
    world = Verifying(tmp_path, base_backup_seconds=10)
    world.seconds = 5
    async with world:
        await asyncio.sleep(40)
        assert len(world.started_from) == 1
