"""Choosing the part of an archive that contains the requested restore point."""

from dataclasses import dataclass

from raftkv.backup.archive.catalog import Catalog, Span
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import RestorePoint, format_time


@dataclass(frozen=True, slots=True)
class Target:
    """The restore point that a user asks for. With neither a revision nor a time, it is the newest one."""

    revision: int | None = None
    """Selects the last restore point at which this was the current revision."""
    time_us: int | None = None
    """The state after all entries that the archiving leader had applied by then (Unix microseconds)."""
    timeline: str | None = None
    """ID of the timeline, which is needed only if several timelines have such a restore point."""

    def __str__(self) -> str:
        if self.revision is not None:
            return f"revision {self.revision}"
        return "the newest restore point" if self.time_us is None else format_time(self.time_us)

    def offset(self, point: RestorePoint) -> int:
        """Return how far a restore point lies after the target, in its unit: negative if it lies before."""
        if self.revision is not None:
            return point.revision - self.revision
        return -1 if self.time_us is None else point.time_us - self.time_us


def nearest(point: RestorePoint, timeline: str | None = None) -> str:
    """Return the end of an error's message, which suggests a usable restore point."""
    where = f" --timeline {timeline}" if timeline else ""
    return f"the nearest restore point is {point} (--rev {point.revision}{where})"


def choose_span(catalog: Catalog, target: Target, url: str) -> Span:
    """Return the span that holds a target, in the archive at `url`.

    Raises:
        ArchiveError: there is none, or spans of several timelines hold it.
    """
    if target.timeline is not None and target.timeline not in catalog.timelines:
        raise ArchiveError(f"{url} has no timeline {target.timeline}: `raftctl backup list` shows those that it has")
    spans = [span for span in catalog.spans if target.timeline in (None, span.timeline)]
    if not spans:
        remedy = "; ".join(catalog.incomplete) or "check that this is the cluster's --backup-url"
        raise ArchiveError(f"{url} has no base backup, so nothing can be restored: {remedy}")
    several = len(catalog.timelines) > 1
    if target.revision is None and target.time_us is None:
        return _newest(catalog, spans[-1], target, url)
    holding = {span.timeline: span for span in spans if target.offset(span.first) <= 0 <= target.offset(span.last)}
    if len(holding) > 1:
        raise ArchiveError(f"several timelines of {url} have {target}: choose with --timeline {' or '.join(holding)}")
    if holding:
        return holding.popitem()[1]
    ends = [(point, span.timeline) for span in reversed(spans) for point in (span.last, span.first)]
    point, timeline = min(ends, key=lambda end: abs(target.offset(end[0])))
    raise ArchiveError(f"{url} does not cover {target}; {nearest(point, timeline if several else None)}")


def _newest(catalog: Catalog, span: Span, target: Target, url: str) -> Span:
    """Return the span that ends last, unless the archive shows that the cluster went further."""
    # Take the timeline's last span by log index, which is more reliable than the members' clocks.
    span = catalog.timelines[span.timeline].spans()[-1]
    for timeline in catalog.timelines.values():
        if target.timeline in (None, timeline.id) and timeline.changes:
            last = timeline.changes[-1].last
            if last.index > span.last.index if timeline.id == span.timeline else last.time_us > span.last.time_us:
                raise ArchiveError(
                    f"{url} has changes up to {last}, but objects before them are missing; "
                    + nearest(span.last, span.timeline if len(catalog.timelines) > 1 else None)
                )
    return span
