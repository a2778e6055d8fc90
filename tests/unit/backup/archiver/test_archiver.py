"""Writing an archive: what it holds, and what happens when it fails. Elections are tested by the simulation."""

import asyncio
import logging
import shutil
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, verify
from raftkv.store.auth import stored_auth
from raftkv.store.lease import stored_leases
from tests.support.replica.alone import in_virtual_time
from tests.unit.backup.archive.world import World, keys_of


@in_virtual_time
async def test_leases_and_users_are_archived_although_they_take_no_revision(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.entry({"lease_grant": {"ID": 7, "TTL": 600}}, {"put": {"key": b"a", "lease": 7}})
        await world.entry({"lease_grant": {"ID": 8, "TTL": 600}}, {"user_add": {"name": "ann"}})
        await asyncio.sleep(world.options.upload_seconds)
        with world.restored() as replay:
            assert keys_of(replay.store) == keys_of(world.store)
            assert [lease.id for lease in stored_leases(replay.store.backend)] == [7, 8]
            assert len(stored_auth(replay.store.backend).users) == 1


@in_virtual_time
async def test_an_archive_has_no_login_tokens(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.entry({"user_add": {"name": "root"}}, {"role_add": {"name": "root"}})
        await world.entry({"user_grant_role": {"user": "root", "role": "root"}}, {"auth_enable": {}})
        revision = world.replica.state.auth.revision
        await world.entry({"log_in": {"name": "root", "token_prefix": "secretletters", "revision": revision}})
        await asyncio.sleep(5)
        assert world.timeline.spans()[0].last.index == world.replica.state.index
        blocks = [block for name, data in world.bucket.objects.items() for block in BlockDecoder().decode(name, data)]
        assert any(b"root" in block for block in blocks)
        assert not any(b"secretletters" in block for block in blocks)


@in_virtual_time
async def test_an_upload_that_fails_after_all_leaves_a_harmless_overlap(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        world.bucket.fail("after put")
        await world.write(5)
        world.bucket.fail()
        await asyncio.sleep(10)
        firsts = [changes.first for changes in world.timeline.changes]
        assert len(set(firsts)) < len(firsts)
        world.check_restores()
        assert verify(world.bucket, BlockDecoder(), directory=str(tmp_path)).hashes


@in_virtual_time
async def test_a_short_outage_leaves_no_gap(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with World(tmp_path) as world:
        assert world.archiver.age_seconds == 0
        world.bucket.fail("put", "list")
        await world.write(40)
        assert world.archiver.age_seconds == pytest.approx(20, abs=0.1)
        assert any("s old: cannot put" in one.message and one.levelno == logging.WARNING for one in caplog.records)
        world.bucket.fail()
        await asyncio.sleep(10)
        assert (world.archiver.age_seconds, world.archiver.status.gaps, world.archiver.status.base_backups) == (0, 0, 1)
        world.check_restores(20)


@pytest.mark.parametrize("frozen", [False, True])
@in_virtual_time
async def test_a_long_outage_costs_bounded_memory_and_ends_with_a_base_backup(tmp_path: Path, frozen: bool) -> None:
    async with World(tmp_path, backlog_bytes=20_000) as world:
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


@in_virtual_time
async def test_the_backup_is_old_until_a_base_backup_is_complete(tmp_path: Path) -> None:
    def refuse_second_parts(operation: str, name: str) -> None:
        if operation == "put" and "-2of" in name:
            raise ArchiveError("full")

    world = World(tmp_path, object_bytes=200, block_bytes=64)
    world.bucket.fault = refuse_second_parts
    async with world:
        await world.write(60)
        assert world.archiver.age_seconds > 30
        assert len(world.timeline.partial) == 1, "the parts of earlier attempts are deleted"
        world.bucket.fail()
        await asyncio.sleep(10)
        assert (world.archiver.age_seconds, world.timeline.partial) == (0, {})
        world.check_restores()


@in_virtual_time
async def test_an_archive_that_was_emptied_gets_a_new_base_backup(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.write(3)
        world.bucket.objects.clear()
        await asyncio.sleep(world.options.maintenance_seconds)
        world.check_restores()


@in_virtual_time
async def test_an_idle_cluster_is_covered_by_few_objects(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.write(1)
        await asyncio.sleep(600)
        assert len(world.bucket.objects) < 10
        with world.restored(time_us=world.now_us() - 32_000_000) as replay:
            assert replay.point.revision == 2


@in_virtual_time
async def test_a_stop_uploads_the_last_changes(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.write(3, pause=0)
        await world.stop()
        await world.start()
        assert (len(world.timeline.spans()), len(world.timeline.base_backups)) == (1, 1)
        world.check_restores(3)


@in_virtual_time
async def test_a_stop_does_not_wait_for_a_frozen_archive(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        world.upload_thread.held = True
        await world.write(3)
        await asyncio.wait_for(world.stop(), 3)
        world.upload_thread.waiting.clear()
        world.upload_thread.resume()
        await world.start()
        assert len(world.timeline.spans()) == 2
        world.check_restores()


@in_virtual_time
async def test_a_cluster_that_was_rolled_back_leaves_its_timeline_alone(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.stop()
        shutil.copytree(world.data, tmp_path / "earlier")
        await world.start()
        await world.write(3)
        first, keys = world.timeline.id, keys_of(world.store)
        await world.stop()
        shutil.rmtree(world.data)
        (tmp_path / "earlier").rename(world.data)
        before = dict(world.bucket.objects)
        # It overtakes the archive before it can look at it.
        world.bucket.fail("list")
        await world.start()
        await world.write(30)
        world.bucket.fail()
        await asyncio.sleep(10)
        assert world.timeline.id != first
        assert {name: data for name, data in world.bucket.objects.items() if name.startswith(first)} == before
        world.check_restores()
        with world.restored(timeline=first) as replay:
            assert keys_of(replay.store) == keys


@in_virtual_time
async def test_times_do_not_follow_a_clock_that_is_set_back(tmp_path: Path) -> None:
    async with World(tmp_path) as world:
        await world.write(3)
        world.offset_us = -3_600_000_000
        await world.write(3)
        await world.stop()
        await world.start()
        await world.write(3)
        times = [changes.last.time_us for changes in world.timeline.changes]
        assert min(times) == times[0]
        world.bucket.fail("put")
        await world.write(10)
        assert world.archiver.age_seconds == pytest.approx(5)


@in_virtual_time
async def test_merging_and_retention_keep_the_whole_period_restorable(tmp_path: Path) -> None:
    async with World(tmp_path, retention_seconds=40) as world:
        for _ in range(8):
            await world.write(30)
            world.check_restores(max(2, world.store.revision - 79))
        (span,) = world.timeline.spans()
        assert world.now_us() - span.first.time_us < 90_000_000
        assert len(world.timeline.changes) < 30
        assert verify(world.bucket, BlockDecoder(), directory=str(tmp_path)).hashes


@pytest.mark.parametrize("operation", ["put", "after put", "delete"])
@in_virtual_time
async def test_an_interrupted_merge_loses_nothing(tmp_path: Path, operation: str) -> None:
    async with World(tmp_path, idle_seconds=1000) as world:
        await world.write(20)
        await asyncio.sleep(10)
        world.bucket.fail(operation)
        await asyncio.sleep(60)
        assert world.archiver.status.failures
        world.check_restores()
        world.bucket.fail()
        await asyncio.sleep(70)
        assert len(world.timeline.changes) == 1
        world.check_restores()


@in_virtual_time
async def test_many_changes_make_a_base_backup_due(tmp_path: Path) -> None:
    async with World(tmp_path, base_backup_after_bytes=10_000) as world:
        await world.write(20, value_bytes=1000)
        await asyncio.sleep(60)
        assert [span.base_backups for span in Catalog(world.listing()).spans] == [2]
