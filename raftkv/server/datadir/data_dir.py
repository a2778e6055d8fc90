"""The data directory: locking it, and explaining why it cannot be used.

As in etcd, all data of a member is in the subdirectory `member`, so that scripts which test for, move, replace or
delete it have the effect that they intend. Other programs may keep files beside it.

One process at a time may change that subdirectory (`raftkv.system.directory_lock`). A refused start leaves the
disk unchanged: everything this process created is removed again, unless it has also created a log or a marker file.
"""

import contextlib
import errno
import os
import shutil
import stat
import tempfile

from raftkv.server.config import StartError
from raftkv.system import directory_lock, files, platforms, quoting
from raftkv.system.disk import MORE_FILES, Disk, OsDisk
from raftkv.system.quoting import Operand

MEMBER = "member"
TOOK_PART, FORCE_USED = "took-part", "force-used"
"""Names of two marker files (`raftkv.server.datadir.markers`). A directory with only these counts as empty."""
VERIFICATION = "verification"
"""Name of the directory in which a leader restores its archive to verify it. It never counts as data."""
PREPARED = "prepared"
"""Name of the directory in which --restore-from rebuilds a store (`raftkv.server.restore.prepared`)."""
_EMBED = "embed"
"""Name of the directory beside `member` through which the processes of an application share an embedded member."""
REVOKED = "revoked"
"""Name of the directory beside `member` that records revoked certificates. It outlasts a restore and a rejoin."""
_FIXTURES = "fixtures"
_IGNORED = frozenset({"lost+found"})
"""Entries of a newly created file system."""

_MAKE_RETRIES = 10
"""Maximum number of retries after a parent has vanished. A dangling link causes the same error every time."""
_FIRST_BYTES = 256 << 10
"""Free space required at the first start.

This is enough to reach the point from which a full disk is reported like any other error.
"""


def member_directory(data_dir: str) -> str:
    """Return the directory of the log and the store for a --data-dir."""
    return os.path.join(data_dir, MEMBER)


