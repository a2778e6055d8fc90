"""One direction of a connection through a proxy."""

import asyncio
import contextlib
import random
from collections import deque
from collections.abc import Callable, Collection

from raftkv.testing.links import CLIENTS, MEMBERS, Link

_READ_BYTES = 1 << 16
_QUEUED_CHUNKS = 256
"""Number of chunks in a pipe at which it stops reading, so that the sender notices the congestion."""


class LinkFaults:
    """The current faults of all links."""

    def __init__(self, rng: random.Random) -> None:
        self.cuts: list[Collection[Link]] = []
        self.delays: list[tuple[Collection[Link], float, float]] = []
        """Links, their delay and its jitter (seconds)."""
        self.losses: list[float] = []
        self._rng = rng

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether the direction from `source` to `target` is cut."""
        return any(_contains(links, source, target) for links in self.cuts)

    def delay(self, source: str, target: str) -> float:
        """Return the delay of the next chunk of data (seconds)."""
        delays = ((seconds, jitter) for links, seconds, jitter in self.delays if _contains(links, source, target))
        return sum(seconds + self._rng.uniform(0, jitter) for seconds, jitter in delays)

    def loses(self) -> bool:
        """Return whether the next chunk of data is lost."""
        return any(self._rng.random() < probability for probability in self.losses)


def _contains(links: Collection[Link], source: str, target: str) -> bool:
    sources, targets = ((name,) if name == CLIENTS else (name, MEMBERS) for name in (source, target))
    return any(one in sources and other in targets for one, other in links)


class Pipe:
    """Writes data in order, after the delay of its link.

    As with lost packets, nothing arrives while the link is cut, no error is reported, and the data continues where it
    stopped when the fault ends.
    """

    def __init__(self, link: Link, faults: LinkFaults, writer: asyncio.StreamWriter) -> None:
        self._ignores_cuts = False
        self._link = link
        self._faults = faults
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._queue: deque[tuple[float, bytes]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._moved = asyncio.Event()

    async def pump(self, reader: asyncio.StreamReader, forward: Callable[[bytes], None]) -> None:
        """Pass all data of `reader` to `forward`, which must call `send` with what is to be delivered.

        Return after the end of the stream or a simulated loss, once the queue is empty.
        """
        with contextlib.suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                if self._faults.loses():
                    forward(data[: len(data) // 2])
                    break
                forward(data)
                await self._writer.drain()
                await self._wait_below(_QUEUED_CHUNKS)
        # Queue an empty chunk in place of the FIN packet, so that cuts and delays also hold back the close.
        self.send(b"")
        await self._wait_below(1)

    async def _wait_below(self, chunks: int) -> None:
        while len(self._queue) >= chunks:
            self._moved.clear()
            await self._moved.wait()

    def send(self, data: bytes) -> None:
        """Queue data."""
        self._queue.append((self._loop.time() + self._faults.delay(*self._link), data))
        self.flush()

    def ignore_cuts(self) -> None:
        """Let data pass from now on, even if the link is cut."""
        self._ignores_cuts = True
        self.flush()

    def flush(self) -> None:
        """Write the data that is due."""
        if self._timer is not None:
            self._timer.cancel()
        while self._queue and (self._ignores_cuts or not self._faults.is_cut(*self._link)):
            due, data = self._queue[0]
            if due > self._loop.time() and self._faults.delay(*self._link):
                self._timer = self._loop.call_at(due, self.flush)
                return
            self._queue.popleft()
            self._moved.set()
            self.write(data)

    def write(self, data: bytes) -> None:
        """Write data now, regardless of faults."""
        if not self._writer.is_closing():
            self._writer.write(data)
