"""Reading an archive: which restore point a target means, and which errors it meets."""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, Target, export, replay, verify
from raftkv.backup.archive.block_codec import checked_blocks, with_trailer
from raftkv.backup.archive.names import ArchiveSegment
from raftkv.backup.snapshot.conversion import examine
from raftkv.pb import archive_pb2
from raftkv.store.lease import stored_leases
from tests.unit.backup.archive.world import ArchivedMember, MemoryBucket, keys_of

pytestmark = pytest.mark.loop("virtual")

HOUR_US = 3_600_000_000


def put(key: bytes, **fields: object) -> dict[str, object]:
    return {"put": {"key": key, **fields}}


def holding(world: ArchivedMember, revision: int) -> ArchiveSegment:
    return next(changes for changes in world.timeline.changes if changes.last.revision >= revision)


def rewritten(world: ArchivedMember, name: str, change: Callable[[archive_pb2.ArchivedChanges], None]) -> bytes:
    (block,) = map(archive_pb2.ArchivedChanges.FromString, BlockDecoder().decode(name, world.bucket.objects[name]))
    change(block)
    return BlockEncoder().encode_object(name, [block.SerializeToString()])


def merge(bucket: MemoryBucket, run: list[ArchiveSegment]) -> None:
    name = run[-1]._replace(first=run[0].first).name
    blocks = [checked_blocks(one.name, bucket.objects.pop(one.name)) for one in run]
    bucket.objects[name] = with_trailer(name, b"".join(blocks))


def change_value(block: archive_pb2.ArchivedChanges) -> None:
    next(entry for entry in block.entries if entry.kvs).kvs[0].value = b"other"


