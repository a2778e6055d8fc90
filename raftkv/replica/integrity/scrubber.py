"""The background scrub, which finds damage in data that nobody reads, and tells transient errors from damage."""

import asyncio
import contextlib
import logging
import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.store.engine import Backend, StoreDamaged
from raftkv.store.engine.backend import Scrub
from raftkv.store.engine.files import REREAD_SECONDS
from raftkv.store.mvcc import Store
from raftkv.system.byte_rate import ByteRate

logger = logging.getLogger(__name__)

FIRST_SECONDS = 10.0
"""Longest time from the start to the first scrub. A member that catches up has better uses for its disk."""
RESULT_SECONDS = 300.0
"""Time for which `scrub_now` may reuse a scrub that has ended while no caller was waiting."""


@dataclass(eq=False, repr=False)
class Scrubber:
    """Reads and verifies all files of the store, again and again. `Backend.damage` then names what it has found."""

    store: Store
    jobs: BackgroundJobs
    thread: Blocking

    def __post_init__(self) -> None:
        self.scrubbed_bytes = 0
        self.scrubs = 0
        """Number of completed scrubs."""
        self._requested: asyncio.Task[float] | None = None
        """The scrub of `scrub_now`, until a caller has seen its end. Its result is the time of that end."""

    async def run(self, *, interval_seconds: float, bytes_per_second: float) -> None:
        """Scrub until the member stops, pausing `interval_seconds` between two scrubs (0: never scrub)."""
        pause = min(interval_seconds, FIRST_SECONDS)
        while interval_seconds:
            await asyncio.sleep(pause)
            pause = interval_seconds
            try:
                await self._scrub(self.store.backend, bytes_per_second)
            except errors.Stopped:
                return

    async def scrub_now(self, wait_seconds: float) -> bool:
        """Scrub at full speed, and return whether that ends within `wait_seconds`.

        If the wait times out, the scrub continues, and the next call waits for the same scrub.
        """
        clock = asyncio.get_running_loop().time

        async def scrub() -> float:
            with contextlib.suppress(errors.Stopped):
                await self._scrub(self.store.backend, math.inf)
            return clock()

        if self._requested and self._requested.done() and clock() - self._requested.result() > RESULT_SECONDS:
            self._requested = None
        task = self._requested = self._requested or asyncio.ensure_future(scrub())
        await asyncio.wait([task], timeout=wait_seconds)
        if task.done():
            self._requested = None
            task.result()
        return task.done()

    async def _scrub(self, backend: Backend, bytes_per_second: float) -> None:
        # Scrub one segment at a time, so that a slow scrub does not keep other segments from being removed.
        first, end = 0, backend.history.end
        while backend is self.store.backend and first < end and (scrub := backend.begin_scrub(first)) is not None:
            first = scrub.end
            # Ignore the result: any damage has been logged, and is recorded in the segment.
            await self._verify(backend, scrub, bytes_per_second)
        # The manifest and its deltas are also in memory, so the next flush can write them again without a repair.
        backend.renew_manifest()
        self.scrubs += 1

    async def lasting_damage(self) -> StoreDamaged | None:
        """Read the damaged files again, and return the error of the first one that still fails, if any.

        Files that pass no longer count as damaged. An error that may be transient is retried after each pause in
        `REREAD_SECONDS`.
        """
        damage = await self._verify_damaged()
        for pause in REREAD_SECONDS:
            if damage is None or not damage.may_be_transient:
                break
            await asyncio.sleep(pause)
            damage = await self._verify_damaged()
        return damage

    async def _verify_damaged(self) -> StoreDamaged | None:
        backend = self.store.backend
        try:
            while backend is self.store.backend and (scrub := backend.begin_scrub_of_damage()) is not None:
                if (damage := await self._verify(backend, scrub, math.inf)) is not None:
                    # A file that was rewritten or replaced meanwhile no longer matters.
                    return damage if scrub.segment in self.store.backend.history.segments else None
        except errors.Stopped:
            pass
        return None

    async def _verify(self, backend: Backend, scrub: Scrub, bytes_per_second: float) -> StoreDamaged | None:
        file = scrub.segment.file
        assert file is not None
        try:
            await self._read(scrub.chunks(), bytes_per_second)
        except StoreDamaged as error:
            return error
        except FileNotFoundError:
            if backend is self.store.backend:
                backend.report_missing(scrub)
            return StoreDamaged(file.path, "is missing")
        except OSError as error:
            # Only opening the file once more has failed, for example without a free descriptor. Its data is intact.
            logger.warning("could not check that %s still exists: %s", file.path, error)
        file.passed_scrub()
        return None

    async def _read(self, chunks: Iterator[int], bytes_per_second: float) -> None:
        rate = ByteRate(bytes_per_second, asyncio.get_running_loop().time)
        while size_bytes := await self.jobs.in_thread(self.thread, partial(next, chunks, 0)):
            self.scrubbed_bytes += size_bytes
            await asyncio.sleep(rate.pause_after(size_bytes))
