"""Closes the connections of clients that have stopped reading their sockets, when memory runs out.

Each of them holds a few hundred KiB of output, which only closing it can free. Its calls end with UNAVAILABLE.
"""

import asyncio
import logging
from collections.abc import Callable

logger = logging.getLogger(__name__)

MIN_CONNECTIONS = 16
"""Number of congested connections that are never closed. So few cannot be the reason for a lack of memory."""


class Congestion:
    """The connections whose write buffers have filled up, in the order in which that last happened."""

    def __init__(self, memory_is_short: Callable[[], bool] | None = None) -> None:
        """Without `memory_is_short`, no connection is recorded or closed."""
        self._memory_is_short = memory_is_short
        self._transports: dict[asyncio.Transport, None] = {}
        self._scheduled = False

    def memory_is_short(self) -> bool:
        """Return whether the process is above the memory that clients may use. This may take a system call."""
        return self._memory_is_short is not None and self._memory_is_short()

    def paused(self, transport: asyncio.Transport) -> None:
        """Record that the write buffer of a connection is full."""
        if self._memory_is_short is None:
            return
        self._transports.pop(transport, None)
        self._transports[transport] = None
        if len(self._transports) > MIN_CONNECTIONS and not self._scheduled:
            self._scheduled = True
            # The caller is in the middle of a write.
            asyncio.get_running_loop().call_soon(self._check)

    def _check(self) -> None:
        self._scheduled = False
        congested = [one for one in self._transports if not one.is_closing() and one.get_write_buffer_size()]
        self._transports = dict.fromkeys(congested)
        if len(congested) > MIN_CONNECTIONS and self.memory_is_short():
            # Close only a part, because the memory is freed later, and the newer ones may just be slow.
            oldest = congested[: (len(congested) - MIN_CONNECTIONS + 3) // 4]
            logger.warning("memory is short: closing %d connections whose clients do not read", len(oldest))
            for transport in oldest:
                transport.abort()
