"""Switches a member to a store that the leader has sent.

Raft accepts the snapshot, the log records it, and its manifest replaces the store's. Then keys, leases, users, members
and the applied index all change in one event loop iteration. `snapshot_files` explains the steps on disk.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.raft import InstallSnapshot
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.persistence.snapshot_files import LoadedStore
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend

logger = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class SnapshotInstaller:
    """Installs received snapshots. The caller passes one at a time."""

    state: ReplicatedState
    writer: LogWriter
    offer: Callable[[InstallSnapshot], bool]
    """Passes the message to Raft, and returns whether the snapshot is needed."""
    on_received: Callable[[], None]
    """Called before `offer`."""
    on_restored: Callable[[Backend], None]
    """Called with the previous backend, in the event loop iteration in which `state` changes."""

    def __post_init__(self) -> None:
        self._installed: asyncio.Future[None] | None = None

    async def install(self, message: InstallSnapshot, loaded: LoadedStore) -> bool:
        """Install a store that is complete on disk. Return False if this member does not need it.

        Raises:
            Stopped: this member has failed or was closed before the installation was complete.
        """
        self.on_received()
        if not self.offer(message):
            return False
        installed = self._installed = asyncio.get_running_loop().create_future()
        move = partial(loaded.move_into_place, self.state.store.backend)
        self.writer.expect_snapshot(move, partial(self._switch, message, loaded, installed))
        await installed
        return True

    def _switch(self, message: InstallSnapshot, loaded: LoadedStore, installed: asyncio.Future[None]) -> None:
        """Continue from the installed store, which has replaced the previous one on disk."""
        previous = self.state.store.backend
        self.state.restore(loaded.store, loaded.leases)
        self.on_restored(previous)
        if not installed.done():
            installed.set_result(None)
        logger.info("member %x continues from a snapshot at index %d", message.to, self.state.index)

    def stop(self) -> None:
        """End a waiting `install` with `Stopped`."""
        if self._installed is not None and not self._installed.done():
            self._installed.set_exception(errors.Stopped())
