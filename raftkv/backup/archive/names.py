"""The names of an archive's objects. They suffice to plan restores and retention, without the private key.

    TIMELINE-base-INDEX-rREVISION-tTIME-PARTofPARTS    a part of a base backup
    TIMELINE-changes-INDEX-rREVISION-tTIME-fromFIRST   a log segment: the effects of the entries from FIRST to INDEX
    TIMELINE-verified-INDEX-rREVISION-tTIME-fromFIRST  at TIME, a replay from the base backup at FIRST reached INDEX

Indexes have 20 digits, so the newest changes of the newest timeline come near the end of a sorted listing.
"""

import re
from datetime import UTC, datetime, timedelta
from random import Random
from typing import NamedTuple

MICROSECONDS = 1_000_000
"""Microseconds per second."""
MAX_TIME_US = 10**17 - 1
"""Latest time that a name can have (Unix microseconds)."""
CHANGES, VERIFIED = "changes", "verified"
_NAME = re.compile(
    r"([0-9a-f]{16})-(base|changes|verified)-(\d{20})-r(\d{1,19})-t(\d{1,17})-(?:from(\d{1,20})|(\d{1,9})of(\d{1,9}))"
)


def format_time(time_us: int) -> str:
    """Return Unix microseconds in the form of RFC 3339.

    >>> format_time(1_800_000_000_250_000)
    '2027-01-15T08:00:00.250000Z'
    """
    return (datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def new_timeline(time_us: int, rng: Random) -> str:
    """Return the ID of a new timeline: the time in seconds, and 32 random bits."""
    return f"{time_us // MICROSECONDS & 0xFFFFFFFF:08x}{rng.getrandbits(32):08x}"


class RestorePoint(NamedTuple):
    """A position to which a cluster can be restored: the state after one applied entry."""

    index: int  # type: ignore[assignment]
    revision: int
    time_us: int
    """A time by which the entry was committed (Unix microseconds)."""

    def __str__(self) -> str:
        return f"revision {self.revision} at {format_time(self.time_us)}"


def _stem(timeline: str, kind: str, point: RestorePoint) -> str:
    return f"{timeline}-{kind}-{point.index:020d}-r{point.revision}-t{point.time_us}"


class ArchiveSegment(NamedTuple):
    """A log segment in the archive: the changes of consecutive entries, or the record that they were verified."""

    timeline: str
    kind: str
    """CHANGES or VERIFIED."""
    first: int
    last: RestorePoint
    size_bytes: int = 0

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"{_stem(self.timeline, self.kind, self.last)}-from{self.first}"


class BaseBackup(NamedTuple):
    """A copy of the whole store, from which a restore starts. It consists of one or more objects."""

    timeline: str
    point: RestorePoint
    parts: int
    size_bytes: int = 0

    @property
    def stem(self) -> str:
        """The common prefix of the names of all parts."""
        return _stem(self.timeline, "base", self.point)

    @property
    def names(self) -> list[str]:
        """The object names of all parts, in order."""
        return [f"{self.stem}-{part}of{self.parts}" for part in range(1, self.parts + 1)]


def parse(name: str, size_bytes: int) -> ArchiveSegment | BaseBackup | None:
    """Return what an object is, or the base backup of which it is a part; None if raftkv does not write such names."""
    if (match := _NAME.fullmatch(name)) is None:
        return None
    timeline, kind, index, revision, time_us, first, part, parts = match.groups()
    point = RestorePoint(int(index), int(revision), int(time_us))
    if kind != "base":
        segment = ArchiveSegment(timeline, kind, int(first or 0), point, size_bytes)
        return segment if segment.name == name and segment.first <= point.index else None
    base = BaseBackup(timeline, point, int(parts or 0), size_bytes)
    return base if 1 <= int(part or 0) <= base.parts and name == f"{base.stem}-{int(part)}of{base.parts}" else None


def changes_from(timeline: str, index: int) -> str:
    """Return the `after` for `Bucket.list` that skips a timeline's log segments that end before `index`."""
    return f"{timeline}-{CHANGES}-{index:020d}"
