"""The output of `raftctl backup list`: the same facts about each timeline as text, as a table and as JSON."""

import time
from collections.abc import Iterator

from raftctl import golang
from raftctl.printers import Row
from raftkv.admin.wording import plural
from raftkv.backup.archive import Bucket, Catalog, RestorePoint, Span, format_time
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.epochs import time_ahead
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.manifests import describe_writer, read_label, read_manifests, replacements_of
from raftkv.backup.archive.targets import successor
from raftkv.pb.archive_pb2 import TimelineManifest

HEADINGS = ("TIMELINE", "CLUSTER", "MEMBERS", "PARENT", "KEYS", "SIZE", "REVISIONS", "FROM", "TO", "STATUS")
SHOWN_NAMES = 5
"""Maximum number of a timeline's damaged objects that the text names. JSON has all of them."""


class Listing:
    """What the names, the label and the manifests of an archive say. Reading them needs no key.

    Raises:
        ArchiveError: the archive fails.
    """

    def __init__(self, bucket: Bucket) -> None:
        self._catalog = Catalog.read(bucket)
        try:
            self._label = read_label(bucket)
        except Damaged:
            self._label = None
        timelines = self._catalog.timelines
        manifests = self._manifests = read_manifests(bucket, timelines)
        self._default = successor([one for one in timelines.values() if one.end.index], manifests)
        self.timelines = [
            ListedTimeline(one, manifests.get(one.id), default=one is self._default) for one in timelines.values()
        ]

    def notes(self) -> Iterator[str]:
        """Yield remarks about the whole archive."""
        yield from self._catalog.incomplete
        if foreign := self._catalog.foreign:
            more = f" and {len(foreign) - 1} more" if len(foreign) > 1 else ""
            yield f"ignoring what is not part of a backup: {foreign[0]!r}{more}"
        if self.timelines and self._label is None:
            yield "the label is missing or damaged, so members upload nothing: see `raftctl backup init`"
        if len(self.timelines) > 1 and self._default is None:
            yield "there is no default timeline, because none has superseded all the others: choose with --timeline"
            for timeline in self._catalog.timelines:
                if later := replacements_of(timeline, self._manifests):
                    yield f"timeline {timeline} was replaced by {' and '.join(later)}"

    def record(self) -> dict[str, object]:
        """Return the listing for JSON."""
        return {
            "default": None if self._default is None else self._default.id,
            "recipients": None if self._label is None else [*self._label.recipients],
            "timelines": [one.record() for one in self.timelines],
            "spans": [span_record(span) for one in self.timelines for span in one.spans],
            "incomplete": self._catalog.incomplete,
            "foreign": self._catalog.foreign,
            "totalSize": self._catalog.size_bytes,
        }


class ListedTimeline:
    """One timeline of a listing. Its cluster and its parent are unknown if its manifest is lost."""

    def __init__(self, timeline: Timeline, manifest: TimelineManifest | None, *, default: bool) -> None:
        self.spans = timeline.intact().spans()
        """The spans without known damage."""
        self._timeline = timeline
        self._manifest = manifest
        self._ancestry = manifest.ancestry if manifest is not None and manifest.ancestry.parent else None
        self._title = f"{timeline.id} (default)" if default else timeline.id
        self._size_bytes = sum(timeline.sizes.values())
        self._ahead_us = time_ahead(timeline, time.time_ns() // 1000)

    def lines(self) -> Iterator[str]:
        """Yield the lines of the simple format."""
        yield f"Timeline {self._title}: {plural(self._timeline.keys, 'key')}, {golang.humanize(self._size_bytes)}"
        facts = [("written by", describe_writer(self._manifest)), ("parent", self._parent())]
        for span in self.spans:
            facts += [("from", str(span.first)), ("to", f"{span.last} ({plural(span.base_backups, 'base backup')})")]
        facts.append(("status", self._status()))
        facts += [("damaged", name) for name in sorted(self._timeline.damaged)[:SHOWN_NAMES]]
        yield from (f"  {name:<10}  {value}" for name, value in facts)

    def rows(self) -> list[Row]:
        """Return a row with the cells of `HEADINGS` for each span, or one row if there is no span."""
        manifest = self._manifest
        writer = ("unknown",) * 2 if manifest is None else (f"{manifest.cluster_id:x}", ",".join(manifest.members))
        head = (self._title, *writer, self._parent(), str(self._timeline.keys), golang.humanize(self._size_bytes))
        spans = [
            (f"{first.revision} to {last.revision}", format_time(first.time_us), format_time(last.time_us))
            for _, first, last, *_ in self.spans
        ]
        return [(*head, *span, self._status()) for span in spans or [("none", "", "")]]

    def record(self) -> dict[str, object]:
        """Return the timeline for JSON."""
        timeline, manifest, parent, verification = self._timeline, self._manifest, None, None
        if (ancestry := self._ancestry) is not None:
            parent = {"timeline": ancestry.parent, "revision": ancestry.revision, "restored": ancestry.restored}
        if timeline.verdicts:
            verification = {"result": self._result(), **point_record(timeline.verdicts[-1].point)}
        return {
            "timeline": timeline.id,
            "cluster": None if manifest is None else f"{manifest.cluster_id:x}",
            "members": None if manifest is None else [*manifest.members],
            "parent": parent,
            "totalKey": timeline.keys,
            "size": self._size_bytes,
            "damaged": sorted(timeline.damaged),
            "verification": verification,
            "futureTime": None if self._ahead_us is None else format_time(self._ahead_us),
        }

    def _parent(self) -> str:
        if (ancestry := self._ancestry) is None:
            return "unknown" if self._manifest is None else "none"
        how = "restored" if ancestry.restored else "rolled back or copied"
        return f"{ancestry.parent}, {how} at revision {ancestry.revision}"

    def _result(self) -> str:
        if self._timeline.verified() is not None:
            return "verified"
        return "outdated" if self._timeline.verdicts[-1].verified else "failed"

    def _status(self) -> str:
        parts = [] if self.spans else ["nothing can be restored"]
        if self._timeline.damaged:
            parts.append(plural(len(self._timeline.damaged), "damaged object"))
        if self._ahead_us is not None:
            parts.append(f"has times in the future, up to {format_time(self._ahead_us)}")
        return "; ".join([*parts, self._verdict()])

    def _verdict(self) -> str:
        if not self._timeline.verdicts:
            return "never verified"
        point = self._timeline.verdicts[-1].point
        when = format_time(point.time_us)
        return {
            "verified": f"revision {point.revision} was verified at {when}",
            "outdated": f"has lost objects since its verification at {when}",
            "failed": f"a verification failed at {when}",
        }[self._result()]


def point_record(point: RestorePoint) -> dict[str, object]:
    """Return a restore point for JSON."""
    return {"revision": point.revision, "time": format_time(point.time_us)}


def span_record(span: Span) -> dict[str, object]:
    """Return a span for JSON."""
    ends = {"first": point_record(span.first), "last": point_record(span.last)}
    return {"timeline": span.timeline, **ends, "baseBackups": span.base_backups, "size": span.size_bytes}
