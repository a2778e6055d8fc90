"""Choosing the part of an archive that contains the requested restore point.

Nothing here guesses. If the request fits several histories, or a time is not exact, the user has to say more.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple

from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span, Timeline
from raftkv.backup.archive.epochs import InexactTime, choose_epoch, epochs_of, index_at
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.manifests import Manifests, describe_writer, read_manifests, root_of
from raftkv.backup.archive.names import RestorePoint, format_time


@dataclass(frozen=True, slots=True)
class Target:
    """The restore point that a user asks for. Without a revision, a time or an index, it is the newest one."""

    revision: int | None = None
    """Selects the last restore point at which this was the current revision."""
    time_us: int | None = None
    """Selects the state after all entries that the leader had applied by then (Unix microseconds)."""
    timeline: str | None = None
    """ID of the timeline. It is needed unless the archive holds the history of a single cluster."""
    index: int | None = None
    """Selects the state after this entry."""
    ancestors: bool = False
    """Whether to look in the ancestors of `timeline` too, each up to the revision at which its child has left it."""

    def __str__(self) -> str:
        if self.revision is not None:
            return f"revision {self.revision}"
        if self.time_us is not None:
            return format_time(self.time_us)
        return "the newest restore point" if self.index is None else f"entry {self.index}"

    def offset(self, point: RestorePoint) -> int:
        """Return how far a restore point lies after the target, in its unit: negative if it lies before."""
        if self.revision is not None:
            return point.revision - self.revision
        if self.index is not None:
            return point.index - self.index
        return -1 if self.time_us is None else point.time_us - self.time_us


class Located(NamedTuple):
    """Where a target is in an archive."""

    span: Span
    target: Target
    """The target as a revision or an index."""
    last_revision: float
    """Highest revision of that timeline that belongs to the history that the user has asked for."""


def nearest(point: RestorePoint, timeline: str | None = None) -> str:
    """Return the end of an error's message, which suggests a usable restore point."""
    where = f" --timeline {timeline}" if timeline else ""
    return f"the nearest restore point is {point} (--rev {point.revision}{where})"


def not_in_history(target: Target, ancestor: str, last_revision: float) -> ArchiveError:
    """Return the error for a target that an ancestor has reached only after its child left it at `last_revision`."""
    return ArchiveError(
        f"{target} is not in the history of timeline {target.timeline}, which left {ancestor} after "
        f"revision {last_revision}: to read it anyway, use --timeline {ancestor}"
    )


def successor(timelines: list[Timeline], manifests: Manifests) -> Timeline | None:
    """Return the timeline that has replaced all the others; None if there is none.

    It must come from a restore of a related timeline, and none of the others may have grown since. No clock is used.
    """
    for timeline in timelines:
        ends = dict(manifests[timeline.id].supersedes) if timeline.id in manifests else {}
        if all(other.end.index <= ends.get(other.id, 0) for other in timelines if other is not timeline):
            return timeline
    return None


def choose_timeline(bucket: Bucket, catalog: Catalog, wanted: str | None) -> Timeline:
    """Return the timeline with the ID `wanted`, or else the only one that can be meant. Blocks.

    Raises:
        ArchiveError: there is no such timeline, or the user has to choose. The message then describes the choices.
    """
    if wanted is not None:
        if wanted not in catalog.timelines:
            raise ArchiveError(f"{bucket.url} has no timeline {wanted}: `raftctl backup list` shows those that it has")
        return catalog.timelines[wanted]
    timelines = [one for one in catalog.timelines.values() if one.end.index]
    if not timelines:
        raise _nothing(catalog, bucket.url)
    manifests = read_manifests(bucket, catalog.timelines) if len(timelines) > 1 else {}
    if (found := successor(timelines, manifests)) is not None:
        return found
    related = len({root_of(one.id, manifests) for one in timelines}) == 1
    what = "timelines that have diverged" if related else "unrelated timelines"
    raise ArchiveError(f"{bucket.url} has {what}: choose {describe_choices(timelines, manifests)}")


def describe_timeline(timeline: Timeline, manifests: Manifests) -> str:
    """Return the cluster of a timeline and its number of keys, in words."""
    return f"{describe_writer(manifests.get(timeline.id))}; {timeline.keys} key{'' if timeline.keys == 1 else 's'}"


def describe_choices(timelines: list[Timeline], manifests: Manifests) -> str:
    """Return the flag that selects each timeline, with what a user needs to tell them apart."""
    return " or ".join(
        f"--timeline {one.id} ({describe_timeline(one, manifests)}; ends with {one.end})" for one in timelines
    )


