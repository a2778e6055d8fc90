"""The directory of a store, and its open files.

A segment file stays open for as long as anything refers to it, so readers need no locks and outlive its removal.
"""

import contextlib
import logging
import os
import re
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable

from raftkv.protocol.status import Code, StatusError
from raftkv.system.disk import Disk, File, write_file

logger = logging.getLogger(__name__)

MANIFEST = "manifest"
RECEIVED = "manifest.received"
"""The manifest of a store that another member has sent, until it replaces `MANIFEST`."""
REREAD_SECONDS = (0.1, 0.4, 1.0, 1.5)
"""Pauses between retries of a read that failed with an I/O error. After the last retry, the error is permanent."""
_OF_GENERATION = re.compile(r"([0-9a-f]{8})(-[0-9a-f]{12}\.(?:seg|delta)|\.tmp)")
_SHOWN_KEY_BYTES = 512
"""Maximum length of a key in a message. Clients limit the size of an error."""

# The remedy needs a second write, because a compaction keeps the version that a write at the compacted revision has
# replaced (docs/etcd.md#watches-and-leases).
OVERWRITE_REMEDY = (
    "overwrite or delete the key if a get of it fails, then write any key and compact to the revision of that write "
    "(`raftctl compaction`)"
)
SALVAGE_REMEDY = (
    "stop the member, save what is intact (`raftctl snapshot salvage DATA_DIR FILE`), and restore that file "
    "(`raftctl snapshot restore`)"
)
RESTORE_REMEDY = "restore a backup (`raftctl snapshot restore`)"


def generations(names: Iterable[str]) -> set[int]:
    """Return the generations that some files of a store's directory belong to."""
    return {int(found[1], 16) for found in map(_OF_GENERATION.fullmatch, names) if found}


class StoreDamaged(StatusError):
    """A file of the store is missing, cannot be read, or fails its checksum. Clients get DATA_LOSS.

    The message names the key of a damaged value. A call reads only values that its caller may read, so this reveals
    nothing to that caller. Anyone else must be shown only `problem`.
    """

    def __init__(self, path: str, problem: str, key: bytes | None = None) -> None:
        self.path = path
        self.problem = f"the store is damaged: {path} {problem}"
        """What is wrong, without the key."""
        self.detail = self.problem if key is None else f"{self.problem}, in a value of key {quoted(key)}"
        """What is wrong, including the key if it is known."""
        # A damaged manifest rules out a salvage, which needs the users and roles stored there.
        in_manifest = os.path.basename(path) in (MANIFEST, RECEIVED) or path.endswith(".delta")
        self.sole_remedy = RESTORE_REMEDY if in_manifest else SALVAGE_REMEDY
        """What to do in a cluster of one whose member has stopped."""
        sole = self.sole_remedy if key is None else f"{OVERWRITE_REMEDY}; or {self.sole_remedy}"
        super().__init__(
            Code.DATA_LOSS,
            f"raftkv: {self.detail}. Check the disk. Unless other members can repair this one, remove it (`raftctl "
            f"member remove`), delete its data directory, and add it again. In a cluster of one, {sole}",
        )

    @property
    def may_be_transient(self) -> bool:
        """Whether the damage may be transient: the disk reported an I/O error instead of returning wrong data."""
        return isinstance(self.__cause__, OSError)


def quoted(key: bytes) -> str:
    r"""Return a key for a message: in quotes, in ASCII, and shortened if it is long.

    >>> print(quoted(b"a/b"), quoted(b"\xff\n"))
    'a/b' '\xff\n'
    """
    return repr(key[:_SHOWN_KEY_BYTES])[1:] + ("..." if len(key) > _SHOWN_KEY_BYTES else "")


class SegmentFile:
    """An open segment: `values_bytes` of values, followed by their index."""

    def __init__(self, path: str, file: File, serial: int, on_unused: Callable[[File], None]) -> None:
        """Wrap an open file. The caller sets the sizes and the index checksum.

        Args:
            serial: the segment's serial number, which is part of the file name.
            on_unused: called with `file` when this object is freed, to have the file closed.
        """
        self.path = path
        self.file = file
        self.serial = serial
        self.values_bytes = self.index_bytes = self.index_checksum = 0
        self.problem = ""
        """Description of the first failed read; empty if none has failed, or if the file has passed a scrub since."""
        self.is_loading = False
        """Whether the store is being opened. Damage is then not logged here, because the caller reports the error."""
        self._on_unused = on_unused

    def __del__(self) -> None:
        self._on_unused(self.file)

    def read(self, offset: int, length: int, key: bytes | None = None) -> bytes:
        """Read bytes, which the caller verifies. If they are one value, `key` names it in errors. Blocks.

        Raises:
            StoreDamaged: the disk fails, or the file is too short.
        """
        try:
            data = self.file.read(offset, length)
        except OSError as error:
            raise self.damaged(f"cannot be read at byte {offset}: {error.strerror or error}", key) from error
        if len(data) < length:
            raise self.damaged(f"is truncated: it ends before byte {offset + length}", key)
        return data

    def damaged(self, problem: str, key: bytes | None = None) -> StoreDamaged:
        """Return the error for damage in this file, and log the first one."""
        error = StoreDamaged(self.path, problem, key)
        if not self.problem and not self.is_loading:
            self.problem = problem
            logger.error("%s", error.message)
        return error

    def passed_scrub(self) -> None:
        """Record that the index and all live values were read, and have passed their checksums."""
        if self.problem:
            self.problem = ""
            logger.info("%s is no longer damaged: it was read again, and passes its checksums", self.path)


