"""What an archive holds, and which restore points it offers, according to the names of its objects."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.names import (
    DAMAGED,
    LABEL,
    PROBE,
    ArchiveSegment,
    BaseBackup,
    RestorePoint,
    RestoreRecord,
    Verdict,
    parse,
    parse_record,
)


class Span(NamedTuple):
    """A base backup and all changes that follow it without a gap. Each entry in it is a restore point."""

    timeline: str
    first: RestorePoint
    last: RestorePoint
    base_backups: int
    """Number of its base backups."""
    size_bytes: int


@dataclass(slots=True)
class Timeline:
    """The objects of one history. Each list is ordered by the last index."""

    id: str
    base_backups: list[BaseBackup] = field(default_factory=list)
    """The base backups of which all parts exist."""
    partial: dict[BaseBackup, list[str]] = field(default_factory=dict)
    """The incomplete base backups, each with the names of the parts that exist."""
    changes: list[ArchiveSegment] = field(default_factory=list)
    """The log segments. They may overlap: two leaders, or two attempts, may have uploaded the same entries."""
    verdicts: list[Verdict] = field(default_factory=list)
    """The records of verifications."""
    damaged: set[str] = field(default_factory=set)
    """Names of the objects that are empty, or that a check has found damaged. They are in the lists above too."""
    sizes: dict[str, int] = field(default_factory=dict)
    """Size of every object of the timeline (bytes), by name."""

    def intact(self) -> Timeline:
        """Return the timeline without the base backups and log segments that are known to be damaged.

        A restore does not use this. It checks what it reads, and the operator may have repaired an object meanwhile.
        """
        if not self.damaged:
            return self
        base_backups = [base for base in self.base_backups if self.damaged.isdisjoint(base.names)]
        changes = [one for one in self.changes if one.name not in self.damaged]
        return replace(self, base_backups=base_backups, changes=changes, damaged=set())

    @property
    def keys(self) -> int:
        """Number of keys that the cluster had at its last upload."""
        counts = [(base.point.index, base.keys) for base in self.base_backups[-1:]]
        _, keys = max(counts + [(one.last.index, one.keys) for one in self.changes[-1:]], default=(0, 0))
        return keys

    def verified(self) -> Verdict | None:
        """Return the last verification, if it has succeeded and its objects are not known to be lost since."""
        if not self.verdicts or not (last := self.verdicts[-1]).verified:
            return None
        intact = self.intact()
        base_backups = [base for base in intact.base_backups if base.point.index == last.base]
        spans = replace(intact, base_backups=base_backups).spans()
        return last if spans and spans[-1].last.index >= last.point.index else None

    @property
    def end(self) -> RestorePoint:
        """The newest point that a base backup or a log segment names, whether or not it can be restored."""
        points = [base.point for base in (*self.base_backups, *self.partial)] + [one.last for one in self.changes]
        return max(points, default=RestorePoint(index=0, revision=0, time_us=0))

    def spans(self) -> list[Span]:
        """Return what can be restored, oldest first."""
        spans: list[Span] = []
        waiting = sorted(self.changes, key=lambda one: one.first, reverse=True)
        for base in self.base_backups:
            if not spans or spans[-1].last.index < base.point.index:
                spans.append(Span(self.id, base.point, base.point, 0, 0))
            _, first, last, base_backups, size_bytes = spans[-1]
            while waiting and waiting[-1].first <= last.index + 1:
                changes = waiting.pop()
                last = max(last, changes.last)
                size_bytes += changes.size_bytes * (changes.last.index > first.index)
            spans[-1] = Span(self.id, first, last, base_backups + 1, size_bytes + base.size_bytes)
        return spans

    def base_backups_of(self, span: Span) -> list[BaseBackup]:
        """Return the base backups in a span, oldest first."""
        return [base for base in self.base_backups if span.first.index <= base.point.index <= span.last.index]


class Catalog:
    """One listing of an archive."""

    def __init__(self, listing: Mapping[str, int]) -> None:
        """Group objects by timeline. `listing` has the size of each object (bytes), by name."""
        self.size_bytes = sum(listing.values())
        self.foreign: list[str] = []
        """Names that raftkv does not write. It leaves these objects alone."""
        self.timelines: dict[str, Timeline] = {}
        self.restores: list[RestoreRecord] = []
        self.pruned_revision = 0
        """The highest recorded revision of a deleted timeline."""
        parts: dict[BaseBackup, list[str]] = defaultdict(list)
        for name in sorted(listing):
            found = parse(name.removesuffix(DAMAGED), listing[name])
            if found is None:
                self._add_other(name)
                continue
            timeline = self.timelines[found.timeline] = self.timeline(found.timeline)
            timeline.sizes[name] = listing[name]
            if name.endswith(DAMAGED):
                continue
            if isinstance(found, BaseBackup):
                parts[found._replace(size_bytes=0)].append(name)
            elif isinstance(found, ArchiveSegment):
                timeline.changes.append(found)
            elif isinstance(found, Verdict):
                timeline.verdicts.append(found)
            if isinstance(found, BaseBackup | ArchiveSegment) and (not listing[name] or name + DAMAGED in listing):
                timeline.damaged.add(name)
        for base, names in parts.items():
            if len(names) == base.parts:
                self.timelines[base.timeline].base_backups.append(
                    base._replace(size_bytes=sum(map(listing.__getitem__, names)))
                )
            else:
                self.timelines[base.timeline].partial[base] = names
        for timeline in self.timelines.values():
            timeline.base_backups.sort(key=lambda base: (base.point.index, base.elapsed_ms))
            timeline.verdicts.sort(key=lambda one: (one.point.index, not one.verified))

    def _add_other(self, name: str) -> None:
        """Note an object that belongs to no timeline."""
        if isinstance(record := parse_record(name), RestoreRecord):
            self.restores.append(record)
        elif record is not None:
            self.pruned_revision = max(self.pruned_revision, record.revision)
        elif name not in (LABEL, PROBE):
            self.foreign.append(name)

    @staticmethod
    def read(bucket: Bucket, timeline: str = "") -> Catalog:
        """List an archive, or only one of its timelines. Blocks.

        Raises:
            ArchiveError: it cannot be listed.
        """
        return Catalog(bucket.list(timeline))

    def timeline(self, timeline: str) -> Timeline:
        """Return the objects of a timeline, of which there may be none."""
        return self.timelines.get(timeline) or Timeline(timeline)

    @property
    def spans(self) -> list[Span]:
        """What can be restored, timeline by timeline, unless an object is damaged."""
        return [span for timeline in self.timelines.values() for span in timeline.spans()]

    @property
    def incomplete(self) -> list[str]:
        """Notes for the operator about incomplete base backups, and about changes that no base backup leads to."""
        notes = []
        for timeline in self.timelines.values():
            notes += [
                f"the base backup of {base.point} has {len(names)} of its {base.parts} parts: it is still being "
                "written, was interrupted, or has lost some"
                for base, names in timeline.partial.items()
            ]
            reached = max((span.last.index for span in timeline.spans()), default=0)
            if timeline.changes and (last := timeline.changes[-1].last).index > reached:
                notes.append(
                    f"no base backup leads to the last changes of timeline {timeline.id}, which end with {last}"
                )
        return notes
