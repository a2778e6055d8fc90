"""Space is reclaimed by itself or by a defragmentation, also when the disk, a snapshot or `close` interferes."""

import asyncio
import errno
from pathlib import Path
from unittest.mock import patch

import pytest

from raftkv.protocol.status import StatusError
from raftkv.replica.persistence.disk_space import RESERVE_BYTES, SNAPSHOT, STALL_SECONDS
from raftkv.replica.persistence.reclaimer import CHECK_SECONDS, COMPACTION_WAIT_SECONDS
from raftkv.store.engine import StoreDamaged
from tests.support.replica.controlled import Follower, damage, follower, iterations, put, until
from tests.support.replica.stores import NEW, contents, generations, make_store

pytestmark = pytest.mark.loop("virtual")

VALUE_BYTES = 10_000


def stored_values(member: Follower) -> int:
    """Return for how many large values the files have room."""
    return sum(path.stat().st_size for path in member.directory.glob("*.seg")) // VALUE_BYTES


async def waste(member: Follower, dead: int) -> None:
    """Write a segment with ten large values and a small one, and let some of the large ones die."""
    await member.apply(put(b"small", b"precious"), *[put(b"%d" % number, bytes(VALUE_BYTES)) for number in range(10)])
    await member.flush()
    await member.apply(*[put(b"%d" % number) for number in range(dead)], put(b"last"))
    await member.compact()
    await member.flush()
    assert stored_values(member) == 10


async def tick(member: Follower, seconds: float = CHECK_SECONDS) -> None:
    await asyncio.sleep(seconds + 0.01)
    member.components.reclaimer.tick()
    await iterations()


