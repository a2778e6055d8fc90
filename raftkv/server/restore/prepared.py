"""A restore on disk, before it becomes the member's data. All methods block, and raise OSError.

    member/prepared/store   the rebuilt store
    member/prepared/offer   what this member has offered to the others, and later the decision

The offer is deleted before the member's first vote. A member that still has it has therefore never voted.
"""

import contextlib
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from google.protobuf.message import DecodeError

from raftkv.pb.peer_pb2 import RestoreOffer
from raftkv.pb.rpc_pb2 import Member
from raftkv.server.datadir.data_dir import PREPARED, DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.restore import Restored, install, take_over
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.system import files
from raftkv.system.failpoints import failpoint


class PreparedRestore:
    """The directory `member/prepared` of a locked data directory."""

    def __init__(self, data_dir: DataDir) -> None:
        self._data_dir = data_dir
        self.path = Path(data_dir.path, PREPARED)
        self.store = str(self.path / "store")
        self._offer = self.path / "offer"

    def recover(self) -> RestoreOffer | None:
        """Return the offer of an earlier process, with its store in place. Without a usable one, delete the rest."""
        with contextlib.suppress(FileNotFoundError, DecodeError):
            if not self._data_dir.has_log():
                offer = RestoreOffer.FromString(self._offer.read_bytes())
                if not os.path.exists(self.store):
                    # A crash has interrupted `install`, which begins again.
                    os.replace(self._data_dir.store, self.store)
                return offer
        self.discard()
        return None

    def discard(self) -> None:
        """Delete the directory if it exists, beginning with the offer."""
        if self.path.exists():
            self._offer.unlink(missing_ok=True)
            files.sync_name(self._offer)
            shutil.rmtree(self.path)

    def create(self) -> None:
        """Replace the directory with one that has an empty `store`."""
        self.discard()
        for directory in (self.path, Path(self.store)):
            directory.mkdir(0o700)
            files.sync_name(directory)

    def save(self, offer: RestoreOffer) -> None:
        """Replace the offer, atomically and durably."""
        unfinished = self._offer.with_suffix(".tmp")
        with unfinished.open("wb") as file:
            file.write(offer.SerializeToString())
            file.flush()
            files.sync(file.fileno())
        unfinished.replace(self._offer)
        files.sync_name(self._offer)

    def install(self, identity: Identity, members: Sequence[Member], start_revision: int) -> Restored:
        """Make the store the data of a member of a new cluster. After a crash, `recover` allows another attempt."""
        restored = Restored(self._data_dir.root, identity.cluster_id, identity.member_id)
        for unused in (str(self.path / "wal"), self._data_dir.store):
            shutil.rmtree(unused, ignore_errors=True)
        with contextlib.closing(Backend(self.store)) as backend:
            backend.tidy()
            store = Store(backend)
            take_over(store, members, start_revision - store.revision, restored)
        install(str(self.path), identity, members)
        failpoint("restore-installed")
        self.discard()
        return restored
