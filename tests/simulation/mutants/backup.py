"""Mutants of the continuous backup."""

from dataclasses import replace
from typing import Any

from raftkv.backup.archive import Catalog, Target, targets
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.names import ArchiveSegment
from raftkv.backup.archive.replay import Replay
from raftkv.backup.archiver import ArchiveOptions, Archiver, ArchiveStatus, Problem, clock, retention, scrubber
from raftkv.backup.archiver.base_backups import BaseBackups
from raftkv.backup.archiver.maintenance import ArchiveMaintenance
from raftkv.backup.archiver.timelines import TimelineSurvey
from raftkv.backup.archiver.verifier import ArchiveVerifier
from raftkv.pb import archive_pb2, log_pb2
from raftkv.store.engine import AUTH, META
from tests.simulation.mutants.registry import replaces, searched


@searched("I40", "I41", seeds=40, faults="backup,crash")
@replaces(Archiver, "_follow")
def followers_trim_too_much(original: Any) -> Any:
    """At a timeline marker, a follower forgets its whole backlog, including what is not archived yet."""

    def follow(self: Archiver, marker: log_pb2.TimelineMarker) -> None:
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
@replaces(BaseBackups, "take")
def takes_one_base_backup(original: Any) -> Any:
    """No base backup follows a gap."""

    async def take(self: BaseBackups, timeline: str, give_way: Any) -> None:
        if not self._context.bucket.list(f"{timeline}-base-"):
            await original(self, timeline, give_way)

    return take


@searched(seeds=2000, faults="backup,slow-disk,overload", soak=True)
@replaces(Replay, "_repeat")
def cuts_take_all_table_changes(original: Any) -> Any:
    """A restore that ends inside an entry takes all of its changes of leases and users."""

    def repeat(self: Replay, entry: archive_pb2.ArchivedEntry, target: Target) -> bool:
        whole: bool = original(self, entry, target)
        if not whole and self.point.index == entry.index:
            for item in entry.items:
                if item.table != META:
                    self._change(entry, item)
        return whole

    return repeat


@searched("I38", "I49", seeds=40, faults="backup", nodes=1, first=4)
@replaces(Replay, "_change")
def restores_forget_users(original: Any) -> Any:
    """A restore does not repeat the changes of users and roles, which a watch would not report either."""
    return lambda self, entry, item: None if item.table == AUTH else original(self, entry, item)


@searched("I39", seeds=20, faults="backup")
@replaces(retention, "expired")
def expires_base_backups_by_age(original: Any) -> Any:
    """The last base backup before the retention period is deleted, although the changes after it need it."""

    def expired(timeline: Timeline, checked: Any, now: retention.Now, options: ArchiveOptions) -> list[str]:
        old = [one for one in timeline.base_backups[:-1] if min(now.ages(one)) > options.retention_seconds]
        return [*original(timeline, checked, now, options), *(name for base in old for name in base.names)]

    return expired


@searched("I39", seeds=20, faults="backup")
@replaces(ArchiveMaintenance, "_concatenate")
def merges_delete_first(original: Any) -> Any:
    """Objects are deleted before the one that replaces them is stored."""

    def concatenate(self: ArchiveMaintenance, timeline: Timeline, run: list[ArchiveSegment]) -> Any:
        self._context.bucket.delete([one.name for one in run])
        return original(self, timeline, run)

    return concatenate


# Wrong clocks


@searched("I39", seeds=40, faults="wrong-clock", seconds=6, nodes=3, first=3)
@replaces(retention.Now, "ages")
def expires_by_the_wall_clock(original: Any) -> Any:
    """The wall clock alone decides what has expired."""
    return lambda self, base: retention.Ages(*[original(self, base).wall_seconds] * 2)


@searched("I47", seeds=40, faults="wrong-clock", seconds=6, nodes=3)
@replaces(clock, "_step_seconds")
def overlooks_clock_steps(original: Any) -> Any:
    """A clock epoch continues after the wall clock was set."""
    return lambda last, now: 0.0


