"""An embedded member's leases and automatic compaction continue from its last run (docs/design.md#leases)."""

import asyncio
import contextlib
import logging
import os
from functools import partial

from raftkv.replica.persistence.compaction import AutoCompactor
from raftkv.replica.replica import Replica
from raftkv.server.datadir.clock_stamp import Stamp, StampFile
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.member.host import Host
from raftkv.system import idle

logger = logging.getLogger(__name__)

SCHEDULE = "compaction"
"""Name of the file with the schedule of automatic compaction, in the directory of the log."""
EARLY_PAUSES_SECONDS = (1.0, 1.0, 2.0, 4.0, 8.0, 16.0)
"""Pauses between the saves after a start. They double, so that at least half of a run counts if it is killed."""
PAUSE_SECONDS = 60.0
"""Pause between later saves of the schedule. By then, the lessor takes checkpoints by itself."""
START_SECONDS = 30.0
"""Maximum time for which clients wait until overdue leases have ended."""


class ResumedTimers:
    """Carries the timers of one replica across starts. It implements `ClockKeeper` for the lessor."""

    def __init__(self, data_dir: str, host: Host, replica: Replica, compactor: AutoCompactor) -> None:
        """Read what the last run has left.

        Args:
            data_dir: the path of the data directory.
            host: provides the disk and the boot clock.
            replica: a replica that has started in this iteration of the event loop, so that it keeps no time yet.
            compactor: its compactor, which must not run before `catch_up` has ended.
        """
        self._host = host
        self._replica = replica
        self._compactor = compactor
        directory = DataDir(data_dir).wal
        self._schedule_path = os.path.join(directory, SCHEDULE)
        self._saving = asyncio.Lock()
        self._stamps = StampFile(host.store_disk, directory)
        self._last: Stamp | None = self._stamps.read() if self._is_alone() else None
        self._idle_record = self._read(os.path.join(data_dir, idle.FILE))
        self._idle_seconds = 0.0
        replica.api.leases.keep_clock_with(self)

    def _read(self, path: str) -> bytes:
        try:
            return self._host.store_disk.read(path)
        except OSError:
            return b""

    def _is_alone(self) -> bool:
        # A learner has holders of its own, and may forward a grant that is younger than the idle time.
        members = self._replica.node.conf_state
        return members.voters == (self._replica.node.id,) and not members.learners

    def resume(self, term: int) -> tuple[float, float]:
        """Return the stamp's reading and the idle time after it, unless another leader may have kept time since."""
        last, self._last = self._last, None
        if last is None or last.term + 1 != term or not self._is_alone():
            return 0.0, 0.0
        self._idle_seconds = idle.seconds_between(self._idle_record, last.until, self._host.boot_time())
        logger.info("timers resume after %.1f s without an attached process", self._idle_seconds)
        return last.reading, self._idle_seconds

    def record(self, term: int, reading: float) -> None:
        """Update the stamp. A thread would be too late: the member may confirm a renewal and be killed at once."""
        if self._is_alone():
            self._stamps.cover(term, reading, self._host.boot_time())
        else:
            self._stamps.remove()

    async def catch_up(self) -> None:
        """Count the idle time, and end the leases that are overdue. Call it before clients are served."""
        replica, leases = self._replica, self._replica.api.leases
        if self._last is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(START_SECONDS):
                    await replica.until(lambda: self._last is None or replica.fail_stop.stopped)
                    await leases.checkpoint_all()
                    await replica.until(lambda: not leases.has_work() or replica.fail_stop.stopped)
        # From now on there may be leases that are younger than the idle time.
        self._last = None
        self._compactor.resume(self._read(self._schedule_path), self._idle_seconds)
        if self._idle_seconds:
            await self._save_schedule()

    async def run(self) -> None:
        """Save the timers until cancelled, in case the member is killed."""
        await self._replica.until(lambda: self._replica.node.leader, lazy=True)
        for seconds in EARLY_PAUSES_SECONDS:
            await asyncio.sleep(seconds)
            # A checkpoint would make the next renewal wait for a slow log.
            await (self._save_schedule() if self._replica.api.leases.checkpoints_paused else self.save())
        while True:
            await asyncio.sleep(PAUSE_SECONDS)
            await self._save_schedule()

    async def save(self) -> None:
        """Save the remaining time of all leases if this member leads, and the schedule of compaction."""
        self._stamps.outdate()
        await self._replica.api.leases.checkpoint_all()
        await self._save_schedule()

    async def _save_schedule(self) -> None:
        async with self._saving:
            await self._host.blocking(partial(self._write_schedule, self._compactor.schedule()))

    def _write_schedule(self, schedule: bytes) -> None:
        disk, unfinished = self._host.store_disk, f"{self._schedule_path}.part"
        try:
            with contextlib.closing(disk.create(unfinished, 0)) as file:
                file.write(0, schedule)
            disk.rename(unfinished, self._schedule_path)
        except OSError as error:
            logger.warning("cannot save the schedule of compaction, so a restart would delay it: %s", error)
