"""Snapshot transfers: sending the store to followers that need entries the log no longer has, and receiving it.

Raft asks for a snapshot with InstallSnapshot. The leader sends the last flush of its store, with its exact position in
the log. At most one transfer to each peer is in progress, and at most one snapshot is received at a time. Log
compaction is postponed during a transfer, and until the follower has fetched the entries after it. A receiver refuses a
store that does not fit (`disk_space`), and the sender tries again later. A broken connection does not end
a transfer (`raftkv.transport.peer.snapshot`).
"""

import asyncio
import logging
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial

from raftkv.load.memory import Holding, MemoryBudget
from raftkv.protocol.compression import decompress
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import InstallSnapshot, NodeId
from raftkv.replica.persistence import quota
from raftkv.replica.persistence.disk_space import DiskSpace, Reader
from raftkv.replica.persistence.snapshot_files import LoadedStore, SnapshotReceiver, StoreCopy
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.replica.runtime.timings import TransferTimings
from raftkv.store.engine import DamagedValue, StoreDamaged, UnsupportedFormat
from raftkv.store.mvcc import Store
from raftkv.system.backoff import Backoff
from raftkv.system.disk import FULL_ERRNOS
from raftkv.system.failpoints import failpoint
from raftkv.system.timeouts import SILENCE_SECONDS
from raftkv.transport.grpc.cancellation import TaskCancelScope
from raftkv.transport.peer.snapshot import Chunk, Read, SnapshotService, TransferInterrupted, chunks_of

logger = logging.getLogger(__name__)


RETRY_SECONDS = (1.0, 30.0)
HOLD_SECONDS = 30.0
"""Time for which the log is kept for a follower that has installed its snapshot, but is not catching up."""
REPAIR_TERM = 0
"""Term of the `InstallSnapshot` of a repair. Any member may send one, so it must not claim to lead a term."""
_OUTGROWN = (
    "member %x needs another snapshot, because the writes during the last one have outgrown the log. If that repeats, "
    "raise --snapshot-send-bytes-per-second, or give the leader more disk space or memory"
)

type SendSnapshot = Callable[[InstallSnapshot, StoreCopy, Read], Awaitable[None]]
"""Transfers one snapshot over the network."""