@searched("I47", seeds=200, faults="wrong-clock", seconds=6, nodes=3, first=7)
@replaces(clock, "SKEW_SECONDS")
def trusts_its_own_clock(original: Any) -> Any:
    """The times of a leader count as exact, however far its clock is from those of the other voters."""
    return float("inf")


@searched("I47", seeds=3, faults="backup", seconds=1, nodes=1)
@replaces(clock.ArchiveClock, "is_confirmed")
def trusts_no_clock(original: Any) -> Any:
    """No clock is ever confirmed, so every restore by time is refused."""
    return lambda self, epoch_us: False


# Other writers


@searched("I48", seeds=20, faults="foreign-writer", seconds=4, nodes=1)
@replaces(targets, "successor")
def restores_the_latest_timeline(original: Any) -> Any:
    """Without `--timeline`, a restore takes the timeline that ends last."""
    return lambda timelines, *_: max(timelines, key=lambda one: one.end.time_us)


@searched("I48", seeds=20, faults="foreign-writer", seconds=4, nodes=1)
@replaces(ArchiveMaintenance, "_delete")
def deletes_unknown_objects(original: Any) -> Any:
    """The leader takes objects with unknown names for leftovers, and deletes them."""
    return lambda self, timeline, names: original(self, timeline, names + Catalog.read(self._context.bucket).foreign)


@searched("I49", seeds=20, faults="foreign-writer", seconds=4, nodes=1)
@replaces(TimelineSurvey, "_grows")
def overlooks_a_second_writer(original: Any) -> Any:
    """The leader does not notice that another timeline grows."""
    return lambda self, timeline: False


@searched("I40", seeds=40, faults="copied-writer", seconds=6, nodes=1)
@replaces(Archiver, "_new_timeline")
def gives_way_to_a_copy(original: Any) -> Any:
    """A leader that finds the entries of a copy in its timeline stops archiving, and begins no new timeline."""
    return lambda self, *arguments: None if self._source.marker.timeline else original(self, *arguments)


# Damaged objects


@searched("I45", seeds=200, faults="damaged-object", seconds=6, nodes=1, first=24)
@replaces(Replay, "_check_hash")
def verifies_without_comparing(original: Any) -> Any:
    """A replay counts as verified when it reaches a recorded hash, even if its own hash differs."""

    def check_hash(self: Replay, recorded: archive_pb2.ArchivedHash, strict: bool) -> None:
        if recorded.index in self._own_hashes:
            recorded.digest = self._own_hashes[recorded.index][1].digest
        original(self, recorded, strict)

    return check_hash


@searched("I40", seeds=10, faults="backup", seconds=1, nodes=1)
@replaces(ArchiveVerifier, "consider")
def never_verifies(original: Any) -> Any:
    """The leader never starts a verification."""
    return lambda *_: None


@searched("I46", seeds=40, faults="damaged-object", seconds=6, nodes=1)
@replaces(scrubber, "checked_blocks")
def scrubs_without_checksums(original: Any) -> Any:
    """A part of a base backup counts as intact if it can be read."""
    return lambda name, data: data if "-base-" in name else original(name, data)


@searched("I39", seeds=200, faults="damaged-object", seconds=15, nodes=1, first=27, soak=True)
@replaces(retention, "expired")
def expires_behind_unchecked_base_backups(original: Any) -> Any:
    """Any base backup lets the earlier ones expire, even a damaged one."""
    return lambda timeline, checked, *rest: original(
        replace(timeline, damaged=set(), verdicts=[]), timeline.base_backups, *rest
    )


@searched("I49", seeds=100, faults="damaged-object", seconds=4, nodes=1, first=2)
@replaces(ArchiveStatus, "report")
def hides_damaged_objects(original: Any) -> Any:
    """The leader works around a damaged object, but does not report it."""
    return lambda self, kind, message: None if kind is Problem.DAMAGED else original(self, kind, message)
