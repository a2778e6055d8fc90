"""The names of an archive's objects. They suffice to plan restores and retention, without the private key.

    raftkv-archive                                       the label, which makes a folder an archive
    TIMELINE-manifest                                    the cluster that writes the timeline, and its parent
    TIMELINE-base-POINT-kKEYS-eELAPSED-xKEY-PARTofPARTS  a part of a base backup
    TIMELINE-changes-POINT-kKEYS-cEPOCH-fromFIRST        a log segment: the effects of the entries from FIRST on
    TIMELINE-verified-POINT-fromBASE                     a replay from that base backup has matched a hash at POINT
    TIMELINE-failed-POINT-fromBASE                       a replay from that base backup has failed
    NAME.damaged                                         a check has found the object NAME damaged
    restored-rREVISION-CLUSTER-REQUEST-SOURCE            --restore-from has founded a cluster at this revision
    pruned-rREVISION                                     a timeline that was deleted had reached this revision

POINT is INDEX-rREVISION-tTIME. Indexes have 20 digits, so a sorted listing has the objects of each kind in log order.
The last five kinds are empty. The last two belong to no timeline, and are never deleted.
"""

import re
from datetime import UTC, datetime, timedelta
from random import Random
from typing import NamedTuple

MICROSECONDS = 1_000_000
"""Microseconds per second."""
MAX_TIME_US = 10**17 - 1
"""Latest time that a name can have (Unix microseconds)."""
LABEL = "raftkv-archive"
PROBE = "raftkv-probe"
"""The object that a member writes and deletes, to prove that it may."""
DAMAGED = ".damaged"
"""Suffix of the record that an object is damaged."""
_NUMBER = r"(0|[1-9]\d{0,19})"
_POINT = rf"(\d{{20}})-r{_NUMBER}-t(0|[1-9]\d{{0,16}})"
_MANIFEST = re.compile(r"([0-9a-f]{16})-manifest")
_NAME = re.compile(rf"([0-9a-f]{{16}})-(base|changes|verified|failed)-{_POINT}-(.*)", re.ASCII)
_BASE = re.compile(rf"k{_NUMBER}-e{_NUMBER}-x{_NUMBER}-{_NUMBER}of([1-9]\d{{0,8}})", re.ASCII)
_CHANGES = re.compile(rf"k{_NUMBER}-c(0|[1-9]\d{{0,16}})-from{_NUMBER}", re.ASCII)
_RESTORED = re.compile(rf"restored-r{_NUMBER}" + "-([0-9a-f]{16})" * 3, re.ASCII)
_PRUNED = re.compile(rf"pruned-r{_NUMBER}", re.ASCII)
_REPLAY = re.compile(rf"from{_NUMBER}", re.ASCII)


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
    """A time by which the entry was committed, by one member's clock (Unix microseconds)."""

    def __str__(self) -> str:
        return f"revision {self.revision} at {format_time(self.time_us)}"


def _stem(timeline: str, kind: str, point: RestorePoint) -> str:
    return f"{timeline}-{kind}-{point.index:020d}-r{point.revision}-t{point.time_us}"


class ArchiveSegment(NamedTuple):
    """A log segment in the archive: the changes of consecutive entries."""

    timeline: str
    first: int
    last: RestorePoint
    keys: int = 0
    """Number of keys that the cluster had when it uploaded the last of these entries."""
    epoch_us: int = 0
    """Start of the clock epoch in which all entries were applied (see `epochs`); 0: their times are not exact."""
    size_bytes: int = 0

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"{_stem(self.timeline, 'changes', self.last)}-k{self.keys}-c{self.epoch_us}-from{self.first}"


class BaseBackup(NamedTuple):
    """A copy of the whole store, from which a restore starts. It consists of one or more objects."""

    timeline: str
    point: RestorePoint
    parts: int
    keys: int = 0
    """Number of keys that the cluster had."""
    elapsed_ms: int = 0
    """Time for which the timeline had been archived, by monotonic clocks."""
    fingerprint: int = 0
    """`BlockEncoder.fingerprint` of the keys for which it is encrypted; 0: it is not encrypted."""
    size_bytes: int = 0

    @property
    def stem(self) -> str:
        """The common prefix of the names of all parts."""
        return f"{_stem(self.timeline, 'base', self.point)}-k{self.keys}-e{self.elapsed_ms}-x{self.fingerprint}"

    @property
    def names(self) -> list[str]:
        """The object names of all parts, in order."""
        return [f"{self.stem}-{part}of{self.parts}" for part in range(1, self.parts + 1)]


class Verdict(NamedTuple):
    """The record of a verification, from which the cluster learns its result."""

    timeline: str
    verified: bool
    base: int
    """Index of the base backup from which the replay started."""
    point: RestorePoint
    """The last entry whose hash has matched, or the end of the timeline after a failure. The time is that of the
    verification, and decides nothing."""

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"{_stem(self.timeline, 'verified' if self.verified else 'failed', self.point)}-from{self.base}"


class ManifestName(NamedTuple):
    """The name of a timeline's manifest."""

    timeline: str

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"{self.timeline}-manifest"


class RestoreRecord(NamedTuple):
    """The record of a restore, which keeps a forgotten --restore-from from repeating it."""

    start_revision: int
    cluster_id: int
    request: str
    """Digest of the flags that have selected the restore point."""
    source: str
    """Digest of the restore point, which other flags may select too."""

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"restored-r{self.start_revision}-{self.cluster_id:016x}-{self.request}-{self.source}"


class PrunedRevision(NamedTuple):
    """The record of a deleted timeline's last revision, above which later restores must still start."""

    revision: int

    @property
    def name(self) -> str:
        """Name of the object."""
        return f"pruned-r{self.revision}"


def parse_record(name: str) -> RestoreRecord | PrunedRevision | None:
    """Return what an object that outlasts all timelines records; None for any other name."""
    if match := _RESTORED.fullmatch(name):
        return RestoreRecord(int(match[1]), int(match[2], 16), match[3], match[4])
    return PrunedRevision(int(match[1])) if (match := _PRUNED.fullmatch(name)) else None


def parse(name: str, size_bytes: int) -> ArchiveSegment | BaseBackup | Verdict | ManifestName | None:
    """Return what an object of a timeline is, or the base backup of which it is a part; None for any other name."""
    if match := _MANIFEST.fullmatch(name):
        return ManifestName(match[1])
    if (match := _NAME.fullmatch(name)) is None:
        return None
    timeline, kind, index, revision, time_us, rest = match.groups()
    point = RestorePoint(int(index), int(revision), int(time_us))
    if (fields := {"base": _BASE, "changes": _CHANGES}.get(kind, _REPLAY).fullmatch(rest)) is None:
        return None
    numbers = [int(field) for field in fields.groups()]
    if kind == "base":
        keys, elapsed_ms, fingerprint, part, parts = numbers
        base = BaseBackup(timeline, point, parts, keys, elapsed_ms, fingerprint, size_bytes)
        return base if 1 <= part <= parts else None
    if numbers[-1] > point.index:
        return None
    if kind == "changes":
        keys, epoch_us, first = numbers
        return ArchiveSegment(timeline, first, point, keys, epoch_us, size_bytes)
    return Verdict(timeline, kind == "verified", numbers[0], point)


def changes_from(timeline: str, index: int) -> tuple[str, str]:
    """Return the arguments of `Bucket.list` that select a timeline's log segments that end at `index` or later."""
    prefix = f"{timeline}-changes-"
    return prefix, f"{prefix}{index:020d}"
