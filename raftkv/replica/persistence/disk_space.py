"""The free space of a member's disk: what fits, what is missing, and when to delete quarantined files.

Writes, snapshots, repairs and rejoins all ask here first, so nothing that does not fit fills the disk.
docs/decisions/0006 has the rules.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial

from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.replica.runtime.protocols import Volume
from raftkv.store.mvcc import Store
from raftkv.system.files import INODE_BYTES
from raftkv.system.resources import UNLIMITED

logger = logging.getLogger(__name__)

RESERVE_BYTES = 64 << 20
"""Least free disk space that writes may not use. It is needed for a flush, for the log of requests that free space, and
for other programs. The next three constants are free space beyond the reserve, as multiples of this size."""
HEADROOM = 0.5
"""Space that must remain after a store has arrived. It keeps the next few writes from raising NOSPACE."""
CLEAR_MARGIN = 1.5
"""Most space that a member needs to clear its alarm. It exceeds a segment of the log (64 MiB), because free space
changes by that much whenever a segment is created or deleted."""
LEAVING_HEADROOM = HEADROOM + CLEAR_MARGIN
"""`HEADROOM` before a member leaves for a repair. The store must still fit if the log takes another segment first."""
RELIEF_SECONDS = 1.0
"""Interval at which a member that is low on space looks for quarantined files."""
ALARM_DELAY_SECONDS = 2.0
"""Longest time for which NOSPACE waits for a deletion of quarantined files, from when the space became low."""

SNAPSHOT, REPAIR, ENTRIES, FLUSH = "snapshot", "repair", "entries", "flush"
"""The purposes for which space can be missing, as metrics name them."""
_WORDS = {SNAPSHOT: "a snapshot", REPAIR: "a repair", ENTRIES: "more entries", FLUSH: "a flush"}


def reserve_for(deletion_bytes: int, least_bytes: int) -> int:
    """Return the reserve of a store whose complete deletion writes this much. docs/decisions/0006 derives it."""
    return max(least_bytes, deletion_bytes + min(3 * deletion_bytes, 3 * least_bytes // 2))


class DiskSpace:
    """Measures, grants and frees the space of a `Volume`. It needs no replica, so a repair uses it too."""

    def __init__(
        self, volume: Volume | None, store: Store | None, *, confirm: Callable[[], Awaitable[bool]], thread: Blocking
    ) -> None:
        """Count the disk as free until `measure` has run.

        Args:
            volume: the file system that holds the data; None: everything fits.
            store: the open store, whose unflushed records will need space; None during a repair.
            confirm: returns whether a healthy majority holds every committed entry, so that quarantined files may be
                deleted.
            thread: runs the methods of `volume` for `make_room` and `tick`.
        """
        self._volume = volume
        self._store = store
        self._confirm = confirm
        self._run_blocking = thread
        self._loop = asyncio.get_running_loop()
        self._reserve_bytes = 0 if volume is None else volume.reserve_bytes
        self._margin_bytes = int(CLEAR_MARGIN * self._reserve_bytes)
        self._measured_bytes: int | None = None
        """Result of the last measurement, which any thread may replace."""
        self._admitted_bytes = 0
        """Cost of the requests that were admitted since the last measurement."""
        self._failed_flush: tuple[int, int] | None = None
        """The errno of a flush that has found no room, and the bytes that it has yet to write."""
        self.scarcest = "bytes"
        """The resource that limited the last measurement: "bytes", "inodes" or the file system's "quota"."""
        self.is_alarmed = False
        """Whether this member's NOSPACE alarm is active, as last reported."""
        self._stays_full = False
        self._relief: asyncio.Task[None] | None = None
        self._relieved_at = -math.inf
        self._fitted_at = self._loop.time()
        """When the space was last taken to be enough. An attempt to delete files sets -inf, which ends the delay."""
        self._quarantined = True
        """Whether there may be quarantined files to delete. They are only created while no replica runs."""
        self.retired_bytes = 0
        """Size of the log's retired segments, as last reported. They are deleted before anything lacks space."""
        self.is_watched = volume is not None
        self.missing_bytes = dict.fromkeys(_WORDS, 0)
        """Space that was lacking at the last check, by purpose."""

    def problem(self, purpose: str) -> str:
        """Return what was lacking at the last check for a purpose, and the remedy; empty if nothing was."""
        if not (mib := math.ceil(self.missing_bytes[purpose] / (1 << 20))):
            return ""
        remedy = f"free {mib} MiB on the file system of the data directory, or enlarge it"
        return f"the disk has no room for {_WORDS[purpose]}: {remedy}"

    def forget(self, purpose: str) -> None:
        """Stop reporting a lack of space, because this member no longer needs it."""
        self.missing_bytes[purpose] = 0

    def assume_as(self, earlier: "DiskSpace") -> None:
        """Report the results of earlier checks until the next ones."""
        self.missing_bytes.update(earlier.missing_bytes)

    # Space for writes, by the last measurement

    def measure(self) -> None:
        """Measure the free space. Blocks."""
        if self._volume is None:
            return
        self._admitted_bytes = 0
        free, inodes, scarcest = self._volume.free_bytes(), self._volume.free_inodes(), "bytes"
        failed = self._failed_flush
        if inodes * INODE_BYTES < free:
            free, scarcest = inodes * INODE_BYTES, "inodes"
        if failed and failed[0] == errno.EDQUOT:
            free, scarcest = 0, "quota"
        elif failed and free >= failed[1]:
            # The flush failed although this space is reported as free.
            free = 0
        self._measured_bytes, self.scarcest = free, scarcest
        # The next flush is the one that removes dead files, and the log may take a short segment before that.
        self.missing_bytes[FLUSH] = self._unwritten_bytes() + self._reserve_bytes // 8 - free if failed else 0

    def flush_ended(self, error: int, unwritten_bytes: int) -> None:
        """Measure the space after a flush. `error` is its errno if it has found no room, and otherwise 0. Blocks."""
        self._failed_flush = (error, unwritten_bytes) if error else None
        self.measure()

    def _unwritten_bytes(self) -> int:
        """Return the size of the changes that the flush in progress and the next one have yet to write."""
        if self._store is None:
            return 0
        backend, failed = self._store.backend, self._failed_flush
        return backend.pending_bytes + (failed[1] if failed else backend.flushing_bytes)

    def _needed_bytes(self, cost_bytes: int) -> int:
        """Return the least free space at which this much `fits`."""
        reserve = reserve_for(0 if self._store is None else self._store.deletion_bytes, self._reserve_bytes)
        return self._unwritten_bytes() + cost_bytes + reserve + 1

    def fits(self, cost_bytes: int) -> bool:
        """Return whether the disk can take this much more, and still keep its reserve."""
        free = self._measured_bytes
        return free is None or free >= self._needed_bytes(cost_bytes)

    def admits(self, cost_bytes: int) -> bool:
        """Return whether a request of this cost fits, and count it if so."""
        # Fast clients can write more than the reserve between two measurements, so measure again if the admitted
        # requests may have filled the disk. Each counts twice: once for the log and once for the store.
        if not self.fits(cost_bytes + 2 * self._admitted_bytes):
            self.measure()
            if not self.fits(cost_bytes):
                return False
        self._admitted_bytes += cost_bytes
        return True

    @property
    def is_known(self) -> bool:
        """Whether the free space has been measured, or is not watched."""
        return self._volume is None or self._measured_bytes is not None

    @property
    def is_full(self) -> bool:
        """Whether at most the reserve is free."""
        return not self.fits(0)

    @property
    def is_low(self) -> bool:
        """Whether at most `CLEAR_MARGIN` is free beyond the reserve."""
        return not self.fits(self._margin_bytes)

    @property
    def shortfall_bytes(self) -> int:
        """Space that must become free before NOSPACE is cleared.

        The margin is at most the size of the data that can still be deleted, so deleting all of it is always enough.
        """
        if self._measured_bytes is None or self._store is None or not self.is_low:
            return 0
        return max(0, self._needed_bytes(min(self._margin_bytes, self._store.used_bytes)) - self._measured_bytes)

    @property
    def refuses_puts(self) -> bool:
        """Whether puts, or a learner's entries, are refused until this disk has more free space."""
        return self.is_full or self.missing_bytes[ENTRIES] > 0 or (self.is_alarmed and self.shortfall_bytes > 0)

    @property
    def copy_bytes(self) -> int:
        """Space that a rewrite may take until its old files are removed."""
        if self._measured_bytes is None or self._store is None:
            return UNLIMITED
        if not self.refuses_puts:
            # A copy that reached the reserve would raise NOSPACE. The other half is for the puts that arrive meanwhile.
            return (self._measured_bytes - self._needed_bytes(0)) // 2
        # Leave room for a deletion and for the log. If the reserve is already gone, small copies must still run.
        free = max(0, self._measured_bytes - self._unwritten_bytes())
        return max(free - self._store.deletion_bytes, min(free, self._reserve_bytes // 2)) * 3 // 4

    @property
    def room_bytes(self) -> int:
        """Space that can be used before it `is_low`."""
        free = self._measured_bytes
        return UNLIMITED if free is None else max(0, free - self._needed_bytes(self._margin_bytes))

    def check_entries(self, *, is_voter: bool) -> bool:
        """Return whether there is room for entries. A disk that was full has none until `HEADROOM` is free.

        Only a learner reports the space as missing. A voter raises NOSPACE instead.
        """
        free, missing = self._measured_bytes, 0
        if free is not None and (self._stays_full or self.is_full):
            missing = max(0, self._needed_bytes(int(HEADROOM * self._reserve_bytes)) - free)
        self.missing_bytes[ENTRIES] = 0 if is_voter else missing
        if self.missing_bytes[ENTRIES] and not self._stays_full:
            logger.error("%s. Until then, this learner receives no data, and is not promoted", self.problem(ENTRIES))
        self._stays_full = missing > 0
        return not missing

    # Space for the store of another member

    async def make_room(self, purpose: str, size_bytes: int, headroom: float = HEADROOM, index_bytes: int = 0) -> bool:
        """Return whether a store of this size fits, after deleting quarantined files if that is enough.

        Args:
            purpose: what the space is reported as missing for.
            size_bytes: the size of the store's files.
            headroom: the space that must remain beyond the reserve, as `HEADROOM`.
            index_bytes: the memory of the store's index, which bounds what its deletion would write.
        """
        if self._volume is None:
            return True
        reserve = self._reserve_bytes
        if purpose == SNAPSHOT and self._store is not None:
            # The new store needs its own reserve only once the old one is gone.
            reserve = max(reserve, reserve_for(min(index_bytes, size_bytes), reserve) - self._store.backend.size_bytes)
        wanted = size_bytes + reserve + int(headroom * self._reserve_bytes)
        missing = await self._free(self._volume, wanted, in_part=False)
        self.missing_bytes[purpose] = missing
        if missing:
            logger.error("%s. The store has %d bytes", self.problem(purpose), size_bytes)
        return not missing

    def check_reserve(self) -> None:
        """Measure, and raise OSError if the reserve is in use, as when another program fills the disk. Blocks."""
        # A member that has just got room for a snapshot must not raise NOSPACE because of an older measurement.
        self.measure()
        if self._volume is not None and self._volume.free_bytes() <= self._reserve_bytes:
            raise OSError(errno.ENOSPC, "the disk is nearly full")

    # Quarantined files

    @property
    def delays_alarm(self) -> bool:
        """Whether space has become low so recently that NOSPACE must wait for the deletion of expendable files."""
        expendable = self._quarantined or self.retired_bytes > 0
        return expendable and self.is_low and self._loop.time() - self._fitted_at < ALARM_DELAY_SECONDS

    def end_delay(self) -> None:
        """Stop delaying NOSPACE until free space recovers."""
        self._fitted_at = -math.inf

    def tick(self) -> None:
        """Delete quarantined files once the space `is_low`.

        NOSPACE is only raised at a lower threshold, so the files are usually deleted before they can cause it. The
        first call also finds out whether there are any.
        """
        if (volume := self._volume) is None:
            return
        now = self._loop.time()
        if not self.is_low:
            self._fitted_at = now
            if self._relief is None:
                self._relief = self._loop.create_task(self._relieve(volume, 0))
        elif (self._relief is None or self._relief.done()) and now - self._relieved_at >= RELIEF_SECONDS:
            self._relieved_at = now
            self._relief = self._loop.create_task(self._relieve(volume, self._needed_bytes(self._margin_bytes)))

    def close(self) -> None:
        """Cancel the deletion that `tick` has begun."""
        if self._relief is not None:
            self._relief.cancel()

    async def _relieve(self, volume: Volume, wanted_bytes: int) -> None:
        await self._free(volume, wanted_bytes, in_part=True)
        try:
            self._quarantined = await in_thread(self._run_blocking, volume.quarantined_bytes) > 0
        except OSError:
            self._quarantined = True
        if wanted_bytes:
            self.end_delay()

    async def _free(self, volume: Volume, wanted_bytes: int, *, in_part: bool) -> int:
        """Try to get `wanted_bytes` of free space, and return the bytes that are still missing.

        Retired segments go first. Quarantined files are deleted only if that frees enough, or if `in_part` is set.
        """
        thread = self._run_blocking
        free = await in_thread(thread, volume.free_bytes)
        try:
            if free < wanted_bytes:
                await in_thread(thread, volume.delete_retired)
                free = await in_thread(thread, volume.free_bytes)
            quarantined = await in_thread(thread, volume.quarantined_bytes) if free < wanted_bytes else 0
            if quarantined and (in_part or free + quarantined >= wanted_bytes) and await self._confirm():
                await in_thread(thread, partial(volume.delete_quarantined, wanted_bytes))
                free = await in_thread(thread, volume.free_bytes)
        except OSError as error:
            logger.warning("cannot delete files to free space: %s", error)
        return max(0, wanted_bytes - free)