@dataclass(eq=False, repr=False)
class OutgoingSnapshots:
    """The snapshots that one member sends. Files are accessed by one thread, in order."""

    store: Store
    space: DiskSpace
    match_indexes: Callable[[], Mapping[NodeId, int]]
    send_snapshot: SendSnapshot
    report: Callable[[NodeId, bool], None]
    """Tells Raft whether a peer has installed its snapshot."""
    fetch_value: Callable[[DamagedValue], Awaitable[bytes]]
    """Fetches another member's copy of a value that is damaged here."""
    thread: Blocking
    """Reads and compresses the files."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._sending: dict[NodeId, asyncio.Task[None]] = {}
        self.pausing: set[NodeId] = set()
        """The peers in `_sending` whose transfer has failed, and pauses."""
        self._backoffs: dict[NodeId, Backoff] = {}
        """The retry delays of each peer whose last transfer failed."""
        self._sent: dict[NodeId, tuple[float, float]] = {}
        """For a peer that has installed its snapshot: the fewest entries that it has lacked since, and the time until
        which the log is kept for it."""
        self.sent: defaultdict[NodeId, TransferTimings] = defaultdict(TransferTimings)

    def holding(self, durable_index: int) -> bool:
        """Return whether the log up to an index must be kept for followers that need it after their snapshot.

        After a long transfer, the follower needs many appends to catch up. If those entries were compacted first, it
        would need another snapshot.
        """
        now, matched = self._loop.time(), self.match_indexes()
        for peer, (fewest, until) in list(self._sent.items()):
            lacking = durable_index - matched.get(peer, durable_index)
            if lacking <= 0 or now > until:
                del self._sent[peer]
            elif lacking < fewest:
                self._sent[peer] = lacking, now + HOLD_SECONDS
        # Ignore failed transfers: a follower that keeps refusing its snapshot must not make the log grow here.
        return bool(self._sending.keys() - self.pausing or self._sent)

    async def close(self) -> None:
        """Cancel all transfers and wait for the thread."""
        tasks = list(self._sending.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await in_thread(self.thread, lambda: None)

    def send(self, message: InstallSnapshot) -> None:
        """Send the store to a peer, unless a transfer is in progress. The outcome is reported to Raft."""
        if message.to not in self._sending:
            if message.term != REPAIR_TERM and self._sent.pop(message.to, None) is not None:
                logger.warning(_OUTGROWN, message.to)
            self._sending[message.to] = self._loop.create_task(self._transfer(message))

    def is_sending(self, peer: NodeId) -> bool:
        """Return whether a transfer to a peer is in progress, or pauses after a failure."""
        return peer in self._sending

    def just_installed(self, peer: NodeId) -> bool:
        """Return whether a peer has installed its snapshot, and `holding` still keeps the log for it."""
        return peer in self._sent

    def stop(self) -> None:
        """Cancel all transfers to peers, because this member no longer leads.

        A peer receives one snapshot at a time, so ours would block the new leader's, only to be refused in the end. If
        we gave up leadership because our disk is stalled, that would last as long as the stall.
        """
        for task in self._sending.values():
            # Defer the cancellation: a task that is cancelled before its first step would not clean up.
            self._loop.call_soon(task.cancel)

    async def _transfer(self, message: InstallSnapshot) -> None:
        peer, started, ok = message.to, self._loop.time(), False
        self.sent[peer].began()
        try:
            try:
                with (
                    TaskCancelScope() as end,
                    self.space.reading("member's snapshot", self.store.backend.durable.segments, end) as reader,
                ):
                    await self._send_store(message, reader)
                ok = True
            except (OSError, StatusError) as error:
                # Progress resets the pause, unless it ended in a refusal: each attempt would send the store in vain.
                if isinstance(error, TransferInterrupted):
                    self._backoffs.pop(peer, None)
                pause = self._backoffs.setdefault(peer, Backoff(*RETRY_SECONDS)).next_delay()
                logger.warning("could not send a snapshot to member %x, retrying in %g s: %s", peer, pause, error)
            finally:
                self.sent[peer].ended(self._loop.time() - started, ok=ok)
            if ok:
                self._backoffs.pop(peer, None)
                self._sent[peer] = math.inf, self._loop.time() + HOLD_SECONDS
            else:
                self.pausing.add(peer)
                await asyncio.sleep(pause)
        finally:
            self.pausing.discard(peer)
            del self._sending[peer]
        self.report(peer, ok)

    async def _send_store(self, message: InstallSnapshot, reader: Reader) -> None:
        peer = message.to
        copy = StoreCopy(self.store.backend, quota.index_bytes(self.store), reader.progressed)
        try:
            metadata = await reader.during(in_thread(self.thread, copy.metadata))
            if metadata.index < message.metadata.index:
                raise OSError(f"the store holds {metadata.index}, less than {message.metadata.index}")
            message = InstallSnapshot(message.sender, peer, message.term, metadata)
            logger.info("sending member %x a snapshot of %d bytes: %s", peer, copy.size_bytes, metadata)
            await self.send_snapshot(message, copy, lambda start, size: reader.during(self._read(copy, start, size)))
        finally:
            # Close the copy in the thread that reads it, because a read may be in progress.
            self.thread(copy.close, lambda error: None)

    async def _read(self, copy: StoreCopy, offset: int, length: int) -> list[Chunk]:
        def read() -> list[Chunk]:
            failpoint("snapshot-sent-in-part" if offset else "snapshot-sending")
            # One job does both, because each job waits for two event loop iterations.
            return chunks_of(offset, copy.read(length))

        while True:
            try:
                return await in_thread(self.thread, read)
            except StoreDamaged:
                if copy.missing is None:
                    raise
            # Shorten the read, so that the fetched value is sent at once. The receiver would give up on a sender that
            # is silent while it fetches many values.
            length = min(length, copy.supply(await self.fetch_value(copy.missing)))


def receiver_beside(store: Store, message: InstallSnapshot) -> SnapshotReceiver:
    """Return the receiver for a snapshot that is to replace an open store: the `accept` of a running member.

    Raises:
        StatusError: the snapshot is for a repair that has ended.
    """
    if message.term == REPAIR_TERM:
        raise StatusError(Code.FAILED_PRECONDITION, "raftkv: this member is no longer repairing its store")
    files = store.backend.files
    return SnapshotReceiver(files.disk, files.directory, files.generation + 1, message, store.backend.max_index_bytes)


@dataclass(eq=False, repr=False)
class IncomingSnapshots:
    """The stores that one member receives, one at a time: to catch up, after a rejoin, or for a repair."""

    accept: Callable[[InstallSnapshot], SnapshotReceiver]
    """Returns the receiver that writes a snapshot, or raises StatusError if it is not wanted."""
    install: Callable[[InstallSnapshot, LoadedStore], Awaitable[bool]]
    """Installs a complete snapshot, and returns False if it is not needed."""
    space: DiskSpace
    purpose: str
    """The purpose under which `space` reports what is missing."""
    thread: Blocking
    """Decompresses and writes the files."""
    fail: Callable[[UnsupportedFormat], None]
    """Stops a member whose release cannot read the format of a snapshot, and so could never catch up."""
    memory: MemoryBudget
    """Counts the index of the new store, which is loaded beside the old one."""
    reconnect_seconds: float = SILENCE_SECONDS
    """The time for which a partial snapshot is kept after its connection has broken."""

    def __post_init__(self) -> None:
        self.idle = asyncio.Event()
        """Set unless a snapshot is being received or installed, which changes the store's directory."""
        self.idle.set()
        self.received: defaultdict[NodeId, TransferTimings] = defaultdict(TransferTimings)
        self.service = SnapshotService(self.begin, self.idle.wait, self.reconnect_seconds)
        """Serves the calls that bring snapshots."""

    def begin(self, message: InstallSnapshot) -> IncomingSnapshot:
        """Prepare to receive a snapshot.

        Raises:
            StatusError: another one is being received, or this one is not wanted.
        """
        if not self.idle.is_set():
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member is already receiving a snapshot")
        receiver = self.accept(message)
        logger.info("receiving a snapshot from member %x: %s", message.sender, message.metadata)
        self.idle.clear()
        return IncomingSnapshot(self, receiver)

    async def close(self) -> None:
        """Discard a partial snapshot, and wait until that is done. The peer port must have been stopped."""
        self.service.abandon()
        await self.idle.wait()


