"""A restore on disk, before it becomes the member's data. All methods block, and raise OSError.

    member/prepared/store   the rebuilt store
    member/prepared/offer   what this member has offered to the others, and later the decision

The offer is deleted before the member's first vote. A member that still has it has therefore never voted.
"""

import contextlib
import os
from collections.abc import Sequence
from dataclasses import replace

from google.protobuf.message import DecodeError

from raftkv.pb.peer_pb2 import RestoreOffer
from raftkv.pb.rpc_pb2 import Member
from raftkv.server.datadir.data_dir import PREPARED, DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.restore.new_data_dir import Restored, Skip, install, take_over
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system.disk import Disk, replace_file
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer.histories import RESTORED, history_id


class PreparedRestore:
    """The directory `member/prepared` of a locked data directory."""

    def __init__(self, disk: Disk, data_dir: DataDir, segment_bytes: int = SEGMENT_BYTES) -> None:
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._data_dir = data_dir
        self.path = os.path.join(data_dir.path, PREPARED)
        self.store = os.path.join(self.path, "store")
        self._offer = os.path.join(self.path, "offer")
        self.index: KeyIndex | None = None
        """The key index of `store`, if this process has rebuilt it. Otherwise `install` has to build one."""

    def recover(self) -> RestoreOffer | None:
        """Return the offer of an earlier process, with its store in place. Without a usable one, delete the rest."""
        with contextlib.suppress(FileNotFoundError, DecodeError):
            if "offer" in self._disk.list(self.path) and not self._data_dir.has_log(self._disk):
                offer = RestoreOffer.FromString(self._disk.read(self._offer))
                if not self._disk.list(self.store):
                    # A crash has interrupted `install`, which begins again.
                    self._disk.rename(self._data_dir.store, self.store)
                return offer
        self.discard()
        return None

    def discard(self) -> None:
        """Delete the directory if it exists, beginning with the offer."""
        self.index = None
        if PREPARED in self._disk.list(self._data_dir.path):
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(self._offer)
            self._disk.sync_directory(self.path)
            self._disk.remove_directory(self.path)

    def create(self) -> None:
        """Replace the directory with one that has an empty `store`."""
        self.discard()
        self._disk.make_directory(self.store)

    def save(self, offer: RestoreOffer) -> None:
        """Replace the offer, atomically and durably."""
        replace_file(self._disk, self._offer, offer.SerializeToString())

    def install(self, identity: Identity, members: Sequence[Member], start_revision: int) -> Restored:
        """Make the store the data of a member of a new cluster. After a crash, `recover` allows another attempt."""
        identity = replace(identity, history=history_id(RESTORED, identity.cluster_token.encode()))
        restored = Restored(self._data_dir.root, identity.cluster_id, identity.member_id)
        # An interrupted first start may have left a store and vote files that were never used.
        for unused in (os.path.join(self.path, "wal"), self._data_dir.store, self._data_dir.wal):
            self._disk.remove_directory(unused)
        with contextlib.closing(Backend(self.store, self._disk)) as backend:
            backend.tidy()
            store = Store(backend, self.index)
            take_over(store, identity, members, Skip(start_revision - store.revision, compact=True), restored)
        install(self._disk, self.path, identity, members, self._segment_bytes)
        failpoint("restore-installed")
        self.discard()
        return restored
