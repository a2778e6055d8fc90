"""Times the periodic progress notifications of all watch streams."""

import asyncio
import math

from raftkv.store.watch import WatchStream

SLOTS = 50
"""Number of moments per interval at which notifications are sent. The streams of one slot share a timer."""
_GOLDEN_RATIO = 0.618034


class ProgressTimers:
    """Calls `periodic_progress` of each stream, at intervals that are up to 10% longer than configured."""

    def __init__(self, interval_seconds: float) -> None:
        self._slot_seconds = interval_seconds / SLOTS
        self._jitter = 0.0
        self._slot_of: dict[WatchStream, int] = {}
        self._slots: dict[int, tuple[asyncio.TimerHandle, dict[WatchStream, None]]] = {}
        """The timer and the streams of each slot that has any."""

    def add(self, stream: WatchStream) -> None:
        """Start the notifications of a stream, unless they have started."""
        if stream in self._slot_of:
            return
        loop = asyncio.get_running_loop()
        # The jitter spreads out streams that were opened together.
        self._jitter = (self._jitter + _GOLDEN_RATIO) % 1
        slot = math.ceil(loop.time() / self._slot_seconds + SLOTS * (1 + 0.08 * self._jitter))
        if slot not in self._slots:
            self._slots[slot] = loop.call_at(slot * self._slot_seconds, self._notify, slot), {}
        _, streams = self._slots[slot]
        streams[stream] = None
        self._slot_of[stream] = slot

    def remove(self, stream: WatchStream) -> None:
        """Stop the notifications of a stream, if they have started."""
        slot = self._slot_of.pop(stream, None)
        if slot is not None:
            timer, streams = self._slots[slot]
            del streams[stream]
            if not streams:
                timer.cancel()
                del self._slots[slot]

    def _notify(self, slot: int) -> None:
        _, streams = self._slots.pop(slot)
        for stream in streams:
            del self._slot_of[stream]
            self.add(stream)
            stream.periodic_progress()
