"""Archives that consist of names alone."""

from typing import Any

from raftkv.backup.archive import Catalog, RestorePoint
from raftkv.backup.archive.manifests import write_message
from raftkv.backup.archive.names import MICROSECONDS, ArchiveSegment, BaseBackup, ManifestName, Verdict
from raftkv.pb.archive_pb2 import TimelineManifest
from tests.unit.backup.archive.world import MemoryBucket

ONE, OTHER, THIRD = "1" * 16, "2" * 16, "3" * 16


def at(index: int) -> RestorePoint:
    """Each second has one entry, with one revision."""
    return RestorePoint(index, index, index * MICROSECONDS)


def segment(end: int, timeline: str = ONE) -> str:
    return ArchiveSegment(timeline, end - 4, at(end)).name


def verdict(base: int, index: int, *, verified: bool) -> dict[str, int]:
    return {Verdict(ONE, verified, base, at(index)).name: 0}


def archive(bases: list[int], end: int = 100, timeline: str = ONE) -> dict[str, int]:
    """Return a listing with base backups of two parts, followed by log segments of five entries."""
    names = [name for index in bases for name in BaseBackup(timeline, at(index), 2, elapsed_ms=1000 * index).names]
    return dict.fromkeys(names + [segment(last, timeline) for last in range(5, end + 1, 5) if last >= bases[0]], 100)


def spans(listing: dict[str, int]) -> list[tuple[int, int]]:
    return [(span.first.index, span.last.index) for span in Catalog(listing).spans]


def add_timeline(bucket: MemoryBucket, timeline: str, first: int, end: int, **manifest: Any) -> None:
    bucket.objects |= dict.fromkeys(archive([first], end, timeline), b"x")
    write_message(bucket, ManifestName(timeline).name, TimelineManifest(**manifest))
