"""What an archive holds, and which moments can be restored from it, according to the names of its objects."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.names import CHANGES, Copy, Moment, Stretch, parse


class Span(NamedTuple):
    """A full copy and all changes that follow it without a gap. Each moment in between can be restored."""

    timeline: str
    first: Moment
    last: Moment
    copies: int
    """Number of its full copies."""
    size_bytes: int


@dataclass(slots=True)
class Timeline:
    """The objects of one history. Each list is ordered by the last index."""

    id: str
    copies: list[Copy] = field(default_factory=list)
    """The complete ones."""
    partial: dict[Copy, list[str]] = field(default_factory=dict)
    """The others, each with the names of the parts that exist."""
    changes: list[Stretch] = field(default_factory=list)
    """They may overlap: two leaders, or two attempts, may have uploaded the same entries."""
    verified: list[Stretch] = field(default_factory=list)

    @property
    def end(self) -> Moment:
        """The last moment of which there is a trace, whether or not it can be restored."""
        moments = [copy.moment for copy in (*self.copies, *self.partial)] + [one.last for one in self.changes]
        return max(moments, default=Moment(0, 0, 0))

    def spans(self) -> list[Span]:
        """Return what can be restored, oldest first."""
        spans: list[Span] = []
        waiting = sorted(self.changes, key=lambda one: one.first, reverse=True)
        for copy in self.copies:
            if not spans or spans[-1].last.index < copy.moment.index:
                spans.append(Span(self.id, copy.moment, copy.moment, 0, 0))
            _, first, last, copies, size_bytes = spans[-1]
            while waiting and waiting[-1].first <= last.index + 1:
                changes = waiting.pop()
                last = max(last, changes.last)
                size_bytes += changes.size_bytes * (changes.last.index > first.index)
            # A copy may have a later time than the entries that follow it.
            last = last._replace(time_us=max(last.time_us, copy.moment.time_us))
            spans[-1] = Span(self.id, first, last, copies + 1, size_bytes + copy.size_bytes)
        return spans

    def copies_of(self, span: Span) -> list[Copy]:
        """Return the full copies in a span, oldest first."""
        return [copy for copy in self.copies if span.first.index <= copy.moment.index <= span.last.index]


class Catalog:
    """One listing of an archive."""

    def __init__(self, listing: Mapping[str, int]) -> None:
        """`listing` has the size of each object (bytes), by name."""
        self.size_bytes = sum(listing.values())
        self.foreign: list[str] = []
        """Names that raftkv does not write. It leaves these objects alone."""
        self.timelines: dict[str, Timeline] = {}
        parts: dict[Copy, list[str]] = defaultdict(list)
        for name in sorted(listing):
            found = parse(name, listing[name])
            if found is None:
                self.foreign.append(name)
                continue
            timeline = self.timelines[found.timeline] = self.timeline(found.timeline)
            if isinstance(found, Copy):
                parts[found._replace(size_bytes=0)].append(name)
            else:
                (timeline.changes if found.kind == CHANGES else timeline.verified).append(found)
        for copy, names in parts.items():
            if len(names) == copy.parts:
                self.timelines[copy.timeline].copies.append(
                    copy._replace(size_bytes=sum(map(listing.__getitem__, names)))
                )
            else:
                self.timelines[copy.timeline].partial[copy] = names

    @staticmethod
    def read(bucket: Bucket) -> "Catalog":
        """List an archive. Blocks.

        Raises:
            ArchiveError: it cannot be listed.
        """
        return Catalog(bucket.list())

    def timeline(self, timeline: str) -> Timeline:
        """Return the objects of a timeline, of which there may be none."""
        return self.timelines.get(timeline) or Timeline(timeline)

    @property
    def spans(self) -> list[Span]:
        """What can be restored from any timeline, in the order of their ends."""
        spans = [span for timeline in self.timelines.values() for span in timeline.spans()]
        return sorted(spans, key=lambda span: span.last.time_us)

    @property
    def incomplete(self) -> list[str]:
        """A sentence about each thing that is there, but cannot be restored."""
        notes = []
        for timeline in self.timelines.values():
            notes += [
                f"the full copy of {copy.moment} has {len(names)} of its {copy.parts} parts: it is still being "
                "written, was interrupted, or has lost some"
                for copy, names in timeline.partial.items()
            ]
            reached = max((span.last.index for span in timeline.spans()), default=0)
            if timeline.changes and (last := timeline.changes[-1].last).index > reached:
                notes.append(f"no full copy leads to the last changes of timeline {timeline.id}, which end with {last}")
        return notes