@pytest.mark.parametrize(("dead", "left"), [(2, 10), (7, 3)])
async def test_only_a_mostly_dead_segment_is_rewritten_by_itself(tmp_path: Path, dead: int, left: int) -> None:
    async with follower(tmp_path) as member:
        await waste(member, dead)
        await tick(member)
        await member.flush()
        assert stored_values(member) == left
        before, after = await member.api.maintenance.defragment()
        assert (before // VALUE_BYTES, after // VALUE_BYTES, stored_values(member)) == (left, 10 - dead, 10 - dead)
    assert contents(tmp_path)[1:] == (12, {b"", b"precious", bytes(VALUE_BYTES)})


async def test_a_few_dead_versions_are_reclaimed_when_memory_is_short(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await waste(member, 2)
        assert member.components.reclaimer.free_memory()
        await tick(member)
        await member.flush()
        assert stored_values(member) == 8
        assert not member.components.reclaimer.free_memory()


async def test_the_index_is_compressed_only_when_memory_is_short(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.store.engine.compression.LONG_RECORDS", 0)
    async with follower(tmp_path) as member:
        await member.apply(*[put(b"key")] * 10)
        await member.flush()
        await tick(member)
        assert member.components.reclaimer.free_memory()
        await tick(member)
        await until(lambda: not member.components.reclaimer.free_memory())


async def test_a_defragmentation_waits_for_a_rewrite_and_outlives_its_caller(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await waste(member, 7)
        member.rewrites.held = True
        await tick(member)
        first, second = (asyncio.ensure_future(member.api.maintenance.defragment()) for _ in range(2))
        await tick(member)
        assert len(member.rewrites.waiting) == 1
        first.cancel()
        member.rewrites.resume()
        await second
        assert stored_values(member) == 3


@pytest.mark.parametrize(
    ("free_bytes", "dead", "left"),
    [
        pytest.param(3 * RESERVE_BYTES, 2, 10, id="room"),
        pytest.param(2 * RESERVE_BYTES, 2, 8, id="low"),
        pytest.param(2 * RESERVE_BYTES, 1, 10, id="low, little to gain"),
        pytest.param(RESERVE_BYTES + 2 * VALUE_BYTES, 7, 10, id="the copy would raise the alarm"),
        pytest.param(13 * VALUE_BYTES, 1, 9, id="full"),
        pytest.param(VALUE_BYTES, 1, 10, id="full, the copy does not fit"),
    ],
)
async def test_less_free_space_lowers_the_dead_share_of_a_rewrite(
    tmp_path: Path, free_bytes: int, dead: int, left: int
) -> None:
    async with follower(tmp_path, free_bytes=free_bytes) as member:
        await waste(member, dead)
        await tick(member)
        await member.flush()
        assert stored_values(member) == left
        member.rewrites.held = True
        await tick(member)
        assert not member.rewrites.waiting


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EDQUOT])
async def test_a_full_disk_only_postpones_a_rewrite(tmp_path: Path, error: int) -> None:
    async with follower(tmp_path) as member:
        await waste(member, 7)
        member.disk.full, member.disk.error = True, error
        await tick(member)
        with pytest.raises(OSError, match=r"No space left|Disk quota exceeded"):
            await member.api.maintenance.defragment()
        member.disk.full = False
        for seconds, left in ((1.0, 10), (COMPACTION_WAIT_SECONDS, 3)):
            await tick(member, seconds)
            await member.flush()
            assert stored_values(member) == left


@pytest.mark.parametrize(("spare", "stored"), [(8 * VALUE_BYTES, 3), (2 * RESERVE_BYTES, 13)])
async def test_old_files_are_removed_at_once_if_space_is_low(tmp_path: Path, spare: int, stored: int) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + spare) as member:
        await waste(member, 7)
        member.components.api.quota.tick()
        await tick(member)
        await iterations()
        assert stored_values(member) == stored


@pytest.mark.parametrize(("free_bytes", "while_read"), [(RESERVE_BYTES, 10), (3 * RESERVE_BYTES, 3)])
async def test_files_that_a_reader_holds_are_copied_only_with_ample_space(
    tmp_path: Path, free_bytes: int, while_read: int
) -> None:
    async with follower(tmp_path, free_bytes=free_bytes) as member:
        await waste(member, 7)
        space = member.components.space
        with space.reading("backup", member.state.store.backend.history.segments):
            assert space.held_bytes()["backup"] // VALUE_BYTES == 7
            await tick(member)
            await member.flush()
            assert stored_values(member) == while_read
            assert space.held_bytes()["backup"] // VALUE_BYTES == (7 if while_read == 10 else 10)
            if while_read == 10:
                with pytest.raises(OSError, match="wait for the end of the backup, and try again"):
                    await member.api.maintenance.defragment()
        await tick(member)
        await member.flush()
        assert stored_values(member) == 3


@pytest.mark.parametrize(
    ("free_bytes", "dead", "behaviour", "is_ended"),
    [
        (RESERVE_BYTES, 7, "stalls", True),
        (RESERVE_BYTES, 7, "reads", False),
        (RESERVE_BYTES, 7, "sends", False),
        (RESERVE_BYTES, 7, "waits for the member", False),
        (RESERVE_BYTES, 0, "stalls", False),
        (2 * RESERVE_BYTES, 7, "stalls", False),
        (RESERVE_BYTES + VALUE_BYTES, 7, "stalls while large puts are refused", True),
    ],
)
async def test_a_reader_is_ended_only_if_it_stalls_with_dead_records_on_a_full_disk(
    tmp_path: Path, free_bytes: int, dead: int, behaviour: str, is_ended: bool
) -> None:
    async with follower(tmp_path, free_bytes=free_bytes) as member:
        await waste(member, dead)
        space, segments = member.components.space, member.state.store.backend.history.segments
        ended: list[Exception] = []
        space.admits(2 * VALUE_BYTES if "large" in behaviour else 1)
        with space.reading("backup", segments, ended.append, lambda: behaviour == "sends") as reader:
            for pause in (STALL_SECONDS - 1, 2):
                assert not ended
                if behaviour == "reads":
                    reader.progressed()
                asyncio.get_running_loop().call_later(pause - 0.1, space.tick)
                await (reader.during(asyncio.sleep(pause)) if "waits" in behaviour else asyncio.sleep(pause))
        assert ["the backup has read nothing for 30 s" in str(error) for error in ended] == [True] * is_ended


async def test_a_base_backup_that_sends_nothing_gives_its_files_back(tmp_path: Path) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES) as member:
        await waste(member, 7)
        asyncio.get_running_loop().call_later(STALL_SECONDS + 1, member.components.space.tick)
        with pytest.raises(StatusError, match="the base backup has read nothing for 30 s"):
            async with member.components.archive_source.pack_store():
                await asyncio.sleep(2 * STALL_SECONDS)
        await tick(member)
        await member.flush()
        assert stored_values(member) == 3


