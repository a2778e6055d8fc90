"""Mutants of the continuous backup."""

import asyncio
from typing import Any

from raftkv.backup.archive import Target
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.names import ArchiveSegment
from raftkv.backup.archive.replay import Replay
from raftkv.backup.archiver import ArchiveOptions, Archiver, maintenance, retention
from raftkv.backup.archiver.maintenance import ArchiveMaintenance
from raftkv.pb import archive_pb2, log_pb2
from raftkv.store.engine import AUTH, META
from tests.simulation.mutants.registry import replaces, searched


@searched("I40", "I41", seeds=40, faults="backup,crash")
@replaces(Archiver, "_follow")
def followers_trim_too_much(original: Any) -> Any:
    """At a timeline marker, a follower forgets its whole backlog, including what is not archived yet."""

    def follow(self: Any, marker: log_pb2.TimelineMarker) -> None:
        original(self, marker)
        if not self._source.leads(self._term):
            self._backlog.trim(self._source.index)

    return follow


@searched(seeds=2000, faults="backup,crash", soak=True)
@replaces(Archiver, "_help")
def followers_do_not_help(original: Any) -> Any:
    """Nobody uploads the changes that a new leader lacks."""
    return lambda self, marker: None


@searched(seeds=2000, faults="backup,crash-all", soak=True)
@replaces(ArchiveMaintenance, "_take_base_backup")
def takes_one_base_backup(original: Any) -> Any:
    """No base backup follows a gap."""
    return lambda self: asyncio.sleep(0) if any("-base-" in name for name in self._bucket.list()) else original(self)


@searched(seeds=2000, faults="backup,slow-disk,overload", soak=True)
@replaces(Replay, "_repeat")
def cuts_take_all_table_changes(original: Any) -> Any:
    """A restore that ends inside an entry takes all of its changes of leases and users."""

    def repeat(self: Any, entry: archive_pb2.ArchivedEntry, target: Target) -> bool:
        whole: bool = original(self, entry, target)
        if not whole and self.point.index == entry.index:
            for item in entry.items:
                if item.table != META:
                    self._change(item)
        return whole

    return repeat


@searched("I38", seeds=40, faults="backup")
@replaces(Replay, "_change")
def restores_forget_users(original: Any) -> Any:
    """A restore does not repeat the changes of users and roles, which a watch would not report either."""
    return lambda self, entry, item: None if item.table == AUTH else original(self, entry, item)


@searched("I39", seeds=20, faults="backup")
@replaces(retention, "expired")
def expires_base_backups_by_age(original: Any) -> Any:
    """The last base backup before the retention period is deleted, although the changes after it need it."""

    def expired(timeline: Timeline, now_us: int, options: ArchiveOptions) -> list[str]:
        old = [
            one for one in timeline.base_backups[:-1] if now_us - one.point.time_us > options.retention_seconds * 1e6
        ]
        return [*original(timeline, now_us, options), *(name for base in old for name in base.names)]

    return expired


@searched("I39", seeds=20, faults="backup")
@replaces(maintenance, "merge")
def merges_delete_first(original: Any) -> Any:
    """Objects are deleted before the one that replaces them is stored."""

    def merge(bucket: Bucket, run: list[ArchiveSegment]) -> None:
        merged = b"".join(bucket.get(one.name) for one in run)
        bucket.delete([one.name for one in run])
        bucket.put(run[-1]._replace(first=run[0].first).name, merged)

    return merge
