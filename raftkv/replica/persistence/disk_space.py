"""The account of a member's disk: what is free, what is reserved, what is lent, and what open readers hold.

Writes, rewrites, snapshots, repairs and rejoins all ask here first. docs/design.md#full-disks has the rules.

The space that work may take, where D is the size of a deletion of everything:

- A copy while puts are accepted: half of the space beyond the reserve, and 8 MiB more if large puts are refused.
- A copy while puts are refused: three quarters of the free space without D.
- A copy that frees nothing, as of a file that a reader holds: all but the reserve and 96 MiB.
- A snapshot that is smaller than the files it frees: all but 16 MiB.
- Any other snapshot: all but 72 MiB. Without the old store, its own reserve must be free, and its size again up to 32
  MiB. The memory of its index stands in for D.
- The store of a repair: all but 96 MiB. A damaged member keeps serving until 192 MiB would remain.
- A full segment of the log: all but the reserve and 64 MiB. Otherwise the log grows by short ones.
- The log that is kept for a snapshot transfer: half of the space beyond the reserve. Otherwise the log keeps a quarter
  of that space for followers, and grows by another quarter until it is compacted. Both are at least 4 MiB.
- Entries that wait to be applied: half of the space beyond the reserve, and at least 8 MiB. Raft repeats the others.

Puts count all of a replaced store as free, and up to 16 MiB of copies. A put is not even logged during an alarm, and
waits up to 2 s for the deletion of quarantined files. A defragmentation does what fits, and then fails with the amount
that is missing. A learner with a nearly full disk gets no entries, and is not promoted. The quota does not count the
keys that the compacted revision has deleted, because only a compaction after another write removes them.

Near the reserve, segments of which a tenth is dead are rewritten, and any dead record counts while puts are refused.
The leader also rewrites at a tenth while a member refuses its snapshot.

A reader's progress shows only when the member can send more. Sockets buffer up to 4 MiB and gRPC libraries 20 MiB, so a
client that takes over 30 s to read that counts as stalled. A base backup progresses while its archive responds.

The reserve is D + min(3 D, 96 MiB), and at least 64 MiB, plus the changes that are not flushed. Each tombstone holds
its key, and a file is removed only after a manifest without it is durable. This is enough to delete everything:

- The store grows by at most D. A tombstone takes its key and at most 50 B. A revoked lease takes a mark that is smaller
  than its record, and a merge copies the delta files once.
- The log grows by about 2 D if each key has a request of its own, and by at most 64 MiB, because it is compacted after
  every flush, even during a snapshot transfer. It takes only short segments then.
- A rewrite that is already running has left D, and a quarter of the rest for the log. With a large request for each
  key, the log can need more than that before the rewrite ends.
- The compaction needs no copy, because segments without a live record are simply removed. They are larger than the
  tombstones that stay, because a put stores its key twice.

An inode counts as 2 MiB, which is the size of the files that a large deletion writes.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial

from raftkv.protocol.status import Code, StatusError
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.replica.runtime.protocols import Volume
from raftkv.store.engine.files import Files
from raftkv.store.engine.segment import Segment
from raftkv.store.mvcc import Store
from raftkv.system.files import INODE_BYTES
from raftkv.system.resources import UNLIMITED

logger = logging.getLogger(__name__)

type End = Callable[[Exception], None]

RESERVE_BYTES = 64 << 20
"""Least free disk space that writes may not use. It is needed for a flush, for the log of requests that free space, and
for other programs. The next two constants are free space beyond the reserve, as multiples of this size."""
HEADROOM = 0.5
"""Space that must remain after a store has arrived. It keeps the next few writes from raising NOSPACE."""
CLEAR_MARGIN = 1.5
"""Most space that a member needs to clear its alarm. It exceeds a segment of the log (64 MiB), because free space
changes by that much whenever a segment is created or deleted."""
STALL_SECONDS = 30.0
"""Time without progress after which a reader is ended, if the disk needs the space that it holds."""
RELIEF_SECONDS = 1.0
"""Interval at which a member that is low on space looks for quarantined files."""
ALARM_DELAY_SECONDS = 2.0
"""Longest time for which NOSPACE waits for a deletion of quarantined files, from when the space became low."""

SNAPSHOT, REPAIR, ENTRIES, FLUSH = "snapshot", "repair", "entries", "flush"
"""The purposes for which space can be missing, as metrics name them."""
_WORDS = {SNAPSHOT: "a snapshot", REPAIR: "a repair", ENTRIES: "more entries", FLUSH: "a flush"}


def reserve_for(deletion_bytes: int, least_bytes: int) -> int:
    """Return the reserve of a store whose complete deletion writes this much. The top of this file derives it."""
    return max(least_bytes, deletion_bytes + min(3 * deletion_bytes, 3 * least_bytes // 2))


def _file_bytes(segments: Iterable[Segment]) -> dict[str, int]:
    return {one.file.path: one.file.values_bytes + one.file.index_bytes for one in segments if one.file}


class Reader:
    """A long read of the store. Its files keep their space, even after they are removed."""

    def __init__(self, files: dict[str, int], end: End | None, sends: Callable[[], bool]) -> None:
        self.files, self.end, self.sends = files, end, sends
        self._clock = asyncio.get_running_loop().time
        self.progressed_at = self._clock()

    def progressed(self) -> None:
        """Record that the other side has taken data."""
        self.progressed_at = self._clock()

    async def during[T](self, work: Awaitable[T]) -> T:
        """Wait for work of this member, which never counts as a stall."""
        self.progressed_at = math.inf
        try:
            return await work
        finally:
            self.progressed()


@dataclass(eq=False, repr=False)
class DiskSpace:
    """Measures, grants and frees the space of a `Volume`. It needs no replica, so a repair uses it too."""

    volume: Volume | None
    """The file system that holds the data; None: everything fits."""
    store: Store
    """The open store, whose unflushed records will need space. A repair has none, and passes an empty one."""
    confirm: Callable[[], Awaitable[bool]]
    """Returns whether a healthy majority holds every committed entry, so that quarantined files may be deleted."""
    thread: Blocking
    """Runs the methods of `volume` for `make_room` and `tick`."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._reserve_bytes = 0 if self.volume is None else self.volume.reserve_bytes
        self._margin_bytes = int(CLEAR_MARGIN * self._reserve_bytes)
        self._measured_bytes: int | None = None
        """Result of the last measurement, which any thread may replace."""
        self._usable_bytes = UNLIMITED
        """That result, with the loans that were outstanding then."""
        self._loans: dict[tuple[Files, str], int] = {}
        """Space that counts as free for puts until a file is closed, because closing it gives the space back."""
        self._readers: dict[Reader, str] = {}
        self._floor_bytes = 0
        """Space that the store being received must leave free; 0: none is being received."""
        self._admitted_bytes = self._refused_bytes = 0
        """Cost of the requests that were admitted since the last measurement, and of the last one if it was refused."""
        self._failed_flush: tuple[int, int] | None = None
        """The errno of a flush that has found no room, and the bytes that it has yet to write."""
        self.scarcest = "bytes"
        """The resource that limited the last measurement: "bytes", "inodes" or the file system's "quota"."""
        self.is_alarmed = False
        """Whether this member's NOSPACE alarm is active, as last reported."""
        self._stays_full = False
        self._relief: asyncio.Task[int] | None = None
        self._relieved_at = -math.inf
        self._delay_until = self._loop.time() + ALARM_DELAY_SECONDS
        self.missing_bytes = dict.fromkeys(_WORDS, 0)
        """Space that was lacking at the last check, by purpose. Set it to 0 when the space is no longer needed."""

    def problem(self, purpose: str) -> str:
        """Return what was lacking at the last check for a purpose, and the remedy; empty if nothing was."""
        if not (mib := math.ceil(self.missing_bytes[purpose] / (1 << 20))):
            return ""
        remedy = f"free {mib} MiB on the file system of the data directory, or enlarge it"
        return f"the disk has no room for {_WORDS[purpose]}: {remedy}"

    # Space for writes, by the last measurement

    def measure(self) -> None:
        """Measure the free space. Blocks."""
        if self.volume is None:
            return
        self._admitted_bytes = 0
        lent = self._lent_bytes()
        free, inodes, scarcest = self.volume.free_bytes(), self.volume.free_inodes(), "bytes"
        failed = self._failed_flush
        if inodes * INODE_BYTES < free:
            free, scarcest = inodes * INODE_BYTES, "inodes"
        if failed and failed[0] == errno.EDQUOT:
            free, scarcest = 0, "quota"
        elif failed and free >= failed[1]:
            # The flush failed although this space is reported as free.
            free = 0
        self._measured_bytes, self.scarcest = free, scarcest
        # A loan may have begun or ended during the measurement.
        self._usable_bytes = free + (0 if failed else max(lent, self._lent_bytes()))
        # The next flush is the one that removes dead files, and the log may take a short segment before that.
        self.missing_bytes[FLUSH] = self._unwritten_bytes() + self._reserve_bytes // 8 - free if failed else 0

    def flush_ended(self, error: int, unwritten_bytes: int) -> None:
        """Measure the space after a flush. `error` is its errno if it has found no room, and otherwise 0. Blocks."""
        self._failed_flush = (error, unwritten_bytes) if error else None
        self.measure()

    def _unwritten_bytes(self) -> int:
        """Return the size of the changes that the flush in progress and the next one have yet to write."""
        backend, failed = self.store.backend, self._failed_flush
        return backend.pending_bytes + (failed[1] if failed else backend.flushing_bytes)

    def needed_bytes(self, cost_bytes: int = 0) -> int:
        """Return the least free space at which this much `fits`."""
        reserve = reserve_for(self.store.deletion_bytes, self._reserve_bytes)
        return self._unwritten_bytes() + cost_bytes + reserve + 1

    def spare_bytes(self, cost_bytes: int = 0) -> int:
        """Return what is really free beyond the reserve and this much more. It is negative if space is missing."""
        return UNLIMITED if self._measured_bytes is None else self._measured_bytes - self.needed_bytes(cost_bytes)

    def fits(self, cost_bytes: int) -> bool:
        """Return whether the disk can take this much more, and has its reserve once the loans are repaid."""
        return self._usable_bytes >= self.needed_bytes(cost_bytes)

    def admits(self, cost_bytes: int) -> bool:
        """Return whether a request of this cost fits, and count it if so."""
        # Fast clients can write more than the reserve between two measurements, so measure again if the admitted
        # requests may have filled the disk. Each counts twice: once for the log and once for the store.
        if not self.fits(cost_bytes + 2 * self._admitted_bytes):
            self.measure()
            if not self.fits(cost_bytes):
                self._refused_bytes = cost_bytes
                return False
        self._refused_bytes = 0
        self._admitted_bytes += cost_bytes
        return True

    @property
    def is_known(self) -> bool:
        """Whether the free space has been measured, or there is no volume."""
        return self.volume is None or self._measured_bytes is not None

    @property
    def is_full(self) -> bool:
        """Whether at most the reserve is free."""
        return not self.fits(0)

    @property
    def is_low(self) -> bool:
        """Whether at most `CLEAR_MARGIN` is free beyond the reserve."""
        return self.spare_bytes(self._margin_bytes) < 0

    @property
    def shortfall_bytes(self) -> int:
        """Space that must become free before NOSPACE is cleared.

        The margin is at most the size of the data that can still be deleted, so deleting all of it is always enough.
        """
        return max(0, -self.spare_bytes(min(self._margin_bytes, self.store.used_bytes)))

    @property
    def refuses_puts(self) -> bool:
        """Whether puts, or a learner's entries, are refused until this disk has more free space."""
        return self.is_full or self.missing_bytes[ENTRIES] > 0 or (self.is_alarmed and self.shortfall_bytes > 0)

    @property
    def refuses_some_puts(self) -> bool:
        """Whether it `refuses_puts`, or still has no room for the last one. That raises no alarm in a small store."""
        return self.refuses_puts or not self.fits(self._refused_bytes)

    @property
    def room_bytes(self) -> int:
        """Space that can be used before it `is_low`."""
        return max(0, self.spare_bytes(self._margin_bytes))

    def check_entries(self, *, is_voter: bool) -> bool:
        """Return whether there is room for entries. A disk that was full has none until `HEADROOM` is free.

        Only a learner reports the space as missing. A voter raises NOSPACE instead.
        """
        missing = 0
        if self._stays_full or self.is_full:
            missing = max(0, -self.spare_bytes(int(HEADROOM * self._reserve_bytes)))
        self.missing_bytes[ENTRIES] = 0 if is_voter else missing
        if self.missing_bytes[ENTRIES] and not self._stays_full:
            logger.error("%s. Until then, this learner receives no data, and is not promoted", self.problem(ENTRIES))
        self._stays_full = missing > 0
        return not missing

    # Readers

    def reading(
        self, name: str, segments: Iterable[Segment], end: End | None = None, sends: Callable[[], bool] = bool
    ) -> AbstractContextManager[Reader]:
        """Count the files of a reader as held, within a `with` block.

        Args:
            name: the kind of reader, for metrics and messages.
            segments: the segments that it holds.
            end: ends it with an error if it stalls; None: it waits for nobody.
            sends: returns whether it makes progress that it cannot report.
        """
        return self._counted(name, Reader(_file_bytes(segments), end, sends))

    @contextmanager
    def _counted(self, name: str, reader: Reader) -> Iterator[Reader]:
        self._readers[reader] = name
        try:
            yield reader
        finally:
            del self._readers[reader]

    def _held_bytes(self, paths: dict[str, int]) -> int:
        """Return the dead bytes of some files. A file that the store no longer has is dead as a whole."""
        dead = {one.file.path: one.dead_bytes for one in self.store.backend.history.segments if one.file}
        return sum([dead.get(path, size) for path, size in paths.items()])

    def held_bytes(self) -> dict[str, int]:
        """Return the space that cannot be freed until readers end, by their name."""
        files: dict[str, dict[str, int]] = {}
        for reader, name in self._readers.items():
            files.setdefault(name, {}).update(reader.files)
        return {name: self._held_bytes(paths) for name, paths in files.items()}

    def _is_read(self, path: str) -> bool:
        return any(path in reader.files for reader in self._readers.copy())

    def _end_stalled_readers(self, now: float) -> None:
        for reader, name in self._readers.items():
            if reader.end is None or now - reader.progressed_at < STALL_SECONDS or reader.sends():
                continue
            # A snapshot makes all files of the old store dead.
            lacks = self.refuses_some_puts or self.missing_bytes[REPAIR]
            if self.missing_bytes[SNAPSHOT] or (lacks and self._held_bytes(reader.files)):
                text = f"the {name} has read nothing for {STALL_SECONDS:g} s, and holds the space of a full disk"
                logger.warning("%s, so it is ended", text)
                reader.end(StatusError(Code.ABORTED, f"raftkv: {text}: start it again, and read without pauses"))
                reader.end = None

    # Space for copies

    def _open_loans(self) -> dict[tuple[Files, str], int]:
        loans = self._loans.copy()
        paths = {path for files in {files for files, _ in loans} for path in files.open_paths()}
        return {key: size for key, size in loans.items() if key[1] in paths}

    def _lent_bytes(self) -> int:
        # A file that a reader has opened meanwhile may stay open for any time.
        read = {path for reader in self._readers.copy() for path in reader.files}
        return sum([size for (_, path), size in self._open_loans().items() if path not in read])

    def missing_for_copy(self, segments: Sequence[Segment]) -> int:
        """Return the space that is missing for a rewrite of some segments; 0 if it may run."""
        size, paths = sum([one.live_bytes for one in segments]), _file_bytes(segments)
        gains = len(segments) > 1 or segments[0].dead_bytes > 0
        if not gains or self._floor_bytes or any(map(self._is_read, paths)):
            # It would not end with more free space, or would take that of the store being received.
            return max(0, size - self.room_bytes)
        if self._measured_bytes is None or not self.refuses_puts:
            # The other half is for the puts that arrive meanwhile. If some are refused, a small copy must still run.
            return max(0, 2 * size - self.spare_bytes() - self.refuses_some_puts * self._reserve_bytes // 4)
        # Leave room for a deletion and for the log. If the reserve is already gone, small copies must still run.
        free = max(0, self._measured_bytes - self._unwritten_bytes())
        return max(0, size * 4 // 3 - max(free - self.store.deletion_bytes, min(free, self._reserve_bytes // 2)))

    def lend(self, files: Files, path: str, size_bytes: int) -> None:
        """Lend a copy of a file up to a quarter of the reserve, so that it raises no alarm. 0 cancels the loan."""
        self._loans = self._open_loans()
        most = 0 if self.refuses_puts else max(0, self._reserve_bytes // 4 - self._lent_bytes())
        self._loans[files, path] = min(size_bytes, most)

    # Space for the store of another member

    async def make_room(self, purpose: str, size_bytes: int, index_bytes: int = 0, *, leaving: bool = False) -> bool:
        """Return whether a store fits, after deleting expendable files if that is enough. Call `transfer_ended` later.

        Args:
            purpose: what the space is reported as missing for.
            size_bytes: the size of the store's files.
            index_bytes: the memory of the store's index, which bounds what its deletion would write.
            leaving: whether the store arrives only after this member has left, when the log may have another segment.
        """
        if self.volume is None:
            return True
        floor = least = self._reserve_bytes
        spare = least + int(HEADROOM * least) + leaving * self._margin_bytes
        old: dict[tuple[Files, str], int] = {}
        if purpose == SNAPSHOT:
            backend = self.store.backend
            files = _file_bytes(backend.history.segments)
            old = {(backend.files, path): size for path, size in files.items() if not self._is_read(path)}
            freed = sum(old.values()) + backend.deltas.size_bytes + len(backend.durable.manifest)
            # The new store needs its own reserve and the headroom only once the old one is gone.
            spare = reserve_for(min(index_bytes, size_bytes), least) + min(int(HEADROOM * least), size_bytes) - freed
            # A smaller store may use the reserve, except for two short segments of the log.
            spare, floor = (least // 4, least // 8) if size_bytes < freed else (max(spare, least + least // 8), least)
        missing = self.missing_bytes[purpose] = await self._free(self.volume, size_bytes + spare, in_part=False)
        if missing:
            logger.error("%s. The store has %d bytes", self.problem(purpose), size_bytes)
        elif not leaving:
            self._floor_bytes, self._loans = floor, self._loans | old
        return not missing

    def check_reserve(self) -> None:
        """Measure, and raise OSError if an arriving store must stop, because others fill the disk. Blocks."""
        # A member that has just got room for a snapshot must not raise NOSPACE because of an older measurement.
        self.measure()
        if self.volume is not None and self.volume.free_bytes() <= self._floor_bytes:
            raise OSError(errno.ENOSPC, "the disk is nearly full")

    def transfer_ended(self) -> None:
        """Keep only the loans for a store that has been replaced, whose files are about to be closed."""
        self._loans = {key: size for key, size in self._loans.items() if key[0] is not self.store.backend.files}
        self._floor_bytes = 0

    # Expendable files

    @property
    def delays_alarm(self) -> bool:
        """Whether space has become low so recently that NOSPACE must wait for the deletion of expendable files."""
        return self.is_low and self._loop.time() < self._delay_until

    def end_delay(self) -> None:
        """Stop delaying NOSPACE until free space recovers."""
        self._delay_until = -math.inf

    async def wait_for_relief(self) -> None:
        """Wait until this member no longer `delays_alarm`."""
        self.tick()
        if self._relief is not None and self.delays_alarm:
            await asyncio.wait([self._relief], timeout=self._delay_until - self._loop.time())
            self.end_delay()

    def tick(self) -> None:
        """End stalled readers, and delete expendable files once the space `is_low`, which is well before NOSPACE."""
        now, idle = self._loop.time(), self._relief is None or self._relief.done()
        self._end_stalled_readers(now)
        if self.volume is None or not self.is_low:
            self._delay_until, self._relieved_at = now + ALARM_DELAY_SECONDS, -math.inf
        elif idle and now - self._relieved_at >= RELIEF_SECONDS:
            wanted_bytes, self._relieved_at = self.needed_bytes(self._margin_bytes), now
            self._relief = self._loop.create_task(self._free(self.volume, wanted_bytes, in_part=True))
            self._relief.add_done_callback(lambda _: self.end_delay())

    def close(self) -> None:
        """Cancel the deletion that `tick` has begun."""
        if self._relief is not None:
            self._relief.cancel()

    async def _free(self, volume: Volume, wanted_bytes: int, *, in_part: bool) -> int:
        """Try to get `wanted_bytes` of free space, and return the bytes that are still missing.

        Retired segments go first. Quarantined files are deleted only if that frees enough, or if `in_part` is set.
        """
        thread = self.thread
        free = await in_thread(thread, volume.free_bytes)
        try:
            if free < wanted_bytes:
                await in_thread(thread, volume.delete_retired)
                free = await in_thread(thread, volume.free_bytes)
            quarantined = await in_thread(thread, volume.quarantined_bytes) if free < wanted_bytes else 0
            if quarantined and (in_part or free + quarantined >= wanted_bytes) and await self.confirm():
                await in_thread(thread, partial(volume.delete_quarantined, wanted_bytes))
                free = await in_thread(thread, volume.free_bytes)
            await in_thread(thread, self.measure)
        except OSError as error:
            logger.warning("cannot delete files to free space: %s", error)
        return max(0, wanted_bytes - free)
