"""The streams whose progress requests wait for a revision."""

from sortedcontainers import SortedDict

from raftkv.store.watch.stream import WatchStream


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
