"""Compares the measured memory of the process with its limit.

The shares of `raftkv.server.config.memory` overlap, and count neither what the allocator keeps nor what a snapshot
needs. Large responses can wait, so they get only the memory that is really left.
"""

import time

from raftkv.system import memory

RELEASE_SECONDS = 0.1
"""Minimum pause between two attempts to return freed memory to the kernel."""


class MemoryGauge:
    """Measures the process on demand."""

    def __init__(self, ceiling_bytes: int) -> None:
        self._ceiling_bytes = ceiling_bytes
        self._released_at = float("-inf")

    def fits(self, size: int) -> bool:
        """Return whether the process stays below the ceiling if it allocates `size` more bytes."""
        if memory.anonymous_bytes() + size <= self._ceiling_bytes:
            return True
        if time.monotonic() - self._released_at < RELEASE_SECONDS:
            return False
        memory.release_free_memory()
        self._released_at = time.monotonic()
        return memory.anonymous_bytes() + size <= self._ceiling_bytes