async def test_a_cut_inside_an_entry_keeps_transactions_and_leases_whole(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        txn = {"txn": {"success": [{"request_put": {"key": b"x"}}, {"request_put": {"key": b"y"}}]}}
        grant = {"lease_grant": {"ID": 7, "TTL": 600}}
        await world.entry(put(b"a"), txn, grant, put(b"b", lease=7), {"lease_revoke": {"ID": 7}}, put(b"c"))
        await asyncio.sleep(1)
        indexes = set()
        for revision, leases in {2: [], 3: [7], 4: [7], 5: [], 6: []}.items():
            with world.restored(revision=revision) as found:
                assert keys_of(found.store) == keys_of(world.store, revision)
                assert [lease.id for lease in stored_leases(found.store.backend)] == leases
                indexes.add(found.point.index if revision < 6 else min(indexes))
        assert len(indexes) == 1


async def test_a_time_means_the_writes_until_then_and_no_lease_expires_in_a_replay(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.entry({"lease_grant": {"ID": 7, "TTL": 20}}, put(b"leased", lease=7))
        times = {}
        for _ in range(5):
            await world.write(1, pause=0.001)
            times[world.store.revision] = world.now_us()
            await asyncio.sleep(0.001)
        await asyncio.sleep(100)
        assert not world.store.newest(b"leased")
        for revision, time_us in times.items():
            with world.restored(time_us=time_us) as found:
                assert (found.point.revision, bool(found.store.newest(b"leased"))) == (revision, True)
                assert found.point.time_us <= time_us


async def test_late_times_in_one_object_hide_no_writes_that_another_has_in_time(tmp_path: Path) -> None:
    """A member that catches up an hour after a new leader has asked for help still uploads those entries."""

    def delay(block: archive_pb2.ArchivedChanges) -> None:
        for entry in block.entries:
            entry.time_us += HOUR_US

    async with ArchivedMember(tmp_path) as world:
        await world.write(6, pause=1)
        revision, time_us = world.store.revision, world.now_us()
        await world.write(2, pause=1)
        helped = holding(world, 3)
        data = checked_blocks(helped.name, rewritten(world, helped.name, delay))
        merge(world.bucket, [one for one in world.timeline.changes if helped.first <= one.first][:4])
        late = helped._replace(epoch_us=0, last=helped.last._replace(time_us=helped.last.time_us + HOUR_US))
        world.bucket.objects[late.name] = with_trailer(late.name, data)
        with world.restored(time_us=time_us - 1) as found:
            assert found.point.revision == revision
        flip(world, holding(world, revision).name)
        with pytest.raises(ArchiveError, match="is damaged"), world.restored(time_us=time_us - 1):
            pass


@pytest.mark.slow
@pytest.mark.plain_python("replaces a constant")
async def test_a_replay_compacts_as_the_cluster_did(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "FLUSH_BYTES", 50_000)
    async with ArchivedMember(tmp_path, hash_seconds=0, maintenance_seconds=1000) as world:
        for _ in range(20):
            await world.write(10, pause=0.1, value_bytes=5000)
            await world.entry({"delete_range": {"key": b"k1"}}, {"compaction": {"revision": world.store.revision}})
        await asyncio.sleep(5)
        with world.restored() as found:
            assert found.store.compacted_revision == world.store.compacted_revision
            assert found.store.backend.size_bytes < 200_000
        assert verify(world.bucket, BlockDecoder(), directory=str(tmp_path)).hashes > 10
        with world.restored(revision=30) as found:
            assert found.store.revision == 30 < world.store.compacted_revision


def remove(world: ArchivedMember, name: str) -> None:
    del world.bucket.objects[name]


def flip(world: ArchivedMember, name: str) -> None:
    world.bucket.flip(name)


def exchange(world: ArchivedMember, name: str) -> None:
    world.bucket.objects[name] = world.bucket.objects[world.timeline.changes[0].name]


def alienate(world: ArchivedMember, name: str) -> None:
    world.bucket.objects[name] = rewritten(world, name, lambda one: setattr(one, "timeline", "0" * 16))


def shorten(world: ArchivedMember, name: str) -> None:
    world.bucket.objects[name] = rewritten(world, name, lambda one: one.entries.pop() and None)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [remove, flip, exchange, alienate, shorten])
@pytest.mark.parametrize("target", [Target(), Target(revision=10)])
async def test_an_error_names_a_usable_restore_point(
    tmp_path: Path, fault: Callable[[ArchivedMember, str], None], target: Target
) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(10, pause=1)
        fault(world, holding(world, 6).name)
        (out := tmp_path / "out").mkdir()
        with pytest.raises(ArchiveError, match="nearest restore point") as error:
            export(world.bucket, BlockDecoder(), target, str(out / "file"))
        assert not list(out.iterdir())
        (revision,) = map(int, re.findall(r"--rev (\d+)", str(error.value)))
        assert revision in (5, 6)
        world.check_restores(revision)
        with pytest.raises(ArchiveError, match="nearest restore point"):
            verify(world.bucket, BlockDecoder(), directory=str(tmp_path))


async def test_an_earlier_base_backup_stands_in_for_a_damaged_one(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, base_backup_seconds=50) as world:
        await world.write(7, pause=10)
        flip(world, world.timeline.base_backups[1].names[0])
        with world.restored() as found:
            assert keys_of(found.store) == keys_of(world.store)
            assert "an earlier base backup was used" in found.notes[0]
        with pytest.raises(ArchiveError, match="is damaged"):
            verify(world.bucket, BlockDecoder(), directory=str(tmp_path))


async def test_objects_that_contradict_each_other_are_refused(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.bucket.fail("after put")
        await world.write(5)
        world.bucket.fail()
        await asyncio.sleep(10)
        name = holding(world, 2).name
        world.bucket.objects[name] = rewritten(world, name, change_value)
        with pytest.raises(ArchiveError, match="contradicts another object"):
            world.check_restores()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [({}, "differs from the hash that the cluster recorded"), ({"hash_seconds": 1000}, "differs from the changes")],
)
async def test_verify_finds_a_wrong_value_with_a_valid_checksum(
    tmp_path: Path, options: dict[str, int], message: str
) -> None:
    async with ArchivedMember(tmp_path, base_backup_seconds=50, **options) as world:
        await world.write(4, pause=10)
        name = holding(world, 3).name
        world.bucket.objects[name] = rewritten(world, name, change_value)
        world.bucket.fail("get", on="-changes-")
        await asyncio.sleep(20)
        await world.write(1, pause=5)
        world.bucket.fail()
        with pytest.raises(ArchiveError, match=message):
            verify(world.bucket, BlockDecoder(), directory=str(tmp_path))
        with world.restored(revision=3) as found:
            assert re.search("this state may be wrong.*`raftctl backup verify` shows why", "".join(found.notes))
        (good := tmp_path / "good.db").write_bytes(b"good")
        with pytest.raises(ArchiveError, match="may be a better backup: choose another name"):
            export(world.bucket, BlockDecoder(), Target(revision=3), str(good))
        assert good.read_bytes() == b"good"
        assert export(world.bucket, BlockDecoder(), Target(revision=3), str(tmp_path / "new.db")).suspect
        with pytest.raises(ArchiveError, match=message):
            verify(world.bucket, BlockDecoder(), directory=str(tmp_path))


@pytest.mark.parametrize("by_time", [False, True])
async def test_objects_may_be_merged_during_a_restore(tmp_path: Path, by_time: bool) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(10)
        run, trigger = world.timeline.changes, holding(world, 6).name

        def merge_once(operation: str, name: str) -> None:
            if name == trigger:
                world.bucket.fail()
                merge(world.bucket, run)

        world.bucket.fault = merge_once
        with world.restored(time_us=holding(world, 6).last.time_us - 1 if by_time else None) as found:
            assert found.point.revision in ((5, 6) if by_time else (11,))
        assert len(world.timeline.changes) == 1


async def test_the_bump_exceeds_all_that_clients_have_seen(tmp_path: Path) -> None:
    """It stays within the 14 digits of Lua, whatever the cluster's clock shows."""
    world = ArchivedMember(tmp_path)
    world.offset_us = 10**15
    async with world:
        await world.write(10)
        exported = export(world.bucket, BlockDecoder(), Target(revision=4), str(tmp_path / "file"))
        assert examine(str(tmp_path / "file")).revision == 4
        assert 4 + exported.bump_revision in range(world.store.revision + 10**9, 10**14)