class IncomingSnapshot:
    """A snapshot that is being received."""

    def __init__(self, owner: IncomingSnapshots, receiver: SnapshotReceiver) -> None:
        """Record the start of the transfer. The owner is idle again once the snapshot is installed or discarded."""
        self._owner = owner
        self._receiver = receiver
        self._times = owner.received[receiver.message.sender]
        self._size_bytes = 0
        self._filled_disk = False
        self._index = Holding(owner.memory)
        self._loop = asyncio.get_running_loop()
        self._started = self._loop.time()
        self._times.began()
        self._ending: asyncio.Task[None] | None = None

    async def reserve(self, size_bytes: int, index_bytes: int) -> None:
        """Make room for a store on disk, and for its index in memory.

        Raises:
            StatusError: it does not fit.
        """
        self._size_bytes = size_bytes
        space, purpose = self._owner.space, self._owner.purpose
        if not await space.make_room(purpose, size_bytes, index_bytes):
            raise StatusError(Code.RESOURCE_EXHAUSTED, f"raftkv: on the receiver, {space.problem(purpose)}")
        # Count the index now, so that clients have given way by the time it is loaded.
        self._index.resize(min(index_bytes, self._owner.memory.limits.max_index_bytes))

    async def decompress(self, frame: bytes, max_bytes: int) -> bytes:
        """Call `raftkv.protocol.compression.decompress` in the thread."""
        return await in_thread(self._owner.thread, partial(decompress, frame, max_bytes))

    async def write(self, data: bytes) -> None:
        """Write the next bytes.

        Raises:
            StatusError: the disk fails, or has become nearly full.
        """
        await self._in_thread(partial(self._write, data))

    def _write(self, data: bytes) -> None:
        self._receiver.write(data)
        self._owner.space.check_reserve()

    async def finish(self) -> None:
        """Complete and install the snapshot. This continues even if the call that brought it is cancelled.

        Raises:
            StatusError: the snapshot cannot be used.
        """
        self._ending = self._loop.create_task(self._complete())
        # Retrieve any error, or asyncio would report it if the caller is gone. Disk errors are already logged.
        self._ending.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        await asyncio.shield(self._ending)

    async def _complete(self) -> None:
        ok = False
        try:
            loaded = await self._in_thread(self._receiver.keep)
            # If this raises, the log may have recorded the snapshot already. The next start will complete or undo the
            # installation.
            if not await self._owner.install(self._receiver.message, loaded):
                await in_thread(self._owner.thread, loaded.store.backend.remove)
                raise StatusError(Code.FAILED_PRECONDITION, "raftkv: this member does not need the snapshot")
            ok = True
        finally:
            await self._end(ok=ok)

    def abandon(self) -> None:
        """Discard the received data, unless the snapshot is complete. Safe to call in any state."""
        if self._ending is None:
            self._ending = self._loop.create_task(self._end(ok=False))

    async def _end(self, *, ok: bool) -> None:
        self._times.ended(self._loop.time() - self._started, ok=ok)
        try:
            await in_thread(self._owner.thread, self._receiver.discard)
            if self._filled_disk:
                await self._owner.space.make_room(self._owner.purpose, self._size_bytes)
        finally:
            self._owner.space.transfer_ended()
            self._index.resize(0)
            self._owner.idle.set()

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        try:
            return await in_thread(self._owner.thread, work)
        except (OSError, ValueError, StoreDamaged, UnsupportedFormat) as error:
            logger.error("cannot install a snapshot: %s", error)
            self._filled_disk = isinstance(error, OSError) and error.errno in FULL_ERRNOS
            if isinstance(error, UnsupportedFormat):
                self._owner.fail(error)
            raise StatusError(Code.UNAVAILABLE, f"raftkv: cannot install the snapshot: {error}") from error
