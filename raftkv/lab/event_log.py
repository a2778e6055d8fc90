"""The event log of a lab run, from which the live or exported page can draw any point in time.

Each event has a `time` in seconds since the start, and a `track` that names its subject, such as a member. In the
tracks `message` and `operation`, an event is a single occurrence. In all other tracks, it is a state that holds until
the track's next event.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import AsyncIterator
from itertools import takewhile

from raftkv.admin.console.site import Json

KEPT_SECONDS = 900
BATCH_SECONDS = 0.05


class EventLog:
    """The events of the last `KEPT_SECONDS`. Any thread may use it."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._lock = threading.RLock()
        self._events: deque[Json] = deque()
        self._expired: dict[str, Json] = {}
        """The newest expired event of each track, kept because a state may last longer than `KEPT_SECONDS`."""
        self.states: dict[str, Json] = {}
        """The current state of each track."""

    def now(self) -> float:
        """Return the seconds since the start."""
        return round(time.monotonic() - self._started, 6)

    def add(self, track: str, fields: Json) -> None:
        """Record an event. Its time is unique, so that `since` can continue after it."""
        with self._lock:
            now = max(self.now(), self._events[-1]["time"] + 1e-6 if self._events else 0)
            self._events.append({"track": track, "time": now, **fields})
            while self._events[0]["time"] < now - KEPT_SECONDS:
                expired = self._events.popleft()
                self._expired[expired["track"]] = expired

    def set(self, track: str, state: Json) -> None:
        """Record a state, unless it is the current one."""
        with self._lock:
            if self.states.get(track) != state:
                self.states[track] = state
                self.add(track, state)

    def since(self, moment: float) -> list[Json]:
        """Return the events after a time, in order within each track."""
        with self._lock:
            newest_first = list(takewhile(lambda event: event["time"] > moment, reversed(self._events)))
            return [event for event in self._expired.values() if event["time"] > moment] + newest_first[::-1]

    def batch(self, after: float = -1) -> Json:
        """Return the events after a time, and the period that the event log covers."""
        end = self.now()
        return {"start": max(0, end - KEPT_SECONDS), "events": self.since(after), "end": end}

    async def events(self) -> AsyncIterator[Json]:
        """Yield all events in batches, forever."""
        after = -1
        while True:
            batch = self.batch(after)
            after = batch["events"][-1]["time"] if batch["events"] else after
            yield batch
            await asyncio.sleep(BATCH_SECONDS)