class Files:
    """The files of one generation of a store. All methods block and raise OSError. Several threads may call them.

    A store that is received from another member is written to the same directory, as the next generation. Renaming its
    manifest then replaces the whole store at once.
    """

    def __init__(self, disk: Disk, directory: str, generation: int) -> None:
        self.disk = disk
        self.directory = directory
        self.generation = generation
        self._open: dict[File, str] = {}
        self._unused: deque[File] = deque()
        self._ended = False
        self._renaming = threading.Lock()
        self._replaced = False

    def path(self, name: str) -> str:
        """Return the path of a file in the directory."""
        return os.path.join(self.directory, name)

    def segment_path(self, serial: int) -> str:
        """Return the path of a segment."""
        return self.path(f"{self.generation:08x}-{serial:012x}.seg")

    def delta_path(self, serial: int) -> str:
        """Return the path of a delta file."""
        return self.path(f"{self.generation:08x}-{serial:012x}.delta")

    def create_segment(self, serial: int, size_bytes: int) -> SegmentFile:
        """Create a segment file, with its space allocated."""
        path = self.segment_path(serial)
        return self._opened(path, self.disk.create(path, size_bytes), serial)

    def open_segment(self, serial: int) -> SegmentFile:
        """Open a segment file for reading.

        Raises:
            StoreDamaged: it is missing.
        """
        path = self.segment_path(serial)
        try:
            return self._opened(path, self.disk.open(path, writable=False), serial)
        except FileNotFoundError:
            raise StoreDamaged(path, "is missing") from None

    def _opened(self, path: str, file: File, serial: int) -> SegmentFile:
        self._open[file] = path
        return SegmentFile(path, file, serial, self._release)

    def _release(self, file: File) -> None:
        # Leave the closing to the next flush: closing a removed file frees its blocks, which may wait for the disk.
        self._unused.append(file)
        if self._ended:
            self.close_unused()

    @property
    def has_unused(self) -> bool:
        """Whether `close_unused` would close a file."""
        return bool(self._unused)

    def close_unused(self) -> None:
        """Close the files that nothing refers to."""
        while True:
            try:
                file = self._unused.popleft()
            except IndexError:
                return
            if file in self._open:
                file.close()
                self._open.pop(file, None)

    def open_paths(self) -> list[str]:
        """Return the segment files that are open, and so take space even if they have been removed. Never blocks."""
        return list(self._open.values())

    def commit(self, manifest: bytes, name: str = MANIFEST) -> None:
        """Replace a manifest durably, unless a later generation has been installed. Its files must be synced."""
        temporary = self.path(f"{self.generation:08x}.tmp")
        write_file(self.disk, temporary, manifest)
        # The names of new files must be durable before a manifest refers to them.
        self.disk.sync_directory(self.directory)
        with self._renaming:
            if not self._replaced:
                self.disk.rename(temporary, self.path(name))
        self.disk.sync_directory(self.directory)

    def supersede(self) -> None:
        """Rename the received manifest over this generation's, and stop `commit` from ever overwriting it.

        A flush of this generation that is in progress skips its own rename, but still removes obsolete files and
        reports success. That is safe only because this rename came first, and the flush's directory sync makes it
        durable.
        """
        with self._renaming:
            self.disk.rename(self.path(RECEIVED), self.path(MANIFEST))
            self._replaced = True

    def remove(self, path: str) -> None:
        """Remove a file, if it exists. The removal is not synced, because leftover files are removed at startup."""
        with contextlib.suppress(FileNotFoundError):
            self.disk.remove(path)

    def remove_others(self, kept: Collection[str]) -> None:
        """Remove the files of all generations, except the manifest and these paths."""
        for name in self.disk.list(self.directory):
            if (name == RECEIVED or _OF_GENERATION.fullmatch(name)) and self.path(name) not in kept:
                self.remove(self.path(name))

    def remove_all(self) -> None:
        """Remove the files of this generation. Each is closed as soon as nothing refers to it."""
        for name in self.disk.list(self.directory):
            if (found := _OF_GENERATION.fullmatch(name)) and int(found[1], 16) == self.generation:
                self.remove(self.path(name))
        self._ended = True
        self.close_unused()

    def close(self) -> None:
        """Close all files. No thread may be using one."""
        while self._open:
            self._open.popitem()[0].close()
