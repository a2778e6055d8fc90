"""A simulated disk: the `Disk` port in memory, with seeded faults.

Only synced data is certain to survive a power failure. Each 512-byte sector written since the last sync may survive on
its own, and so may each directory change; a rename is a single change. When only the process dies, the page cache keeps
everything, including the first part of a write that was cut short, and the boot ID stays the same.

As on Linux, a failed fsync is reported once: the pages are then clean although they were not written, and reads still
return them.
"""

import errno
import hashlib
import os
import random
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

SECTOR_BYTES = 512
POWER_CUT = 0
"""Pseudo-errno for a `DiskOutage`: the operation is interrupted by a power failure."""


class PowerCut(Exception):
    """The power failed during a disk operation. Not an `OSError`, because no program can handle it."""


class DiskOutage(NamedTuple):
    """A fault that fails certain operations in one directory with an errno, each with probability `chance`."""

    directory: str
    operations: tuple[str, ...]
    error: int
    chance: float
    passing: bool = False
    """Whether the outage is transient. Its failed reads are recorded in `briefly_unreadable`, not in `damaged`."""


class Inode:
    """The contents of a file in the page cache and on disk."""

    def __init__(self, size: int) -> None:
        self.cached = bytearray(size)
        self.durable = bytearray()
        self.dirty: set[int] = set()
        self.incomplete = False
        """Whether a write or a sync has failed halfway since the last successful sync."""

    def write(self, offset: int, data: bytes) -> None:
        """Write to the page cache, and mark the affected sectors as dirty."""
        end = offset + len(data)
        if end > len(self.cached):
            self.cached.extend(bytes(end - len(self.cached)))
        self.cached[offset:end] = data
        if data:
            self.dirty.update(range(offset // SECTOR_BYTES, (end - 1) // SECTOR_BYTES + 1))

    def write_back(self, sectors: Iterable[int]) -> None:
        """Write sectors and the file size to disk."""
        if len(self.durable) != len(self.cached):
            self.durable.extend(bytes(len(self.cached) - len(self.durable)))
        for sector in sectors:
            span = slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)
            self.durable[span] = self.cached[span]

    def flip(self, offset: int, bit: int) -> None:
        """Flip one bit on disk and in the page cache."""
        for image in (self.cached, self.durable):
            if offset < len(image):
                image[offset] ^= 1 << bit

    def replace(self, image: bytes) -> None:
        """Replace the contents durably."""
        self.dirty.clear()
        self.cached, self.durable = bytearray(image), bytearray(image)


class FaultyFile:
    """An open file of one process."""

    def __init__(self, disk: FaultyDisk, inode: Inode, path: str) -> None:
        self._disk = disk
        self._inode = inode
        self._path = path
        self._life = disk.life
        self._closed = False
        disk.open_files[self] = inode

    def read(self, offset: int, length: int) -> bytes:
        self._check()
        self._disk.perform("read", self._path)
        return bytes(self._inode.cached[offset : offset + length])

    def size(self) -> int:
        return len(self._inode.cached)

    def expect_small_writes(self, offset: int, length: int) -> None:
        pass

    def grow(self, size: int) -> None:
        self._check()
        self._disk.perform("write", self._path)
        self._disk.allocate(more := size - len(self._inode.cached), self._path)
        self._inode.cached.extend(bytes(more))

    def data_end(self) -> int:
        return len(self._inode.cached.rstrip(b"\0"))

    def read_cached(self, offset: int, length: int) -> bytes | None:
        self._check()
        data = bytes(self._inode.cached[offset : offset + length])
        cold = self._disk.in_outage("read", self._path) or self._disk.rng.random() < self._disk.cold
        return None if cold or len(data) < length else data

    def write(self, offset: int, data: bytes) -> None:
        self._check()
        # A write that fails or is hit by a power failure may be partial.
        done = self._disk.rng.randrange(len(data) + 1)
        self._disk.perform("write", self._path, lambda: self._fail_write(offset, data[:done]))
        self._disk.allocate(offset + len(data) - len(self._inode.cached), self._path)
        self._inode.write(offset, data)

    def _fail_write(self, offset: int, part: bytes) -> None:
        self._inode.write(offset, part)
        self._inode.incomplete = True

    def sync(self) -> None:
        self._check()
        self._disk.perform("sync", self._path, self._fail_sync)
        self._inode.write_back(self._inode.dirty)
        self._inode.dirty.clear()
        self._inode.incomplete = False

    def _fail_sync(self) -> None:
        self._inode.incomplete = True
        self._inode.write_back(self._disk.survivors(self._inode))
        self._inode.dirty.clear()

    def close(self) -> None:
        self._closed = True
        self._disk.open_files.pop(self, None)

    def _check(self) -> None:
        if self._closed or self._life != self._disk.life:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF), self._path)


