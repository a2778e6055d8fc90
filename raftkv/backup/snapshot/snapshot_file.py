"""Snapshot files: a database, followed by its SHA-256. Backup tools often store them with gzip or zip.

The database has etcd's format, which `etcd_file` describes.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Iterator
from typing import IO, NamedTuple

from raftkv.backup.snapshot.bbolt import pages

DIGEST_BYTES = 32
READ_BYTES = 1 << 20
_PAGE_BYTES = 512
"""Size of which every database is a multiple. A remainder of `DIGEST_BYTES` shows that a file ends with a digest."""
_GZIP, _ZIP = b"\x1f\x8b", b"PK"
"""First bytes of a packed file. A database begins with zeros."""
_TAR_MAGIC_OFFSET = 257


Progress = Callable[[int, int], None]
"""Called with the number of bytes processed so far, and their total."""


class OfflineError(Exception):
    """A file or directory cannot be used. The message is one line that says what is wrong and what to do."""


class MissingDigest(OfflineError):
    """A database does not end with a digest, like one that was copied from a data directory of etcd."""


def no_progress(done: int, whole: int) -> None:
    """Ignore the progress."""


def unreadable(path: str, error: OSError) -> OfflineError:
    """Return the error for a file that the operating system cannot read."""
    return OfflineError(f"cannot read {path}: {(error.strerror or str(error)).lower()}")


class Summary(NamedTuple):
    """Contents of a snapshot."""

    hash: int
    revision: int
    keys: int
    """Number of keys that exist at `revision`."""
    size_bytes: int
    """Size of its pages."""
    version: str = ""
    """Version of etcd's storage format; empty before etcd 3.6."""


@contextlib.contextmanager
def unpacked(path: str, progress: Progress = no_progress) -> Iterator[IO[bytes]]:
    """Open a file for reading. Unpack gzip or zip into a private temporary file, which has no name.

    Raises:
        OfflineError: the file cannot be read or unpacked.
    """
    try:
        with open(path, "rb") as file:
            if not file.peek(2).startswith((_GZIP, _ZIP)):
                yield file
                return
            # Imported here because a member needs it only to restore such a file.
            import tempfile

            with tempfile.TemporaryFile() as copy:
                _unpack(path, file, copy, progress)
                yield copy
    except OSError as error:
        raise unreadable(path, error) from error


def _unpack(path: str, file: IO[bytes], copy: IO[bytes], progress: Progress) -> None:
    size = os.fstat(file.fileno()).st_size
    for data in _contents(path, file):
        try:
            copy.write(data)
            copy.flush()
        except OSError as error:
            remedy = "set TMPDIR to a directory with more free space"
            raise OfflineError(f"cannot unpack {path} ({error.strerror}): {remedy}") from error
        progress(file.tell(), size)


def _contents(path: str, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the contents of a gzip file, or of the only database in a zip file."""
    import gzip
    import zipfile

    is_gzip = file.read(2) == _GZIP
    file.seek(0)
    try:
        with gzip.open(file) if is_gzip else zipfile.ZipFile(file) as packed:
            if isinstance(packed, zipfile.ZipFile):
                # RKE stores the state of its cluster beside the snapshot.
                found = [one for one in packed.infolist() if pages.decode_meta(packed.open(one).read(_PAGE_BYTES))]
                if len(found) != 1:
                    raise ValueError(f"it holds {len(found)} snapshots instead of one")
            contents = packed.open(found[0]) if isinstance(packed, zipfile.ZipFile) else packed
            while data := contents.read(READ_BYTES):
                yield data
    # The two libraries pass on whatever their decompressors raise.
    except Exception as error:
        raise OfflineError(f"cannot unpack {path}: {error}") from error


def content_bytes(file: IO[bytes], path: str, *, verify: bool | None, progress: Progress = no_progress) -> int:
    """Return the size of a file without its digest.

    Args:
        file: the open, unpacked file.
        path: its name in errors.
        verify: whether to verify the digest; None: if the file has one.
        progress: called with the bytes verified so far, and their total.

    Raises:
        OfflineError: the file fails the verification.
        OSError: it cannot be read.
    """
    size = os.fstat(file.fileno()).st_size
    has_digest = size % _PAGE_BYTES == DIGEST_BYTES
    if not (has_digest if verify is None else verify):
        return size - DIGEST_BYTES * has_digest
    file.seek(0)
    size -= DIGEST_BYTES
    digest, left = hashlib.sha256(), size
    while left > 0 and (data := file.read(min(left, READ_BYTES))):
        digest.update(data)
        left -= len(data)
        progress(size - left, size)
    if size <= 0 or digest.digest() != file.read():
        file.seek(0)
        if (start := file.read(_PAGE_BYTES)).startswith(b"ustar", _TAR_MAGIC_OFFSET):
            raise OfflineError(f"{path} is a tar archive: extract the snapshot from it")
        kind = MissingDigest if not has_digest and pages.decode_meta(start) else OfflineError
        raise kind(f"expected sha256 at the end of {path}: it is damaged, incomplete or not a snapshot")
    return size
