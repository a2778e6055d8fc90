"""Objects that vanish from the archive."""

import asyncio
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError
from raftkv.backup.archiver import Problem
from tests.unit.backup.archive.world import ArchivedMember


@pytest.mark.slow
@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("kind", ["-base-", "-changes-"])
@pytest.mark.loop("virtual")
async def test_an_old_object_that_vanishes_is_reported_for_a_while(tmp_path: Path, kind: str, returns: bool) -> None:
    async with ArchivedMember(
        tmp_path, maintenance_seconds=2, check_seconds=25, base_backup_seconds=8, object_bytes=600
    ) as world:
        await world.write(5, pause=3, value_bytes=300)
        written = next(one for one in world.timeline.changes if one.last.revision == 2)
        name = world.timeline.base_backups[0].names[0] if kind == "-base-" else written.name
        copy = world.bucket.objects.pop(name)
        await asyncio.sleep(6)
        assert "have vanished" in world.status.problems[Problem.DAMAGED]
        assert (world.status.gaps, world.status.oldest_revision > 1) == (0, True)
        world.bucket.objects |= {name: copy} if returns else {}
        await asyncio.sleep(3 if returns else 25)
        assert not world.problems


@pytest.mark.loop("virtual")
async def test_expiry_is_no_loss_even_if_its_deletions_seem_to_fail(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def lose_the_response(operation: str, name: str) -> None:
        if operation == "delete" and "-base-" in name:
            del world.bucket.objects[name]
            raise ArchiveError("no response")

    async with ArchivedMember(tmp_path, retention_seconds=8) as world:
        world.bucket.fault = lose_the_response
        await world.write(10, pause=2)
        assert world.status.oldest_revision > 1
        assert "vanished" not in caplog.text
