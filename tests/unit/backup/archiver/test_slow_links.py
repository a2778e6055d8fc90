"""An archiver behind a link that is slow, under virtual time. Sizes and rates are a 64th of the real ones."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from tests.unit.backup.archive.world import ArchivedMember

pytestmark = [pytest.mark.loop("virtual"), pytest.mark.slow]
SCALE = 64
MBIT = 125_000 // SCALE
"""Bytes per second."""
RATE = 10 * MBIT
VALUE_BYTES = 16_000


class Link:
    """Delays each upload of a member's threads. Those that run at the same time get equal shares of the rate."""

    def __init__(self, world: ArchivedMember, rate: int) -> None:
        self._rate = rate
        self.segments_at: list[float] = []
        """When each log segment has arrived."""
        self._world = world
        self._threads = (world.upload_thread, world.maintenance_thread, world.proof_thread)
        self._sending: dict[int, tuple[float, Callable[[], None]]] = {}
        """For each busy thread, the bytes that are left, and what ends its job."""

    async def run(self) -> None:
        for thread in self._threads:
            thread.held = True
        while True:
            await asyncio.sleep(0.25)
            share = self._rate * 0.25 / max(1, len(self._sending))
            self._sending = {number: (left - share, end) for number, (left, end) in self._sending.items()}
            for number, thread in enumerate(self._threads):
                if number not in self._sending and thread.waiting:
                    self._begin(number)
                if number in self._sending and self._sending[number][0] <= 0:
                    self._sending.pop(number)[1]()

    def _begin(self, number: int) -> None:
        (work, done), objects = self._threads[number].waiting.pop(0), self._world.bucket.objects
        before, error = {*objects}, None
        try:
            work()
        except Exception as raised:
            error = raised
        sent = {name: objects.pop(name) for name in objects.keys() - before}

        def end() -> None:
            objects.update(sent)
            if any("-changes-" in name for name in sent):
                self.segments_at.append(asyncio.get_running_loop().time())
            done(error)

        self._sending[number] = sum(map(len, sent.values())), end


@asynccontextmanager
async def linked(directory: Path, rate: int = RATE) -> AsyncIterator[tuple[ArchivedMember, Link]]:
    sizes = {"object_bytes": (16 << 20) // SCALE, "backlog_bytes": (64 << 20) // SCALE}
    async with ArchivedMember(directory, **sizes) as world:
        link = Link(world, rate)
        task = asyncio.create_task(link.run())
        yield world, link
        task.cancel()


async def lose_the_archive_of_a_large_store(world: ArchivedMember) -> None:
    """The backlog is less than half of the store."""
    for _ in range(20):
        await world.write(1, pause=8, value_bytes=120_000)
    for name in [name for name in world.bucket.objects if "-base-" in name]:
        del world.bucket.objects[name]


async def test_a_base_backup_leaves_the_link_to_writes_that_need_most_of_it(tmp_path: Path) -> None:
    async with linked(tmp_path) as (world, _):
        await lose_the_archive_of_a_large_store(world)
        for _ in range(150):
            await world.write(10, pause=VALUE_BYTES / RATE / 0.75, value_bytes=VALUE_BYTES)
            if world.status.base_backups > 1 and world.archiver.age_seconds < 15:
                break
        else:
            pytest.fail("the backup has not caught up")
        assert (world.status.gaps, world.status.base_backups) == (1, 2)
        await asyncio.sleep(60)
        world.check_restores()


async def test_a_base_backup_ends_although_the_writes_are_faster_than_the_link(tmp_path: Path) -> None:
    async with linked(tmp_path) as (world, _):
        await lose_the_archive_of_a_large_store(world)
        for _ in range(150):
            await world.write(10, pause=VALUE_BYTES / RATE / 1.5, value_bytes=VALUE_BYTES)
            if world.status.base_backups > 1:
                return
        pytest.fail("the base backup waits for ever")


async def test_the_archive_grows_steadily_after_a_burst_and_no_problem_is_reported(tmp_path: Path) -> None:
    """A restore would take a pause of 37 s for the end of the cluster."""
    async with linked(tmp_path, MBIT) as (world, link):
        await world.write(30, pause=0, value_bytes=VALUE_BYTES)
        for _ in range(300):
            await asyncio.sleep(1)
            assert not world.problems
        assert max(later - earlier for earlier, later in pairwise(link.segments_at)) < 37
        world.check_restores()


async def test_slow_merges_do_not_hold_up_the_next_round(tmp_path: Path) -> None:
    """There are four merges of over two minutes each."""
    async with ArchivedMember(tmp_path, object_bytes=(16 << 20) // SCALE) as world:
        await world.write(64, value_bytes=VALUE_BYTES)
        listed_at = world.bucket.record("get", "-manifest")
        task = asyncio.create_task(Link(world, MBIT).run())
        await asyncio.sleep(700)
        task.cancel()
        assert max(later - earlier for earlier, later in pairwise(listed_at)) < 300
        assert len(listed_at) > 3