class DataDir:
    """The paths and the lock of a member's data directory.

    `root` is --data-dir, and `path` its `member_directory`, which contains the directories `wal` and `store`.

    Invariants:
    1. Between `lock` and `close`, no other process that takes the lock uses the directory.
    """

    def __init__(self, path: str, import_command: str = "") -> None:
        """`import_command` is the command that imports the data of an etcd from this directory; errors mention it."""
        self.root = os.path.abspath(path)
        self.path = member_directory(self.root)
        self._import_command = import_command
        self.wal = os.path.join(self.path, "wal")
        self.store = os.path.join(self.path, "store")
        self._lock = directory_lock.DirectoryLock(self.path)
        self._writable = False
        """Whether this process holds the exclusive lock."""
        self._created: list[str] = []
        self.was_empty = False
        """Whether `path` was empty when it was locked."""
        self._beside: set[str] = set()
        """Entries of `root` other than `member`, when it was locked."""

    @property
    def other_files(self) -> list[str]:
        """Names of the entries that other programs have put beside `member`, known once locked."""
        return sorted(self._beside - {_FIXTURES, _EMBED, REVOKED})

    def warnings(self) -> list[str]:
        """Return what is unusual about the locked directory, one line each."""
        found = [f"ignoring other files in {self.root}: {', '.join(self.other_files)}"] if self.other_files else []
        # Others may list the outer directory, because all data is in the inner one.
        for path, forbidden in ((self.root, stat.S_IWOTH), (self.path, stat.S_IRWXO)):
            if (mode := files.permission_bits(path)) & forbidden:
                close = quoting.command("chmod", Operand("o="), Operand(path))
                found.append(f"{path} is open to all users of this machine (mode {mode:o}): run `{close}`")
        return found + platforms.durability_warnings()

    def lock(self, *, read_only: bool = False) -> None:
        """Create the directory if it is missing, and lock it.

        With `read_only`, the directory must exist, and need not be writable. Nothing is written, and only processes
        that would change it are kept out.

        Raises:
            StartError: the path is locked, not writable, not a directory or holds other data. Nothing is changed.
        """
        try:
            self._check_not_etcd()
            if not read_only:
                self._make()
            self._acquire(shared=read_only)
            self._check_contents()
            if not read_only:
                # A crash may have left a whole store there, whose space the member may need to start.
                shutil.rmtree(os.path.join(self.path, VERIFICATION), ignore_errors=True)
                self._try_to_write()
        except OSError as error:
            self.close()
            if error.filename == self.path and not os.path.lexists(self.path):
                error.filename = self.root
            raise disk_error(error, self.root) from error
        except StartError:
            self.close()
            raise

    def close(self) -> None:
        """Release the directory, and remove what this process created if there is no log. Safe to call twice."""
        is_new = self._writable and self.was_empty
        has_new_log = is_new and self.has_log()
        # A restore that has failed halfway continues at the next start.
        if is_new and not has_new_log and not os.path.exists(os.path.join(self.path, PREPARED)):
            self._empty()
        self._writable = False
        # Close the lock file before removing directories: NFS keeps a deleted file under another name while it is open.
        self._lock.release(keep_file=has_new_log)
        # rmdir fails on a directory that is no longer empty, which keeps it and its parents.
        with contextlib.suppress(OSError):
            while self._created:
                os.rmdir(self._created.pop())
        self._created.clear()

    def has_log(self, disk: Disk | None = None) -> bool:
        """Return whether the directory contains a log: on `disk`, by default that of the operating system."""
        return any(name.endswith(".wal") for name in (disk or OsDisk()).list(self.wal))

    def _make(self) -> None:
        """Create the directory. Other members may create its parents too, and remove them after a refused start."""
        for _ in range(_MAKE_RETRIES):
            with contextlib.suppress(FileNotFoundError):
                self._make_missing()
                return
        self._make_missing()

    def _make_missing(self) -> None:
        missing = []
        path = self.path
        while not os.path.lexists(path):
            missing.append(path)
            path = os.path.dirname(path)
        for path in reversed(missing):
            with contextlib.suppress(FileExistsError):
                os.mkdir(path, 0o700)
                self._created.append(path)
            # A parent directory may be writable but not readable; it cannot be synced then.
            with contextlib.suppress(PermissionError):
                OsDisk().sync_directory(os.path.dirname(path))

    def _acquire(self, *, shared: bool) -> None:
        try:
            self._lock.acquire(shared=shared)
        except BlockingIOError:
            # The holder needs the directory, which may still be empty.
            self._created.clear()
            holder = self._lock.holder
            who = f"process {holder}" if holder else "another process, perhaps on another machine"
            # Add a warning if the holder is unknown, because an operator might take the lock file for stale and delete
            # it.
            warning = "" if holder else f". Never delete {MEMBER}/{directory_lock.FILE}"
            raise StartError(
                f"{self.root} is in use by {who}: stop it, or choose another --data-dir{warning}"
            ) from None
        except OSError as error:
            if not os.path.lexists(os.path.join(self.path, directory_lock.FILE)):
                # The lock file could not be created, so name the directory in the error.
                error.filename = self.path
            raise
        self._writable = not shared

    def _check_not_etcd(self) -> None:
        # etcd has this directory whatever its --wal-dir is.
        if os.path.lexists(os.path.join(self.path, "snap")):
            raise StartError(self._etcd_problem(also_ours=os.path.lexists(self.store)))

    def _check_contents(self) -> None:
        names = set(OsDisk().list(self.path)) - _IGNORED - {directory_lock.FILE, TOOK_PART, FORCE_USED, VERIFICATION}
        self._beside = set(os.listdir(self.root)) - _IGNORED - {MEMBER}
        self.was_empty = not names
        if MEMBER in names:
            raise StartError(
                f"{self.path} contains another directory `{MEMBER}`, whose data would be ignored: move the data that "
                f"you want to use to {os.path.join(self.root, MEMBER)}, and the rest out of {self.root}"
            )
        # A member of raftkv has `store`, and one of etcd `snap`.
        if self.was_empty and "wal" in self._beside and self._beside & {"store", "snap"}:
            raise StartError(
                f"{self.root} holds a member's files, which would be ignored, because they belong in {self.path}: "
                f"move them there. If this is the directory `{MEMBER}`, give its parent as --data-dir instead"
            )
        if not {"wal", "store"} & names and (others := names - {"known-peers", "quarantine", PREPARED}):
            raise StartError(
                f"{self.path} holds other files ({min(others)}), but neither a log nor a store: move it away, or "
                "choose another --data-dir"
            )

    def _etcd_problem(self, *, also_ours: bool) -> str:
        found = f"{self.root} holds etcd's data{' as well as that of raftkv' if also_ours else ''}"
        if not self._import_command:
            return f"{found}: choose an empty or a new --data-dir"
        keep = f". To keep raftkv's data instead, move etcd's files out of {self.root}/{MEMBER}" if also_ours else ""
        return (
            f"{found}, which was left untouched. Stop etcd, run `{self._import_command}`, and start this member with "
            f"that --data-dir{keep}"
        )

    def _try_to_write(self) -> None:
        """Write a file, because permissions do not reveal read-only or full file systems."""
        try:
            with tempfile.TemporaryFile(dir=self.path) as file:
                if self.was_empty:
                    # Only a first start requires free space: an existing member may have to start in order to free
                    # some.
                    files.allocate(file.fileno(), _FIRST_BYTES)
        except OSError as error:
            # Name the directory, not the temporary file.
            error.filename = self.path
            raise

    def _empty(self) -> None:
        for part in (self.wal, self.store):
            shutil.rmtree(part, ignore_errors=True)
        if _FIXTURES not in self._beside:
            shutil.rmtree(os.path.join(self.root, _FIXTURES), ignore_errors=True)
        # Ignore every error: the file rarely exists, and a read-only file system reports EROFS even for a missing one.
        with contextlib.suppress(OSError):
            os.unlink(os.path.join(self.path, "known-peers"))


def disk_error(error: OSError, path: str) -> StartError:
    """Describe an error of the operating system in one line, with its remedy."""
    where = error.filename if isinstance(error.filename, str) else path
    reason = (error.strerror or str(error)).lower()
    # Never suggest another directory: a sole member would start there without its data.
    remedies = {
        errno.ENOSPC: "free some space",
        errno.EDQUOT: "raise the quota",
        errno.EACCES: "let this user read and write the whole data directory",
        errno.EPERM: "remove any immutable attribute (`chattr -R -i`)",
        errno.EROFS: "mount the file system writable",
        errno.ENOLCK: "enable locks on the file server",
        errno.EMFILE: MORE_FILES,
        errno.ENFILE: MORE_FILES,
        errno.ENOENT: "mount or restore it. If --data-dir is a link, check its target",
        errno.ENOTDIR: "move the file out of the way",
        errno.EEXIST: "move the file out of the way",
    }
    remedy = remedies.get(error.errno or 0, "check the disk")
    return StartError(f"cannot use {where}: {reason}: {remedy}")
