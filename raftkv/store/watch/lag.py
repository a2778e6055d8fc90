"""Tells a client that keeps up from one that does not, after its queue has filled.

A full queue proves nothing: a member that catches up after a pause produces events faster than any client reads. Only
the time that the member waits for the client counts against it.

A client is slow if it leaves a full queue unread for 5 s, or gets no closer to the store while the member waits for it
for another 5 s. The events that it lacks are then merged, because it might otherwise never catch up.
"""

from raftkv.load.policy import PATIENCE_SECONDS
from raftkv.system.resources import UNLIMITED


class Lag:
    """The waits of a stream with unsynced watchers. All times are in seconds, and of one clock."""

    __slots__ = ("_revisions", "_waited", "_waits_since", "slow")

    def __init__(self) -> None:
        self.slow = False
        """Whether the client has stopped reading or has lost ground, so that its responses are merged."""
        self._waits_since = -1.0
        """Start of the current wait; negative if there is none."""
        self._waited = 0.0
        """Duration of all waits since the last `compare`."""
        self._revisions = UNLIMITED
        """Distance from the store at the last `compare`."""

    def begin_wait(self, now: float) -> None:
        """Record that the watchers wait for the client, unless they already do."""
        if self._waits_since < 0:
            self._waits_since = now

    def end_wait(self, now: float) -> bool:
        """Record that the client has read something. Return whether `compare` is due."""
        if self._waits_since >= 0:
            waited, self._waits_since = now - self._waits_since, -1.0
            self._waited += waited
            self.slow = self.slow or waited >= PATIENCE_SECONDS
        return self._waited >= PATIENCE_SECONDS

    def compare(self, revisions: int) -> None:
        """Record the client's distance (revisions, plus any constant). It is slow unless that has shrunk."""
        self.slow = self.slow or revisions >= self._revisions
        self._revisions, self._waited = revisions, 0.0

    def forget_distance(self) -> None:
        """Let the next `compare` only measure, because a new watcher has added history to what the client lacks."""
        self._revisions = UNLIMITED