async def test_a_defragmentation_does_what_fits(tmp_path: Path) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + 5 * VALUE_BYTES) as member:
        await waste(member, 1)
        await member.apply(put(b"a", bytes(VALUE_BYTES)), put(b"b", bytes(VALUE_BYTES)))
        await member.flush()
        await member.apply(put(b"a"), put(b"last"))
        await member.compact()
        with pytest.raises(OSError, match="no room for a copy of some files: free 1 MiB"):
            await member.api.maintenance.defragment()
        assert stored_values(member) == 11


async def test_a_failed_defragmentation_asks_for_enough_space_to_finish(tmp_path: Path) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + (1 << 20)) as member:
        for key, mib in ((b"a", 1), (b"b", 3)):
            await member.apply(put(key, bytes(mib << 20)), put(b"dead", b"value"), put(b"dead"), put(b"last"))
            await member.flush()
        await member.compact()
        # The larger copy needs twice its 3 MiB, and a few bytes.
        with pytest.raises(OSError, match="free 6 MiB, and try again"):
            await member.api.maintenance.defragment()


async def test_puts_count_a_copy_as_free_until_its_old_file_is_closed(tmp_path: Path) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + 8 * VALUE_BYTES) as member:
        await waste(member, 7)
        space, member.rewrites.held = member.components.space, True
        await tick(member)
        # The free space of this volume does not fall, so the loan shows as a gain.
        space.measure()
        assert space.fits(10 * VALUE_BYTES)
        member.rewrites.resume()
        await until(lambda: not space.fits(10 * VALUE_BYTES))


async def test_the_loans_for_a_snapshot_list_the_open_files_once(tmp_path: Path) -> None:
    """They are added up for each chunk that arrives."""
    async with follower(tmp_path, free_bytes=2 * RESERVE_BYTES) as member:
        await waste(member, 2)
        space, files = member.components.space, member.state.store.backend.files
        assert await space.make_room(SNAPSHOT, 1)
        with patch.object(files, "open_paths", wraps=files.open_paths) as open_paths:
            space.check_reserve()
        # Once before the measurement, and once after it.
        assert (len(files.open_paths()), open_paths.call_count) == (2, 2)


async def test_damage_is_neither_copied_nor_tried_again(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await waste(member, 7)
        damage(member.directory, b"precious")
        files = set(member.directory.iterdir())
        await tick(member)
        await member.flush()
        assert set(member.directory.iterdir()) == files
        member.rewrites.held = True
        await tick(member)
        assert not member.rewrites.waiting
        member.rewrites.resume()
        with pytest.raises(StoreDamaged):
            await member.api.maintenance.defragment()
        # Once the value is dead, the segment can be rewritten.
        await member.apply(put(b"small"), put(b"last"))
        await member.compact()
        await member.api.maintenance.defragment()
        assert stored_values(member) == 3


@pytest.mark.parametrize("first", ["rewrites", "flushes"])
@pytest.mark.parametrize("full", [False, True])
async def test_a_snapshot_during_a_rewrite_and_a_flush_leaves_only_its_own_files(
    tmp_path: Path, first: str, full: bool
) -> None:
    make_store(tmp_path / "leader", NEW, 5)
    async with follower(tmp_path) as member:
        await waste(member, 7)
        await member.apply(put(b"unflushed"))
        member.rewrites.held = member.flushes.held = True
        await tick(member)
        member.components.flusher.begin()
        await member.install(tmp_path / "leader")
        member.disk.full = full
        for thread in (getattr(member, first), member.rewrites, member.flushes):
            thread.resume()
            await iterations()
        member.disk.full = False
        await member.flush()
        assert generations(tmp_path) == {"manifest", "2"}
    assert contents(tmp_path) == (NEW, NEW - 1, {b"5"})


async def test_closing_waits_for_a_rewrite_and_commits_it(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await waste(member, 7)
        member.rewrites.held = True
        await tick(member)
        closing = asyncio.ensure_future(member.replica.close())
        await iterations()
        assert not closing.done()
        member.rewrites.resume()
        await until(closing.done)
        assert stored_values(member) == 3
    assert contents(tmp_path)[1] == 12
