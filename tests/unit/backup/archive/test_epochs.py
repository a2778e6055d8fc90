"""A time is resolved exactly or refused, whatever has happened to the clock.

Guarantees: exact-restores.
"""

import contextlib
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, Catalog, RestorePoint, Target
from raftkv.backup.archive.names import MICROSECONDS, ArchiveSegment, BaseBackup
from raftkv.backup.archive.targets import locate
from raftkv.backup.archiver.clock import ArchiveClock
from raftkv.pb.archive_pb2 import ArchivedChanges
from tests.unit.backup.archive.listings import ONE
from tests.unit.backup.archive.world import EPOCH_US, MemoryBucket

DAY = 86_400


class History:
    """The archive of a member whose clock is `offset` ahead. All times are in seconds."""

    def __init__(self) -> None:
        self.now = self.offset = self.index = 0
        self.bucket = MemoryBucket()
        self.bucket.put(BaseBackup(ONE, RestorePoint(0, 0, EPOCH_US), 1).names[0], b"x")
        # The index keeps two epochs from beginning in the same microsecond.
        environment = SimpleNamespace(
            now_us=lambda: EPOCH_US + (self.now + self.offset) * MICROSECONDS + self.index, monotonic=lambda: self.now
        )
        self.clock = ArchiveClock(cast(Any, SimpleNamespace(environment=environment)))
        self.shown: dict[int, set[int]] = {}
        """The last index at each moment when the clock showed a time."""

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.shown.setdefault(self.now + self.offset, set()).add(self.index)
            self.now += 1

    def write(self, *pauses: int) -> None:
        """Archive one log segment, with a pause after each entry."""
        block = ArchivedChanges(timeline=ONE)
        for pause in pauses:
            self.index += 1
            time_us, epoch_us = self.clock.stamp()
            block.entries.add(index=self.index, time_us=time_us)
            self.wait(pause)
        name = ArchiveSegment(ONE, block.entries[0].index, RestorePoint(self.index, 0, time_us), 0, epoch_us).name
        self.bucket.put(name, BlockEncoder().encode_object(name, [block.SerializeToString()]))

    def run(self, offset: int, *pauses: int) -> None:
        self.offset = offset
        self.clock.end_epoch()
        self.write(*pauses)

    def resolve(self, *times: int) -> list[int | None]:
        """Return the index for the middle of each of these seconds, or None if that is refused."""
        catalog, now_us = Catalog.read(self.bucket), EPOCH_US + self.now * MICROSECONDS

        def index(time: int) -> int | None:
            target = Target(time_us=EPOCH_US + time * MICROSECONDS + MICROSECONDS // 2)
            with contextlib.suppress(ArchiveError):
                return locate(self.bucket, BlockDecoder(), catalog, target, now_us).target.index
            return None

        return [*map(index, times)]


OFFSETS = st.sampled_from([0, 3, -3, 9, -9, 60, -60, -DAY, 365 * DAY])
PAUSES = st.lists(st.integers(1, 15), min_size=1, max_size=3)


@pytest.mark.slow
@given(st.lists(st.tuples(OFFSETS, st.booleans(), st.integers(0, 15), PAUSES), min_size=1, max_size=5))
@example([(0, False, 0, [5, 15]), (-9, False, 0, [3, 15, 1])])
@example([(9, False, 0, [15, 15, 1]), (0, False, 15, [3, 1])])
def test_a_time_is_exact_or_refused(runs: list[tuple[int, bool, int, list[int]]]) -> None:
    """After several changes of the clock, this holds only for the times that it has shown between two entries."""
    history, borders = History(), set()
    for offset, restarts, idle, pauses in runs:
        if restarts and history.index:
            # Nothing records how long a member was idle before it stopped.
            history.write(1)
            history.clock.end_epoch()
        history.offset = offset
        history.wait(idle if history.index and not restarts else 0)
        borders.add(history.index)
        history.write(*pauses)
        borders.add(history.index)
    unrecorded = borders if len(runs) > 2 else set()
    times = [*history.shown][::3]
    for time, index in zip(times, history.resolve(*times), strict=True):
        assert index is None or (index in history.shown[time] and history.shown[time] - unrecorded <= {index})


def test_a_steady_clock_resolves_everything_but_an_outage() -> None:
    history = History()
    history.run(0, 1, 2, 1)
    history.write(2)
    history.run(0, 1, 1)
    assert history.resolve(*range(-1, 8)) == [None, 1, 2, 2, 3, None, None, 5, None]


def test_a_run_in_the_future_spoils_no_other() -> None:
    history, days = History(), (-3, -2, -1, 365, 0)
    for day in days:
        history.run(day * DAY, 5, 5)
    assert history.resolve(*(day * DAY + 10 * run for run, day in enumerate(days))) == [1, 3, 5, None, 9]


@pytest.mark.parametrize(("seconds", "index"), [(20, None), (100, 1)])
def test_only_a_much_longer_epoch_outweighs_a_run_in_the_past(seconds: int, index: int | None) -> None:
    history = History()
    history.run(0, seconds, 1)
    history.run(-DAY, 5, 1)
    assert history.resolve(10, seconds + 2 - DAY) == [index, None]


def test_a_time_in_a_missing_segment_is_refused() -> None:
    history = History()
    for _ in range(3):
        history.write(2, 2)
    history.bucket.delete([Catalog.read(history.bucket).timeline(ONE).changes[1].name])
    assert history.resolve(1, 3, 5, 7) == [1, None, None, None]
