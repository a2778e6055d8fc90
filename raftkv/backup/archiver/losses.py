"""Noticing restore points that vanish before they expire, for example through a lifecycle rule of the bucket.

A single listing cannot tell such a gap from one that an outage has left, so the leader compares its listings.
"""

from raftkv.backup.archive.catalog import Span, Timeline
from raftkv.backup.archiver.options import ArchiveOptions
from raftkv.backup.archiver.retention import Now, horizon

REPORTED_ROUNDS = 10
"""Minimum number of rounds for which a loss is reported."""


class Losses:
    """Compares the listings of one leader. A loss may be final, so it is reported for one check interval only."""

    def __init__(self, options: ArchiveOptions) -> None:
        self._options = options
        self._last: Timeline | None = None
        self._lost: list[tuple[int, Span, int]] = []
        """Each span that has lost restore points, between its first unexpired index and the `elapsed_ms` of the
        loss."""
        self.problem: str | None = None
        """The message for the oldest current loss."""

    def compare(self, timeline: Timeline, now: Now) -> None:
        """Update `problem` from a new listing, in which the caller goes on to record deletions and damage."""
        options, spans = self._options, timeline.spans()

        def is_covered(first: int, span: Span) -> bool:
            return any(one.first.index <= first and span.last.index <= one.last.index for one in spans)

        since_ms = now.elapsed_ms - 1000 * max(options.check_seconds, REPORTED_ROUNDS * options.round_seconds)
        self._lost = [
            (first, span, at) for first, span, at in self._lost if at >= since_ms and not is_covered(first, span)
        ]
        # New losses wait for the next listing, because one listing can miss objects that a former leader is merging.
        self.problem = next((_describe(span) for _, span, _ in self._lost), None)
        if self._last is not None:
            oldest = horizon(self._last.base_backups, now, options)
            for span in self._last.intact().spans():
                first = max(span.first.index, oldest)
                if first <= span.last.index and not is_covered(first, span):
                    self._lost.append((first, span, now.elapsed_ms))
        self._last = timeline


def _describe(span: Span) -> str:
    return (
        f"objects between revisions {span.first.revision} and {span.last.revision} have vanished before they expired. "
        "Put them back if you have copies, and check that no lifecycle rule or cleanup job covers the archive; "
        "`raftctl backup list` shows what is left"
    )
