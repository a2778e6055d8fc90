"""Files of snapshots: the store as it is sent, and a received one until it replaces the store.

A received store is written beside the current one, in the same directory. An installation has three steps: complete
the snapshot, record it in the log, rename its manifest. At a start, the log shows how far a crashed process got. If the
log starts after the last entry that the store has applied, it has recorded the snapshot, which is installed; otherwise
the snapshot is removed. So there is a complete store at any time.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.raft import InstallSnapshot, SnapshotMetadata
from raftkv.replica.state.membership import stored_conf_state
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.engine import MANIFEST, RECEIVED, Backend, Packer, Tables, Unpacker, read_meta
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint


class StoreCopy(Packer):
    """The last flush of a store, to be sent. Its files keep their space until it is closed."""

    def __init__(self, backend: Backend, index_bytes: int = 0, on_progress: Callable[[], None] = lambda: None) -> None:
        """`index_bytes` is the memory of the store's index. `on_progress` is called when the receiver takes data."""
        super().__init__(backend)
        self.index_bytes, self.on_progress = index_bytes, on_progress

    def metadata(self) -> SnapshotMetadata:
        """Return the log position and the Raft configuration of this copy. Blocks."""
        return metadata_of(self.meta())


def metadata_of(tables: Tables) -> SnapshotMetadata:
    """Return the position in the log, and the configuration, that a store corresponds to."""
    index, term = applied_position(tables)
    return SnapshotMetadata(index=index, term=term, conf_state=stored_conf_state(tables))


@dataclass(eq=False, repr=False, slots=True)
class LoadedStore:
    """A received store, complete on disk and with its index in memory."""

    store: Store
    leases: LeaseStore

    def move_into_place(self, previous: Backend) -> None:
        """Replace a store on disk. The log must have recorded the snapshot durably. Blocks."""
        failpoint("snapshot-recorded")
        self.store.backend.install(previous)
        failpoint("snapshot-in-place")


class SnapshotReceiver:
    """Writes a snapshot to disk as it arrives. Every method blocks, and they are called one at a time."""

    def __init__(
        self, disk: Disk, directory: str, generation: int, message: InstallSnapshot, max_index_bytes: int = 0
    ) -> None:
        """Prepare to receive a snapshot.

        Args:
            generation: the number of the new store, which no other store in the directory may have.
            message: the message that announces the snapshot.
            max_index_bytes: the memory that its index may take; 0: unknown.
        """
        self.message = message
        self._unpacker = Unpacker(disk, directory, generation)
        self._max_index_bytes = max_index_bytes
        self._kept = False

    def write(self, data: bytes) -> None:
        """Write the next bytes. Errors are those of `Unpacker.write`."""
        self._unpacker.write(data)
        failpoint("snapshot-receiving")

    def keep(self) -> LoadedStore:
        """Make the snapshot durable and load it.

        Raises:
            ValueError: it is incomplete, or its contents do not match its message.
        """
        failpoint("snapshot-received")
        backend = self._unpacker.finish(self._max_index_bytes)
        try:
            failpoint("snapshot-aside")
            if metadata_of(backend) != self.message.metadata:
                raise ValueError(f"the snapshot corresponds to {metadata_of(backend)}, not to {self.message.metadata}")
            store = Store(backend)
            loaded = LoadedStore(store, LeaseStore(store))
        except BaseException:
            backend.close()
            raise
        self._kept = True
        return loaded

    def discard(self) -> None:
        """Remove the received data, unless it has been kept."""
        if not self._kept:
            self._unpacker.discard()


def open_backend(disk: Disk, directory: str, recorded_index: int, max_index_bytes: int = 0) -> Backend:
    """Open the store that belongs to a log, without changing anything. Errors are those of `Backend`.

    `Backend.tidy` then completes or undoes an interrupted installation.

    Args:
        recorded_index: the last index before the start of the log.
        max_index_bytes: the memory that the store's index may take; 0: unknown.
    """
    manifest = current_manifest(disk, directory, recorded_index)
    return Backend(directory, disk, manifest=manifest, max_index_bytes=max_index_bytes)


def current_manifest(disk: Disk, directory: str, recorded_index: int) -> str:
    """Return the name of the manifest that `open_backend` opens. Errors are those of `read_meta`."""

    def applied(name: str) -> int:
        return applied_position(read_meta(disk, os.path.join(directory, name))).index

    both = {MANIFEST, RECEIVED} <= set(disk.list(directory))
    recorded = both and applied(MANIFEST) < recorded_index == applied(RECEIVED)
    return RECEIVED if recorded else MANIFEST
