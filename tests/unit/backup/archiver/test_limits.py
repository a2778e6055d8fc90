"""What the leader and a restore do at the size limits, which these tests lower."""

import asyncio
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, limits
from raftkv.backup.archiver import Problem, backlog
from tests.unit.backup.archive.world import ArchivedMember, MemoryBucket


@pytest.mark.parametrize(("keys", "gaps"), [(30, 0), (80, 1)])
@pytest.mark.loop("virtual")
async def test_a_base_backup_stands_in_for_a_deletion_that_is_too_large(
    keys: int, gaps: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backlog, "MAX_ENTRY_BYTES", 40_000)
    monkeypatch.setattr(limits, "MAX_BLOCK_BYTES", 50_000)
    async with ArchivedMember(tmp_path, block_bytes=5000) as world:
        for number in range(keys):
            await world.entry({"put": {"key": b"/%01000d" % number}})
        before = world.store.revision
        await world.entry({"delete_range": {"key": b"/", "range_end": b"0"}})
        await world.write(1, pause=5)
        assert (world.status.gaps, world.problems, world.archiver.age_seconds) == (gaps, set(), 0)
        world.check_restores(before)
        world.check_restores()


class Inflated(MemoryBucket):
    """A bucket in which one object seems to have a terabyte."""

    inflated = ""

    def get(self, name: str) -> bytes:
        limits.check_stored_size(name, self.list().get(name, 0))
        return super().get(name)

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        return {name: 1 << 40 if name == self.inflated else size for name, size in super().list(prefix, after).items()}


@pytest.mark.loop("virtual")
async def test_an_object_that_is_too_large_is_replaced_without_delay(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path, maintenance_seconds=2)
    bucket = world.bucket = Inflated()
    async with world:
        await world.write(1)
        (bucket.inflated,) = world.timeline.base_backups[0].names
        with pytest.raises(ArchiveError, match=r"and the limit is .*no other base backup"):
            world.check_restores()
        await asyncio.sleep(6)
        assert world.problems == {Problem.DAMAGED}
        world.check_restores()
