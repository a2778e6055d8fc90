"""Reclaiming the space of compacted history: by itself in the background, or completely for a defragmentation.

`raftkv.store.engine.reclaim` chooses the segments. They are rewritten one at a time, in a thread of their own, so that
neither flushes nor backups wait for them. If memory is short, the index of the remaining history is compressed too.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass

from raftkv import errors
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.timings import Timings
from raftkv.store.engine import Backend, Rewrite, StoreDamaged
from raftkv.store.engine.reclaim import DEAD_SHARE, LOW_DISK_SHARE
from raftkv.store.engine.segment import Segment
from raftkv.store.mvcc import Store
from raftkv.system.disk import FULL_ERRNOS

logger = logging.getLogger(__name__)

CHECK_SECONDS = 0.5
"""Interval at which the segments are examined."""
COMPACTION_WAIT_SECONDS = 10.0
"""Longest wait for the end of a compaction, which may remove the records that a rewrite would copy. Also the pause
after a rewrite has found the disk full."""


@dataclass(eq=False, repr=False)
class Reclaimer:
    """Rewrites segments, and removes stores that a snapshot has replaced.

    Invariants:
    1. At most one rewrite is in progress.
    """

    store: Store
    flusher: Flusher
    space: DiskSpace
    snapshot_refused: Callable[[], bool]
    """Returns whether a peer has not taken this store, perhaps because it is too large."""
    jobs: BackgroundJobs
    thread: Blocking
    """Rewrites segments, and removes replaced stores."""
    flush_thread: Blocking
    """The thread of `flusher`, for which the removal of a store waits."""
    fail_stop: FailStop
    timings: Timings

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._checked_at = self._loop.time()
        self._urgent = False
        """Whether `free_memory` was called since there was last nothing to gain."""
        self._task: asyncio.Task[None] | None = None
        self._defragmentation: asyncio.Task[tuple[int, int]] | None = None

    def tick(self) -> None:
        """Start to rewrite segments, if there is something to gain."""
        pause = COMPACTION_WAIT_SECONDS if self.store.compacting and not self._urgent else CHECK_SECONDS
        if self._task is None and self._defragmentation is None and self._loop.time() - self._checked_at >= pause:
            self._checked_at = self._loop.time()
            if (rewrite := self._begin_rewrite()) is not None or self._urgent:
                self._task = self._loop.create_task(self._reclaim(self.store.backend, rewrite))

    def free_memory(self) -> bool:
        """Free compacted versions in the background, even if that copies many values, and compress the others.

        Return whether `Store.index_bytes` is about to fall. On a full or stalled disk it may not, so limit any wait for
        that. Each call visits all segments.
        """
        self._urgent = self.store.backend.can_free_memory
        self.tick()
        return self._urgent or self.store.compacting

    def _begin_rewrite(self) -> Rewrite | None:
        dead_share = DEAD_SHARE
        # During a compaction, the same segment would be copied again for each few records that die.
        if (self.space.is_low or self.snapshot_refused()) and not self.store.compacting:
            dead_share = 0.0 if self.space.refuses_some_puts else LOW_DISK_SHARE
        return self.store.backend.begin_rewrite(
            urgent=self._urgent, dead_share=dead_share, fits=lambda segments: not self.space.missing_for_copy(segments)
        )

    async def _compress(self, backend: Backend) -> bool:
        """Compress one segment if memory is short. Return whether there was one."""
        steps = backend.history.next_compression() if self._urgent else None
        if steps is None:
            self._urgent = False
            return False
        for _ in steps:
            await asyncio.sleep(0)
            if self.fail_stop.stopped or backend is not self.store.backend:
                raise errors.Stopped
        return True

    async def _reclaim(self, backend: Backend, rewrite: Rewrite | None) -> None:
        try:
            while rewrite is not None or await self._compress(backend):
                if rewrite is not None:
                    await self._rewrite(backend, rewrite)
                if self._defragmentation is not None:
                    break
                rewrite = self._begin_rewrite()
        except StoreDamaged, errors.Stopped, errors.NoSpace:
            # These errors have already been logged. A damaged segment is not chosen again.
            pass
        except Exception as error:
            if isinstance(error, OSError) and error.errno in FULL_ERRNOS:
                logger.warning("cannot reclaim the space of compacted history: %s", error)
                self._checked_at = self._loop.time() + COMPACTION_WAIT_SECONDS
            else:
                self.fail_stop.fail(error)
        finally:
            self._task = None

    async def _rewrite(self, backend: Backend, rewrite: Rewrite) -> None:
        """Carry out a rewrite.

        Raises:
            Stopped: this member has stopped, or a snapshot has replaced the store.
            NoSpace, OSError, StoreDamaged: the disk is full, fails or is damaged.
        """
        space = self.space
        try:
            if backend is self.store.backend:
                space.lend(backend.files, rewrite.path, rewrite.size_bytes)
                await self.jobs.in_thread(self.thread, rewrite.write)
                await self.jobs.in_thread(self.thread, space.measure)
        finally:
            if not rewrite.done:
                space.lend(backend.files, rewrite.path, 0)
            if backend is self.store.backend:
                backend.end_rewrite(rewrite)
        if space.is_low:
            await self._free_space()
        if backend is not self.store.backend:
            raise errors.Stopped

    async def _free_space(self) -> None:
        # The first flush removes the old files, and the second closes them.
        for _ in range(2):
            await self.flusher.flushed()

    def remove(self, backend: Backend) -> None:
        """Remove a store that a snapshot has replaced, after its last flush and its last rewrite."""

        def flushed() -> None:
            self.jobs.run(self.thread, backend.remove, lambda: None)

        self.jobs.run(self.flush_thread, lambda: None, flushed)

    @property
    def defragmenting(self) -> bool:
        """Whether a defragmentation is in progress."""
        return self._defragmentation is not None

    async def defragment(self) -> tuple[int, int]:
        """Rewrite every segment that holds a dead record, while this member keeps serving. Return the size of the store
        before and after (bytes).

        Raises:
            Stopped: this member has failed or is closed, or a snapshot has replaced the store.
            NoSpace: the disk is full.
            OSError: a segment cannot be written, or its copy does not fit. The others have been rewritten.
            StoreDamaged: a value cannot be read, or fails its checksum.
        """
        if self._defragmentation is None:
            self._defragmentation = self._loop.create_task(self._defragment())
            self._defragmentation.add_done_callback(self._defragmented)
        # The caller may be cancelled, but a rewrite must be completed.
        return await asyncio.shield(self._defragmentation)

    def _defragmented(self, task: asyncio.Task[tuple[int, int]]) -> None:
        self._defragmentation = None
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.warning("could not defragment the store: %s", error)

    async def _defragment(self) -> tuple[int, int]:
        before, started = self.store.backend.size_bytes, self._loop.time()
        if self._task is not None:
            await self._task
        await self.flusher.flushed()
        backend, space = self.store.backend, self.space
        # Ignore later files, or the compactions of a busy cluster could keep this from ending.
        newest = max([one.file.serial for one in backend.history.segments if one.file], default=0)

        def is_due(segment: Segment) -> bool:
            return segment.dead_bytes > 0 and segment.file is not None and segment.file.serial <= newest

        while rewrite := backend.begin_defragment(lambda one: is_due(one) and not space.missing_for_copy([one])):
            await self._rewrite(backend, rewrite)
        missing = max([space.missing_for_copy([one]) for one in backend.history.segments if is_due(one)], default=0)
        backend.defragment_manifest()
        await self._free_space()
        if missing:
            held = " and the ".join([name for name, size in space.held_bytes().items() if size])
            step = f"wait for the end of the {held}" if held else f"free {math.ceil(missing / (1 << 20))} MiB"
            raise OSError(errno.ENOSPC, f"the disk has no room for a copy of some files: {step}, and try again")
        self.timings.defragment.observe(self._loop.time() - started)
        after = self.store.backend.size_bytes
        logger.info("defragmented the store: %d bytes before, %d now", before, after)
        return before, after
