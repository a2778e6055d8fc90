"""Finding the entry that belongs to a time, although clocks can be wrong.

A *clock epoch* is a run of entries that one leader has applied while its wall clock kept pace with its monotonic clock,
and agreed with those of a majority. Within an epoch, times are exact and in log order. An election, a restart or a step
of the clock begins another epoch, and nothing is assumed about the time between two of them.

A time is resolved only if exactly one epoch holds it, and no other reading of a clock speaks against that epoch.
The archive has only the readings at entries. So it cannot reveal a sole member's clock that was always wrong, or every
time that a clock has repeated while it was set several times within seconds.
"""

from collections import defaultdict
from typing import NamedTuple

from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.blocks import decode_changes
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import MICROSECONDS, ArchiveSegment, format_time

AHEAD_US = 5 * MICROSECONDS
"""Amount by which a time in the archive may be ahead of the reader's clock, before one of the two counts as wrong."""
OUTWEIGHS = 10
"""Factor by which an epoch must be longer than all that contradict it. A few seconds with a wrong clock should not
make the times of a whole week unusable."""
UNRECORDED_US = 35 * MICROSECONDS
"""Time for which a clock may have run before or after its epoch without an entry. An idle cluster has one in 30 s."""


class InexactTime(ArchiveError):
    """The archive cannot tell exactly which entries had been applied at a time. The message has the reason."""


class Epoch(NamedTuple):
    """The log segments of one clock epoch, ordered by their last index."""

    segments: list[ArchiveSegment]

    @property
    def start_us(self) -> int:
        """A time at or before its first entry, which may have expired (Unix microseconds)."""
        return self.segments[0].epoch_us

    @property
    def end_us(self) -> int:
        """Time of its last archived entry (Unix microseconds)."""
        return self.segments[-1].last.time_us

    def holds(self, time_us: int) -> bool:
        """Return whether the clock has shown this time during the epoch."""
        return self.start_us <= time_us <= self.end_us


def epochs_of(timeline: Timeline) -> list[Epoch]:
    """Return the clock epochs of a timeline, in log order."""
    by_start = defaultdict(list)
    for segment in timeline.changes:
        if segment.epoch_us:
            by_start[segment.epoch_us].append(segment)
    return [Epoch(segments) for segments in by_start.values()]


def time_ahead(timeline: Timeline, now_us: int) -> int | None:
    """Return the latest time of a timeline if it lies in the future, which proves that some clock is or was wrong."""
    latest_us = max((one.last.time_us for one in timeline.changes), default=0)
    return latest_us if latest_us > now_us + AHEAD_US else None


def choose_epoch(timeline: Timeline, time_us: int, now_us: int) -> Epoch:
    """Return the epoch that holds a time, of which there must be at least one. `now_us` is the reader's clock.

    Raises:
        InexactTime: several hold it, or the clock of that epoch is in doubt.
    """
    epochs = epochs_of(timeline)
    found, *others = (epoch for epoch in epochs if epoch.holds(time_us))
    place = epochs.index(found)
    set_back = [epoch for epoch in epochs[:place] if epoch.end_us > found.start_us + MICROSECONDS]
    set_back += [epoch for epoch in epochs[place + 1 :] if found.end_us > epoch.start_us + MICROSECONDS]
    if others or any(epoch.start_us - UNRECORDED_US <= time_us <= epoch.end_us + UNRECORDED_US for epoch in set_back):
        raise InexactTime("the cluster's clock has shown that time more than once")
    if found.end_us > now_us + AHEAD_US:
        raise InexactTime(
            f"the cluster's clock went on to {format_time(found.end_us)}, which is in the future, so that clock or "
            "this machine's is wrong"
        )
    # An epoch that lies in the future is known to be wrong, and so casts no doubt on another.
    contradicting = [epoch for epoch in epochs[:place] if time_us < epoch.end_us <= now_us + AHEAD_US]
    contradicting += [epoch for epoch in epochs[place + 1 :] if epoch.start_us < time_us]
    doubt_us = sum(epoch.end_us - epoch.start_us + MICROSECONDS for epoch in contradicting)
    if found.end_us - found.start_us < OUTWEIGHS * doubt_us:
        raise InexactTime("the cluster's clock was set back past that time, and it is unknown which setting was right")
    return found


def index_at(bucket: Bucket, decoder: BlockDecoder, epoch: Epoch, time_us: int) -> int:
    """Return the index of the last entry that had been applied at a time. Blocks.

    Args:
        epoch: the epoch that holds the time.
        time_us: the time (Unix microseconds).

    Raises:
        InexactTime: the entries around that time are missing, or have no exact times.
        ArchiveError: no log segment with those entries can be read.
    """
    before = max((one.last.index for one in epoch.segments if one.last.time_us <= time_us), default=None)
    if before is not None and any(one.last.time_us == time_us for one in epoch.segments):
        return before
    later = [one for one in epoch.segments if one.last.time_us > time_us]
    problem: ArchiveError = InexactTime("the archive has no exact times for the entries of that moment")
    # Segments may overlap, so another one may stand in for the first.
    for segment in (one for one in later if one.first <= later[0].last.index):
        try:
            for block in decode_changes(segment, decoder.decode(segment.name, bucket.get(segment.name))):
                for entry in block.entries:
                    if entry.time_us <= time_us:
                        before = max(before or 0, entry.index)
                    elif before == entry.index - 1:
                        return before
        except ArchiveError as error:
            problem = error
    raise problem
