"""Files of snapshots: copies of the store to send, and received ones until they replace the store.

    snapshot.sending/<peer>/    a copy to send; its file is unlinked as soon as it is open
    snapshot.receiving/         a snapshot that is being received
    snapshot/                   a complete, synced snapshot, to be installed once the log records it
    store/                      the store

An installation has three steps: complete the snapshot, record it in the log, move it into place. At a start, the log
shows how far a crashed process got. If the log starts after the last entry that the store has applied, it has recorded
the snapshot, which is moved into place; otherwise the snapshot is removed. The move is a single rename, so there is a
complete store at any time.
"""

import os
import shutil
from dataclasses import dataclass

from raftkv import system
from raftkv.lease import LeaseStore
from raftkv.mvcc import Backend, LmdbBackend, Store
from raftkv.observe.failpoints import failpoint
from raftkv.raft import InstallSnapshot, NodeId, SnapshotMetadata
from raftkv.replica.membership import stored_conf_state
from raftkv.replica.state import applied_position
from raftkv.wal.disk import OsDisk

SENDING = "snapshot.sending"
"""Directory for copies, within the data directory."""
RECEIVING = "snapshot.receiving"
ASIDE = "snapshot"
_FILE = "data.mdb"
_LOCK = "lock.mdb"


class StoreCopy:
    """An open copy of the store's file. Nothing of it remains on disk once it is closed."""

    def __init__(self, fd: int, metadata: SnapshotMetadata) -> None:
        self._fd = fd
        self.metadata = metadata
        self.size_bytes = os.fstat(fd).st_size

    def read(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes. Blocks.

        Raises:
            OSError: the file ends before `offset`.
        """
        failpoint("snapshot-sent-in-part" if offset else "snapshot-sending")
        data = system.read_at(self._fd, length, offset)
        if not data:
            raise OSError(f"the copy of the store ends at {offset}")
        return data

    def close(self) -> None:
        os.close(self._fd)


def copy_store(backend: Backend, data_dir: str, peer: NodeId) -> StoreCopy:
    """Copy the durable state of the store. Blocks for as long as it takes to write the store.

    Raises:
        OSError, lmdb.Error: the copy failed, for example for lack of space.
    """
    directory = os.path.join(data_dir, SENDING, f"{peer:x}")
    shutil.rmtree(directory, ignore_errors=True)
    os.makedirs(directory, mode=0o700)
    try:
        backend.copy_to(directory)
        copied = LmdbBackend(directory)
        try:
            metadata = metadata_of(copied)
        finally:
            copied.close()
        failpoint("snapshot-copied")
        return StoreCopy(os.open(os.path.join(directory, _FILE), os.O_RDONLY), metadata)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def metadata_of(backend: Backend) -> SnapshotMetadata:
    """Return the position in the log, and the configuration, that a store corresponds to."""
    index, term = applied_position(backend)
    return SnapshotMetadata(index=index, term=term, conf_state=stored_conf_state(backend))


@dataclass(slots=True)
class LoadedStore:
    """A received store, complete on disk and loaded into memory."""

    store: Store
    leases: LeaseStore
    data_dir: str

    def move_into_place(self) -> None:
        """Replace the store on disk. The log must have recorded the snapshot durably. Blocks."""
        failpoint("snapshot-recorded")
        move_into_place(self.data_dir)
        failpoint("snapshot-in-place")


class SnapshotReceiver:
    """Writes a snapshot to disk as it arrives. Every method blocks, and they are called one at a time."""

    def __init__(self, data_dir: str, message: InstallSnapshot) -> None:
        self.message = message
        self._data_dir = data_dir
        self._directory = os.path.join(data_dir, RECEIVING)
        self._fd: int | None = None

    def write(self, data: bytes) -> None:
        """Write the next bytes."""
        if self._fd is None:
            shutil.rmtree(self._directory, ignore_errors=True)
            os.mkdir(self._directory, 0o700)
            path = os.path.join(self._directory, _FILE)
            self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        view = memoryview(data)
        while view:
            view = view[os.write(self._fd, view) :]
        failpoint("snapshot-receiving")

    def keep(self) -> LoadedStore:
        """Make the snapshot durable and load it.

        Raises:
            ValueError: its contents do not match its message.
        """
        if self._fd is None:
            raise ValueError("the snapshot is empty")
        system.sync(self._fd)
        self._close()
        disk = OsDisk()
        disk.sync_directory(self._directory)
        aside = os.path.join(self._data_dir, ASIDE)
        shutil.rmtree(aside, ignore_errors=True)
        failpoint("snapshot-received")
        disk.rename(self._directory, aside)
        disk.sync_directory(self._data_dir)
        failpoint("snapshot-aside")
        backend = LmdbBackend(aside)
        try:
            if metadata_of(backend) != self.message.metadata:
                raise ValueError(f"the snapshot corresponds to {metadata_of(backend)}, not to {self.message.metadata}")
            store = Store(backend)
            return LoadedStore(store, LeaseStore(store), self._data_dir)
        except BaseException:
            backend.close()
            raise

    def discard(self) -> None:
        """Remove the received data, unless it has been kept."""
        self._close()
        shutil.rmtree(self._directory, ignore_errors=True)

    def _close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


def move_into_place(data_dir: str) -> None:
    """Replace the store with the received one. Blocks.

    The LMDB environment may be open: it stays valid under the new name.
    """
    disk = OsDisk()
    aside, store = os.path.join(data_dir, ASIDE), os.path.join(data_dir, "store")
    disk.rename(os.path.join(aside, _FILE), os.path.join(store, _FILE))
    failpoint("snapshot-moved")
    disk.sync_directory(store)
    disk.sync_directory(aside)
    if os.path.exists(os.path.join(aside, _LOCK)):
        disk.rename(os.path.join(aside, _LOCK), os.path.join(store, _LOCK))
    shutil.rmtree(aside, ignore_errors=True)


def settle_at_start(data_dir: str, recorded_index: int) -> bool:
    """Complete or undo an interrupted installation. Return whether a store was moved into place.

    `recorded_index` is the last index before the start of the log.

    Raises:
        OSError, lmdb.Error: the disk fails, or a store cannot be read.
    """
    for name in (SENDING, RECEIVING):
        shutil.rmtree(os.path.join(data_dir, name), ignore_errors=True)
    aside = os.path.join(data_dir, ASIDE)
    if not os.path.isdir(aside):
        return False
    wanted = os.path.exists(os.path.join(aside, _FILE)) and (
        _applied(os.path.join(data_dir, "store")) < recorded_index == _applied(aside)
    )
    if wanted:
        move_into_place(data_dir)
    shutil.rmtree(aside, ignore_errors=True)
    return wanted


def _applied(directory: str) -> int:
    backend = LmdbBackend(directory)
    try:
        return applied_position(backend)[0]
    finally:
        backend.close()
