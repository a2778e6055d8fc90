"""A bucket in a directory. obstore's `LocalStore` is not used, because it never syncs."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from raftkv.backup.archive.errors import ArchiveError, ObjectMissing
from raftkv.backup.archive.limits import check_stored_size
from raftkv.backup.archive.names import LABEL
from raftkv.system import files

_UNFINISHED = ".unfinished-"
"""Prefix of the files that are still being written."""
_ABANDONED_SECONDS = 3600
"""Age at which an unfinished file is deleted. It is measured against the directory's last change, so that both times
come from the file server, and a member with a wrong clock does not delete the leader's upload."""


class DirectoryBucket:
    """A `Bucket` with one file per object. Only the owner can read the files, because they hold all values.

    A missing mount must not turn into a backup on the local disk. So only the `put` of the label creates the directory,
    and never its parents, and any other `put` fails without the label. A missing directory counts as empty.

    Subdirectories and names that begin with a dot are not listed. `list` also deletes the unfinished files that crashed
    writers have left.
    """

    def __init__(self, path: str) -> None:
        self.url = files.url_of_path(path)
        self._path = Path(path)

    def put(self, name: str, data: bytes) -> None:
        with self._explained(f"write {name} to", "check that it is mounted, writable and not full"):
            if name != LABEL:
                os.stat(self._path / LABEL)
            elif not self._path.exists():
                remedy = f"check that it is mounted, and that {self._path.parent} exists and is writable"
                with self._explained("create", remedy):
                    self._path.mkdir(0o700, exist_ok=True)
                files.sync_name(self._path)
            with files.replacing(self._path / name, _UNFINISHED) as file:
                file.write(data)

    def get(self, name: str) -> bytes:
        with self._explained(f"read {name} from", "check that it is mounted and readable"):
            try:
                with open(self._path / name, "rb") as file:
                    size_bytes = os.fstat(file.fileno()).st_size
                    check_stored_size(name, size_bytes)
                    return file.read(size_bytes)
            except OSError as error:
                # NFS ends the reading of a file that another machine deletes. Only errors of `open` have a file name,
                # and there ESTALE means that the mount is broken.
                if error.errno != errno.ENOENT and (error.errno != errno.ESTALE or error.filename):
                    raise
                raise ObjectMissing(f"{name} is missing from the archive {self.url}") from None

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        sizes, changed = self._list(prefix, after)
        # List again if a file has vanished. A merge stores its result before it deletes its inputs, so the second
        # listing includes the result.
        if changed:
            sizes, _ = self._list(prefix, after)
        return sizes

    def _list(self, prefix: str, after: str) -> tuple[dict[str, int], bool]:
        """Return a listing, and whether the leader has deleted one of the files meanwhile."""
        sizes, changed = {}, False
        with self._explained("list", "check that it is mounted and readable"):
            try:
                # One pass may miss both the result of a merge and its inputs (readdir(3)), but then the next has it.
                names = {*os.listdir(self._path), *os.listdir(self._path)}
                changed_at = os.stat(self._path).st_mtime
            except FileNotFoundError:
                return {}, False
            for name in sorted(names):
                path = self._path / name
                if name.startswith(_UNFINISHED):
                    # Ignore errors, because a process that only reads the archive may not be allowed to delete.
                    with contextlib.suppress(OSError):
                        if changed_at - os.stat(path).st_mtime > _ABANDONED_SECONDS:
                            os.remove(path)
                elif name > after and name.startswith(prefix) and not name.startswith("."):
                    try:
                        status = os.stat(path)
                    except FileNotFoundError:
                        changed = True
                        continue
                    if stat.S_ISREG(status.st_mode):
                        sizes[name] = status.st_size
        return sizes, changed

    def delete(self, names: Sequence[str]) -> None:
        # The directory is not synced: an object that returns after a crash is deleted again.
        for name in names:
            with self._explained(f"delete {name} from", "check that it is mounted and writable"):
                (self._path / name).unlink(missing_ok=True)

    @contextlib.contextmanager
    def _explained(self, action: str, remedy: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ArchiveError(f"cannot {action} the archive {self.url} ({error.strerror}): {remedy}") from None
