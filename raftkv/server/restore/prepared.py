"""A restore on disk, before it becomes the member's data. All methods block, and raise OSError.

    member/prepared/store   the rebuilt store
    member/prepared/offer   what this member has offered to the others, and later the decision

The offer is deleted before the member's first vote. A member that still has it has therefore never voted.
"""

import contextlib
import os

from google.protobuf.message import DecodeError

from raftkv.pb.peer_pb2 import RestoreOffer
from raftkv.server.datadir.data_dir import PREPARED, DataDir
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system.disk import Disk, replace_file


class PreparedRestore:
    """The directory `member/prepared` of a locked data directory."""

    def __init__(self, disk: Disk, data_dir: DataDir, segment_bytes: int = SEGMENT_BYTES) -> None:
        self.disk = disk
        self.segment_bytes = segment_bytes
        self.data_dir = data_dir
        self.path = os.path.join(data_dir.path, PREPARED)
        self.store = os.path.join(self.path, "store")
        self._offer = os.path.join(self.path, "offer")
        self.index: KeyIndex | None = None
        """The key index of `store`, if this process has rebuilt it. Otherwise `install_prepared` has to build one."""

    def recover(self) -> RestoreOffer | None:
        """Return the offer of an earlier process, with its store in place. Without a usable one, delete the rest."""
        with contextlib.suppress(FileNotFoundError, DecodeError):
            if "offer" in self.disk.list(self.path) and not self.data_dir.has_log(self.disk):
                offer = RestoreOffer.FromString(self.disk.read(self._offer))
                if not self.disk.list(self.store):
                    # A crash has interrupted `install_prepared`, which begins again.
                    self.disk.rename(self.data_dir.store, self.store)
                return offer
        self.discard()
        return None

    def discard(self) -> None:
        """Delete the directory if it exists, beginning with the offer."""
        self.index = None
        if PREPARED in self.disk.list(self.data_dir.path):
            with contextlib.suppress(FileNotFoundError):
                self.disk.remove(self._offer)
            self.disk.sync_directory(self.path)
            self.disk.remove_directory(self.path)

    def create(self) -> None:
        """Replace the directory with one that has an empty `store`."""
        self.discard()
        self.disk.make_directory(self.store)

    def save(self, offer: RestoreOffer) -> None:
        """Replace the offer, atomically and durably."""
        replace_file(self.disk, self._offer, offer.SerializeToString())
