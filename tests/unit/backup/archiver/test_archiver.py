"""Writing an archive: what it holds, and what happens when it fails. Elections are tested by the simulation.

Guarantees: archive-lag.
"""

import asyncio
import logging
import shutil
from itertools import pairwise
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, verify
from raftkv.backup.archiver import Problem
from raftkv.store.auth import stored_auth
from raftkv.store.lease import stored_leases
from tests.unit.backup.archive.world import ArchivedMember, keys_of

pytestmark = pytest.mark.loop("virtual")


async def test_leases_and_users_are_archived_although_they_take_no_revision(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.entry({"lease_grant": {"ID": 7, "TTL": 600}}, {"put": {"key": b"a", "lease": 7}})
        await world.entry({"lease_grant": {"ID": 8, "TTL": 600}}, {"user_add": {"name": "ann"}})
        await asyncio.sleep(world.options.upload_seconds)
        with world.restored() as replay:
            assert keys_of(replay.store) == keys_of(world.store)
            assert [lease.id for lease in stored_leases(replay.store.backend)] == [7, 8]
            assert len(stored_auth(replay.store.backend).users) == 1


async def test_an_archive_has_no_login_tokens(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.entry({"user_add": {"name": "root"}}, {"role_add": {"name": "root"}})
        await world.entry({"user_grant_role": {"user": "root", "role": "root"}}, {"auth_enable": {}})
        revision = world.replica.state.auth.revision
        await world.entry({"log_in": {"name": "root", "token_prefix": "secretletters", "revision": revision}})
        await asyncio.sleep(5)
        assert world.timeline.spans()[0].last.index == world.replica.state.index
        blocks = [block for name, data in world.bucket.objects.items() for block in BlockDecoder().decode(name, data)]
        assert any(b"root" in block for block in blocks)
        assert not any(b"secretletters" in block for block in blocks)


async def test_an_upload_that_fails_after_all_leaves_a_harmless_overlap(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.bucket.fail("after put")
        await world.write(5)
        world.bucket.fail()
        await asyncio.sleep(10)
        firsts = [changes.first for changes in world.timeline.changes]
        assert len(set(firsts)) < len(firsts)
        world.check_restores()
        assert verify(world.bucket, BlockDecoder(), directory=str(tmp_path)).hashes


async def test_a_short_outage_leaves_no_gap(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with ArchivedMember(tmp_path) as world:
        assert world.archiver.age_seconds == 0
        world.bucket.fail("put", "list")
        await world.write(40)
        assert world.archiver.age_seconds == pytest.approx(20, abs=0.1)
        assert any("s old: cannot put" in one.message and one.levelno == logging.WARNING for one in caplog.records)
        world.bucket.fail()
        await asyncio.sleep(10)
        assert (world.archiver.age_seconds, world.archiver.status.gaps, world.archiver.status.base_backups) == (0, 0, 1)
        world.check_restores(20)


@pytest.mark.slow
@pytest.mark.parametrize("frozen", [False, True])
async def test_a_long_outage_costs_bounded_memory_and_ends_with_a_base_backup(tmp_path: Path, frozen: bool) -> None:
    async with ArchivedMember(tmp_path, backlog_bytes=20_000) as world:
        await world.write(2)
        world.upload_thread.held = frozen
        world.bucket.fail(*() if frozen else ("put", "list"))
        for _ in range(40):
            await world.write(1, value_bytes=2000)
            assert world.archiver.backlog_bytes <= 20_000
        assert world.archiver.age_seconds >= 20
        world.upload_thread.resume()
        world.bucket.fail()
        await asyncio.sleep(10)
        assert (world.archiver.age_seconds, world.archiver.status.gaps, len(world.timeline.spans())) == (0, 1, 2)
        world.check_restores()
        world.check_restores(3)
        with pytest.raises(ArchiveError, match="does not cover revision 10; the nearest"):
            world.check_restores(10)


async def test_the_backup_is_old_until_a_base_backup_is_complete(tmp_path: Path) -> None:
    def refuse_second_parts(operation: str, name: str) -> None:
        if operation == "put" and "-2of" in name:
            raise ArchiveError("full")

    world = ArchivedMember(tmp_path, object_bytes=100, block_bytes=64)
    world.bucket.fault = refuse_second_parts
    async with world:
        await world.write(60)
        assert world.archiver.age_seconds > 30
        assert len(world.timeline.partial) == 1, "the parts of earlier attempts are deleted"
        world.bucket.fail()
        await asyncio.sleep(10)
        assert (world.archiver.age_seconds, world.timeline.partial) == (0, {})
        world.check_restores()


async def test_an_archive_that_was_emptied_gets_a_new_base_backup(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(3)
        world.bucket.delete([*world.timeline.sizes])
        await asyncio.sleep(world.options.maintenance_seconds)
        world.check_restores()


@pytest.mark.slow
async def test_an_idle_cluster_is_covered_by_few_objects(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(1)
        await asyncio.sleep(600)
        assert len(world.bucket.objects) < 10
        with world.restored(time_us=world.now_us() - 32_000_000) as replay:
            assert replay.point.revision == 2


async def test_a_stop_uploads_the_last_changes(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(3, pause=0)
        await world.stop()
        await world.start()
        assert (len(world.timeline.spans()), len(world.timeline.base_backups)) == (1, 1)
        world.check_restores(3)


async def test_a_stop_does_not_wait_for_a_frozen_archive(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.upload_thread.held = True
        await world.write(3)
        await asyncio.wait_for(world.stop(), 3)
        world.upload_thread.waiting.clear()
        world.upload_thread.resume()
        await world.start()
        assert len(world.timeline.spans()) == 2
        world.check_restores()


@pytest.mark.slow
async def test_a_cluster_that_was_rolled_back_leaves_its_timeline_alone(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.stop()
        shutil.copytree(world.data, tmp_path / "earlier")
        await world.start()
        await world.write(3)
        first, keys = world.timeline.id, keys_of(world.store)
        await world.stop()
        shutil.rmtree(world.data)
        (tmp_path / "earlier").rename(world.data)
        before = {name: data for name, data in world.bucket.objects.items() if name.startswith(first)}
        # It overtakes the archive before it can look at it.
        world.bucket.fail("list")
        await world.start()
        await world.write(30)
        world.bucket.fail()
        await asyncio.sleep(10)
        assert world.timeline.id != first
        assert {name: data for name, data in world.bucket.objects.items() if name.startswith(first)} == before
        assert world.problems == {Problem.UNRELATED}
        with pytest.raises(ArchiveError, match="timelines that have diverged"):
            world.check_restores()
        with world.restored(timeline=world.timeline.id) as replay:
            assert keys_of(replay.store) == keys_of(world.store)
        with world.restored(timeline=first) as replay:
            assert keys_of(replay.store) == keys


async def test_the_age_does_not_follow_a_clock_that_is_set_back(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.bucket.fail("put")
        await world.write(10)
        world.offset_us = -3_600_000_000
        assert world.archiver.age_seconds == pytest.approx(5)


async def test_a_long_interval_delays_neither_the_first_base_backup_nor_a_stop(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with ArchivedMember(tmp_path, upload_seconds=3600, base_backup_seconds=50) as world:
        world.check_restores()
        uploads = world.bucket.record("put", "-changes-")
        await world.write(7, pause=10)
        assert (uploads, world.status.base_backups, world.status.oldest_revision) == ([], 2, 1)
        assert not [one for one in caplog.records if one.levelno >= logging.WARNING]
        await world.restart()
        assert len(world.timeline.spans()) == 1
        world.check_restores(4)


async def test_a_burst_does_not_wait_for_a_long_interval(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, upload_seconds=3600, backlog_bytes=20_000) as world:
        await world.write(30, pause=0.01, value_bytes=2000)
        world.check_restores(28)
        assert (world.status.gaps, world.status.base_backups) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize("interval", [0.5, 29, 45])
async def test_pauses_between_uploads_lie_between_the_interval_and_the_promised_silence(
    tmp_path: Path, interval: float
) -> None:
    async with ArchivedMember(tmp_path, upload_seconds=interval, maintenance_seconds=1000) as world:
        uploads = world.bucket.record("put", "-changes-")
        await world.write(5, pause=0.2)
        await asyncio.sleep(200)
        pauses = [later - earlier for earlier, later in pairwise(uploads)]
        assert interval - 0.001 <= min(pauses) <= max(pauses) <= world.options.silence_seconds
        assert asyncio.get_running_loop().time() - uploads[-1] <= world.options.silence_seconds
