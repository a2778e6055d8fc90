"""The background scan, which finds damage in data that nobody reads."""

import asyncio
import logging
from collections.abc import Iterator
from functools import partial

from raftkv import errors
from raftkv.mvcc import Store
from raftkv.replica.background import BackgroundJobs, Blocking
from raftkv.storage import Backend, StoreDamaged

logger = logging.getLogger(__name__)

FIRST_SECONDS = 10.0
"""Longest time from the start to the first scan. A member that catches up has better uses for its disk."""


class Scanner:
    """Reads and verifies all files of the store, again and again. `Backend.damage` then names what it has found."""

    def __init__(self, store: Store, *, jobs: BackgroundJobs, thread: Blocking) -> None:
        self._store = store
        self._jobs = jobs
        self._thread = thread
        self.scanned_bytes = 0
        self.scans = 0
        """Number of completed scans."""

    async def run(self, *, interval_seconds: float, bytes_per_second: float) -> None:
        """Scan with `interval_seconds` between the end of one scan and the next (0: never), until the member stops."""
        pause = min(interval_seconds, FIRST_SECONDS)
        while interval_seconds:
            await asyncio.sleep(pause)
            pause = interval_seconds
            try:
                await self._scan(self._store.backend, bytes_per_second)
            except errors.Stopped:
                return
            except OSError as error:
                logger.warning("could not scan the store: %s", error)

    async def _scan(self, backend: Backend, bytes_per_second: float) -> None:
        # One segment at a time, so that a slow scan keeps no others from being removed.
        first, end = 0, backend.history.end
        while backend is self._store.backend and first < end and (scan := backend.begin_scan(first)) is not None:
            first = scan.end
            try:
                await self._read(scan.pieces(), bytes_per_second)
            except StoreDamaged:
                # It has been logged, and the segment remembers it.
                continue
            except FileNotFoundError:
                if backend is self._store.backend:
                    backend.report_missing(scan)
        # Only a start reads the manifest. Writing it again is simpler than verifying it.
        backend.renew_manifest()
        self.scans += 1

    async def _read(self, pieces: Iterator[int], bytes_per_second: float) -> None:
        while size_bytes := await self._jobs.in_thread(self._thread, partial(next, pieces, 0)):
            self.scanned_bytes += size_bytes
            await asyncio.sleep(size_bytes / bytes_per_second)