def newest_span(catalog: Catalog, timeline: Timeline, url: str) -> Span:
    """Return the last span of a timeline, in the archive at `url`.

    Raises:
        ArchiveError: there is none, or the archive shows that the cluster went further.
    """
    if not (spans := timeline.spans()):
        raise _nothing(catalog, f"timeline {timeline.id} of {url}" if len(catalog.timelines) > 1 else url)
    end = spans[-1].last
    advice = nearest(end, timeline.id if len(catalog.timelines) > 1 else None)
    if timeline.changes and (last := timeline.changes[-1].last).index > end.index:
        raise ArchiveError(f"{url} has changes up to {last}, but objects before them are missing; {advice}")
    if (verified := max((one.point.revision for one in timeline.verdicts if one.verified), default=0)) > end.revision:
        raise ArchiveError(f"{url} was verified up to revision {verified}, but those objects are missing; {advice}")
    return spans[-1]


def locate(bucket: Bucket, decoder: BlockDecoder, catalog: Catalog, target: Target, now_us: int) -> Located:
    """Return the span that holds a target. Blocks.

    Args:
        decoder: reads the log segment that resolves a time.
        now_us: the time on this machine (Unix microseconds).

    Raises:
        ArchiveError: no span holds it, several timelines may be meant, or the time is not exact.
    """
    timeline, url = choose_timeline(bucket, catalog, target.timeline), bucket.url
    if target.revision is None and target.time_us is None and target.index is None:
        span = newest_span(catalog, timeline, url)
        return Located(span, Target(index=span.last.index), math.inf)
    limits = candidates(bucket, catalog, target)
    holding = [one for one, limit in limits.items() if _holds(catalog.timelines[one], target, limit)]
    if len(holding) > 1 and not target.ancestors:
        raise ArchiveError(f"several timelines of {url} have {target}: choose with --timeline {' or '.join(holding)}")
    if holding:
        timeline, resolved = catalog.timelines[holding[0]], target
        if target.time_us is not None:
            try:
                epoch = choose_epoch(timeline, target.time_us, now_us)
                resolved = Target(index=index_at(bucket, decoder, epoch, target.time_us))
            except InexactTime as error:
                raise _refusal(catalog, limits, target, url, str(error)) from None
        for span in reversed(timeline.spans()):
            if _within(span, resolved):
                return Located(span, resolved, limits[timeline.id])
    raise _refusal(catalog, limits, target, url)


def candidates(bucket: Bucket, catalog: Catalog, target: Target) -> dict[str, float]:
    """Return the timelines in which to look for a target, children first, each with its last usable revision."""
    if (child := target.timeline) is None:
        return dict.fromkeys(catalog.timelines, math.inf)
    limits = {child: math.inf}
    while target.ancestors and (manifest := read_manifests(bucket, [child]).get(child)) is not None:
        child = manifest.ancestry.parent
        if child in limits or child not in catalog.timelines:
            break
        limits[child] = manifest.ancestry.revision
    return limits


def _holds(timeline: Timeline, target: Target, last_revision: float) -> bool:
    if target.time_us is not None:
        return any(epoch.holds(target.time_us) for epoch in epochs_of(timeline))
    return (target.revision or 0) <= last_revision and any(_within(span, target) for span in timeline.spans())


def _within(span: Span, target: Target) -> bool:
    return target.offset(span.first) <= 0 <= target.offset(span.last)


class _Candidate(NamedTuple):
    """A restore point that an error may suggest."""

    point: RestorePoint
    timeline: str


def _refusal(catalog: Catalog, limits: dict[str, float], target: Target, url: str, inexact: str = "") -> ArchiveError:
    """Return the error for a target that no span holds, or for a time that is `inexact` for the given reason."""
    spans = [span for span in reversed(catalog.spans) if span.timeline in limits]
    if not spans:
        return _nothing(catalog, url)
    for span in spans:
        if target.revision is not None and _within(span, target):
            return not_in_history(target, span.timeline, limits[span.timeline])
    points = [_Candidate(point, span.timeline) for span in spans for point in (span.last, span.first)]
    where = url if catalog.timelines.keys() <= limits.keys() else f"timeline {target.timeline} of {url}"
    problem = f"{where} does not cover {target}"
    if target.time_us is not None:
        for span in spans:
            ends = [one.last for one in catalog.timelines[span.timeline].changes]
            points += [
                _Candidate(end, span.timeline) for end in ends if span.first.index <= end.index <= span.last.index
            ]
        if any(_within(span, target) for span in spans):
            inexact = inexact or "the cluster was stopped or electing a leader then, or its clocks were wrong"
        elif target.offset(min(points, key=lambda one: one.point.time_us).point) > 0:
            inexact = ""
        elif all(target.offset(point) < 0 for point, _ in points):
            problem += " yet. If the cluster is running, try again after its next upload"
    if inexact:
        problem = f"{url} cannot resolve {target} exactly, because {inexact}. Choose a revision instead"
    point, timeline = min(points, key=lambda one: abs(target.offset(one.point)))
    return ArchiveError(f"{problem}; {nearest(point, timeline if len(catalog.timelines) > 1 else None)}")


def _nothing(catalog: Catalog, where: str) -> ArchiveError:
    remedy = "; ".join(catalog.incomplete) or "check that this is the cluster's --backup-url"
    return ArchiveError(f"{where} has no base backup, so nothing can be restored: {remedy}")
