"""Space is reclaimed by itself or by a defragmentation, also when the disk, a snapshot or `close` interferes."""

import asyncio
import errno
from pathlib import Path

import pytest

from raftkv.replica.persistence.disk_space import RESERVE_BYTES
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


@pytest.mark.parametrize(("spare", "stored"), [(0, 3), (8, 13)])
async def test_old_files_are_removed_at_once_if_the_copies_reach_the_reserve(
    tmp_path: Path, spare: int, stored: int
) -> None:
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + spare * VALUE_BYTES) as member:
        await waste(member, 7)
        member.components.api.quota.tick()
        await tick(member)
        await iterations()
        assert stored_values(member) == stored


@pytest.mark.parametrize(("flushes", "waits"), [(0, True), (1, True), (2, False)])
async def test_a_copy_counts_until_any_two_flushes_have_freed_its_old_files(
    tmp_path: Path, flushes: int, waits: bool
) -> None:
    # Half of the room holds the first copy of three values or the second of one, but not for both.
    async with follower(tmp_path, free_bytes=RESERVE_BYTES + 7 * VALUE_BYTES) as member:
        await waste(member, 7)
        await member.apply(put(b"7"), put(b"8"), put(b"last"))
        await member.flush()
        member.components.api.quota.tick()
        await tick(member)
        for _ in range(flushes):
            await member.flush()
        await member.compact()
        before = stored_values(member)
        await tick(member)
        await iterations()
        assert stored_values(member) == (before if waits else before + 1)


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
