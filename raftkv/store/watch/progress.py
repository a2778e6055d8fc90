"""The streams whose progress requests wait for a revision, and those that get eager progress notifications."""

from collections import OrderedDict

from sortedcontainers import SortedDict

from raftkv.store.watch.stream import WatchStream

EAGER_SECONDS = 0.2
"""Time after a progress request in which a stream gets eager notifications. Kubernetes asks at most every 0.1 s."""
EAGER_STREAMS = 100
"""Maximum number of streams in a round. Even with small streams, a longer round would outlast the next request."""
EAGER_WATCHERS = 256
"""Maximum number of a stream's watchers with `progress_notify`. A larger stream would delay the others too much."""


class ProgressWaits:
    """Streams by the revision that they wait for, so that a write does not visit those that wait for a later one."""

    def __init__(self) -> None:
        self._revisions: dict[WatchStream, int] = {}
        self._streams: SortedDict[int, dict[WatchStream, None]] = SortedDict()

    def add(self, stream: WatchStream, revision: int) -> None:
        """Let a stream wait for this revision instead of any other."""
        self.remove(stream)
        self._revisions[stream] = revision
        self._streams.setdefault(revision, {})[stream] = None

    def remove(self, stream: WatchStream) -> None:
        """End the wait of a stream, if it has one."""
        revision = self._revisions.pop(stream, None)
        if revision is not None:
            del self._streams[revision][stream]
            if not self._streams[revision]:
                del self._streams[revision]

    def due(self, revision: int) -> list[WatchStream]:
        """Return the streams that wait for this revision or an earlier one."""
        if not self._revisions:
            return []
        return [stream for reached in self._streams.irange(None, revision) for stream in self._streams[reached]]


class EagerStreams:
    """The streams that have just requested progress. A new revision starts a round that visits each of them.

    Revisions that arrive during a round share the next one. While there are too many streams, no round starts.
    """

    def __init__(self) -> None:
        self._deadlines: OrderedDict[WatchStream, float] = OrderedDict()
        """Time (seconds) until which each stream takes part, earliest first."""
        self._round: list[WatchStream] = []
        """The streams that the current round has yet to visit. They may have been closed."""
        self._round_revision = 0

    def add(self, stream: WatchStream, now: float) -> None:
        """Include a stream for the next `EAGER_SECONDS`."""
        self.remove(stream)
        self._deadlines[stream] = now + EAGER_SECONDS
        self._expire(now)

    def remove(self, stream: WatchStream) -> None:
        """Leave a stream out of later rounds."""
        self._deadlines.pop(stream, None)

    def has_work(self, revision: int) -> bool:
        """Return whether a round is unfinished, or is due at the store's `revision`."""
        return bool(self._round) or (0 < len(self._deadlines) <= EAGER_STREAMS and self._round_revision < revision)

    def next_stream(self, revision: int, now: float) -> WatchStream | None:
        """Return the stream whose turn it is, or None if all have expired. Call this only while `has_work`."""
        if not self._round:
            self._expire(now)
            self._round, self._round_revision = list(self._deadlines), revision
        return self._round.pop() if self._round else None

    def _expire(self, now: float) -> None:
        while self._deadlines and self._deadlines[first := next(iter(self._deadlines))] <= now:
            del self._deadlines[first]