class FaultyDisk:
    """Files in memory, with faults that tests plan (`fail`, `cut_power`) or cause (`crash`, `kill`, `flip`).

    Invariants:
    1. Synced data is on disk, unless `flip`, `damage` or `lose` destroys it.
    2. Disks with equal seeds and equal calls have equal contents.
    """

    def __init__(self, seed: int | str = 0) -> None:
        self.rng = random.Random(f"{seed}/disk")
        self.life = 0
        """Number of calls to `kill`. Files that were opened before the last call can no longer be used."""
        self._boot_id = _digest(str(seed).encode())
        self.mishaps = 0
        """Number of power failures, and of changes to files by `flip` and `restore`."""
        self.torn_log = False
        """Whether a power failure has left part of a write in a log segment, or a fault has changed such a file.

        The disk only sets this. Its user clears it when the log is whole again.
        """
        self.cold = 0.0
        """Probability that a read would have to wait for the disk."""
        self.outage: DiskOutage | None = None
        self.size_bytes: int | None = None
        """Capacity, which all files share; None: unlimited."""
        self.failures: list[OSError] = []
        """The errors that `fail`, `outage` and `size_bytes` have caused in the current process."""
        self.damaged: set[str] = set()
        """Paths of all files that have ever been damaged or unreadable."""
        self.briefly_unreadable: set[str] = set()
        """Paths of all files of which a `passing` outage has failed a read."""
        self.open_files: dict[FaultyFile, Inode] = {}
        self._cached: dict[str, Inode] = {}
        self._durable: dict[str, Inode] = {}
        self._changes: list[dict[str, Inode | None]] = []
        self._faults: dict[str, tuple[int, int]] = {}
        self._operations_left: int | None = None

    @property
    def failed(self) -> bool:
        """Whether there are `failures`."""
        return bool(self.failures)

    # The Disk port

    def create(self, path: str, size: int) -> FaultyFile:
        self.perform("create", path)
        self.allocate(size - (len(self._cached[path].cached) if path in self._cached else 0), path)
        self._change({path: Inode(size)})
        return FaultyFile(self, self._cached[path], path)

    def open(self, path: str, *, writable: bool = True) -> FaultyFile:
        self.perform("open", path)
        return FaultyFile(self, self._inode(path), path)

    def read(self, path: str) -> bytes:
        self.perform("read", path)
        return bytes(self._inode(path).cached)

    def rename(self, source: str, target: str) -> None:
        self.perform("rename", source)
        change: dict[str, Inode | None] = {target: None, source: None}
        for path in self._below(source) or [source]:
            change |= {target + path.removeprefix(source): self._inode(path), path: None}
        if source not in self._cached:
            # Files are known by their paths, so earlier changes must not reach the disk after the directory has moved.
            self._write_back(lambda path: path.startswith((f"{source}/", f"{target}/")))
        self._change(change)

    def remove(self, path: str) -> None:
        self.perform("remove", path)
        self._inode(path)
        self._change({path: None})

    def list(self, directory: str) -> list[str]:
        prefix = f"{directory}/"
        return sorted({path[len(prefix) :].partition("/")[0] for path in self._cached if path.startswith(prefix)})

    def make_directory(self, path: str) -> None:
        """Do nothing: directories exist as soon as they contain files."""

    def remove_directory(self, path: str) -> None:
        for file in self._below(path):
            self.perform("remove", file)
            # With the directory in the change, a sync of its parent makes the removal durable.
            self._change({file: None, path: None})

    def sync_directory(self, path: str) -> None:
        self.perform("sync_directory", path)
        self._write_back(lambda changed: os.path.dirname(changed) == path)

    def _below(self, directory: str) -> Sequence[str]:
        return sorted(path for path in self._cached if path.startswith(f"{directory}/"))

    def _write_back(self, selects: Callable[[str], bool]) -> None:
        """Make the directory changes durable that involve a selected path."""
        changes, self._changes = self._changes, []
        for change in changes:
            if any(map(selects, change)):
                _apply(change, self._durable)
            else:
                self._changes.append(change)

    def free_bytes(self, directory: str) -> int:
        return 1 << 60 if self.size_bytes is None else max(0, self.size_bytes - self.used_bytes())

    def release_space(self, directory: str) -> None:
        pass

    def free_inodes(self, directory: str) -> int:
        return 1 << 30

    def salt(self) -> int:
        return self.rng.getrandbits(32)

    def boot_id(self) -> bytes | None:
        return self._boot_id

    def pause(self, seconds: float) -> None:
        """Do nothing: no virtual time passes within a job."""

    # Faults

    def used_bytes(self, directory: str = "") -> int:
        """Return the size of all files below a directory. Without one, add the removed files that are still open."""
        inodes = {inode for path, inode in self._cached.items() if path.startswith(directory)}
        return sum(len(inode.cached) for inode in inodes.union(() if directory else self.open_files.values()))

    def leave_free(self, free_bytes: int) -> None:
        """Set the capacity so that this much is free now."""
        self.size_bytes = self.used_bytes() + free_bytes

    def fail(self, operation: str, error: int, *, after: int = 0) -> None:
        """Make an operation fail once with an errno, after it has succeeded `after` more times."""
        self._faults[operation] = (after, error)

    def cut_power(self, *, after: int) -> None:
        """Raise `PowerCut` after `after` more operations of any kind. A write is cut short at a random byte.

        Afterwards, call `crash` to complete a power failure, or `kill` to treat it as the death of the process only.
        """
        self._operations_left = after

    def calm(self) -> None:
        """Cancel planned faults."""
        self._faults.clear()
        self._operations_left = None

    def kill(self) -> None:
        """Close all files as when the process dies, and cancel planned faults. The page cache survives."""
        self.life += 1
        self.failures = []
        self.open_files.clear()
        self.calm()

    def crash(self) -> None:
        """Lose a random part of what was not synced, as in a power failure, and get a new boot ID."""
        self.kill()
        self._boot_id = _digest(self._boot_id)
        self.mishaps += 1
        for change in self._changes:
            if self.rng.random() < 0.5:
                _apply(change, self._durable)
        self._changes.clear()
        self._cached = dict(self._durable)
        for path, inode in self._cached.items():
            if inode.dirty or self.rng.random() < 0.5:
                inode.write_back(survivors := self.survivors(inode))
                inode.incomplete |= 0 < len(survivors) < len(inode.dirty)
            if inode.incomplete:
                self._tear(path)
            inode.dirty.clear()
            inode.cached = bytearray(inode.durable)

    def flip(self, path: str, offset: int, bit: int) -> None:
        """Flip one bit on disk and in the page cache. Doing it twice restores the file."""
        self.mishaps += 1
        self._tear(path)
        self._cached[path].flip(offset, bit)

    def flip_somewhere(self, rng: random.Random, directory: str) -> Callable[[], None]:
        """Flip a bit in the first half of a file's data, and return a function that flips it back.

        The end is spared because no log format can tell a flipped bit in the marker that ends the last write from a
        torn write.
        """
        path = os.path.join(directory, rng.choice(self.list(directory)))
        used = len(bytes(self._cached[path].cached).rstrip(b"\0"))
        flip = partial(self._cached[path].flip, rng.randrange(max(1, used // 2)), rng.randrange(8))
        flip()
        self.mishaps += 1
        self._tear(path)
        return flip

    def restore(self, path: str, image: bytes) -> None:
        """Replace the contents of a file durably, as from a backup."""
        self.mishaps += 1
        self._tear(path)
        self._cached[path].replace(image)

    def _tear(self, path: str) -> None:
        self.torn_log |= path.endswith(".wal")

    def synced_files(self, directory: str) -> dict[str, bytes]:
        """Return the contents of the files in a directory that have been written and synced, by path."""
        inodes = {path: inode for path, inode in sorted(self._cached.items()) if os.path.dirname(path) == directory}
        clean = {path: inode for path, inode in inodes.items() if inode.durable and not inode.dirty}
        # A failed sync also leaves a file clean, although the disk lacks some of its sectors.
        return {path: bytes(inode.cached) for path, inode in clean.items() if inode.cached == inode.durable}

    def copy(self, directory: str, *, durable: bool = False) -> FaultyDisk:
        """Return a new disk with a copy of a directory's files: as cached, or with `durable` only what is on disk."""
        disk = FaultyDisk()
        disk._boot_id = _digest(self._boot_id) if durable else self._boot_id
        for path, inode in (self._durable if durable else self._cached).items():
            if os.path.dirname(path) == directory:
                disk._cached[path] = Inode(0)
                disk.restore(path, bytes(inode.durable if durable else inode.cached))
        return disk

    def image(self, seed: str) -> FaultyDisk:
        """Return a copy of everything that is synced, as a snapshot of the volume would."""
        disk = FaultyDisk(seed)
        for path, inode in self._durable.items():
            disk._cached[path] = disk._durable[path] = Inode(0)
            disk.restore(path, bytes(inode.durable))
        return disk

    def damage(self, path: str, image: bytes) -> Callable[[], None]:
        """Replace the contents of a file that is never written again. Return a function that repairs it."""
        inode = self._cached[path]
        repair = partial(inode.replace, bytes(inode.cached))
        inode.replace(image)
        self._tear(path)
        self.damaged.add(path)
        return repair

    def lose(self, path: str) -> Callable[[], None]:
        """Remove a file durably. Return a function that puts it back."""
        inode = self._cached.pop(path)
        self._durable.pop(path, None)
        self.damaged.add(path)

        def put_back() -> None:
            # Do not overwrite a file of the same name that a repair has created since.
            if path not in self._cached:
                self._cached[path] = self._durable[path] = inode

        return put_back

    # For FaultyFile

    def perform(self, operation: str, path: str, half: Callable[[], None] = lambda: None) -> None:
        """Raise the planned fault of an operation, if any, after calling `half` for its partial effect."""
        if self._operations_left is not None:
            self._operations_left -= 1
            if self._operations_left < 0:
                half()
                raise PowerCut(f"{operation} of {path}")
        after, error = self._faults.get(operation, (-1, 0))
        if after > 0:
            self._faults[operation] = (after - 1, error)
        elif after == 0:
            del self._faults[operation]
            self._raise(error, path, half)
        outage = self.outage
        if outage is not None and self.in_outage(operation, path) and self.rng.random() < outage.chance:
            if operation == "read":
                (self.briefly_unreadable if outage.passing else self.damaged).add(path)
            if outage.error == POWER_CUT:
                self.cut_power(after=0)
                self.perform(operation, path, half)
            self._raise(outage.error, path, half)

    def allocate(self, size_bytes: int, path: str) -> None:
        """Raise ENOSPC unless the files can grow by this much."""
        if size_bytes > 0 and size_bytes > self.free_bytes(path):
            self._raise(errno.ENOSPC, path, lambda: None)

    def in_outage(self, operation: str, path: str) -> bool:
        """Return whether `outage` applies to an operation."""
        outage = self.outage
        return (
            outage is not None and operation in outage.operations and outage.directory in (path, os.path.dirname(path))
        )

    def _raise(self, error: int, path: str, half: Callable[[], None]) -> None:
        # Record a separate instance, because the traceback of the raised error would keep files open.
        self.failures.append(OSError(error, os.strerror(error), path))
        half()
        raise OSError(error, os.strerror(error), path)

    def survivors(self, inode: Inode) -> Sequence[int]:
        """Draw which unsynced sectors of a file reach the disk."""
        chance = self.rng.choice((0.0, 0.5, 0.9, 1.0))
        return [sector for sector in sorted(inode.dirty) if self.rng.random() < chance]

    def _inode(self, path: str) -> Inode:
        try:
            return self._cached[path]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path) from None

    def _change(self, change: dict[str, Inode | None]) -> None:
        _apply(change, self._cached)
        self._changes.append(change)


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()


def _apply(change: dict[str, Inode | None], entries: dict[str, Inode]) -> None:
    for path, inode in change.items():
        if inode is None:
            entries.pop(path, None)
        else:
            entries[path] = inode
