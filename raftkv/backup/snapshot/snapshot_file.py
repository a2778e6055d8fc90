"""Snapshot files: a database, followed by its SHA-256. Backup tools often store them with gzip or zip.

The database has etcd's format, which `etcd_file` describes.
"""

import contextlib
import hashlib
import io
import os
from collections.abc import Callable, Iterator
from typing import IO, NamedTuple
lazy import tempfile
lazy import zipfile

from raftkv.backup.snapshot.bbolt import pages
from raftkv.system import files
lazy from raftkv.system import packing

LEASE_ID, LEASE_TTL, LEASE_REMAINING_TTL = 1, 2, 3
"""Field numbers of etcd's `leasepb.Lease`, which is not part of its API and has no descriptor here."""
META_GAPS = b"raftkvRevisionGaps"

DIGEST_BYTES = 32
READ_BYTES = 1 << 20
_PAGE_BYTES = 512
"""Size of which every database is a multiple. A remainder of `DIGEST_BYTES` shows that a file ends with a digest."""
_ZIP = b"PK"
"""First bytes of a zip file. A database begins with zeros."""
_META_OFFSETS = (0, *(1 << bits for bits in range(9, 25)))
"""Offsets at which a database can have one of its two meta pages, depending on the size of its pages."""
_TAR_MAGIC_OFFSET = 257


type Progress = Callable[[int, int], None]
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
            if not file.seekable():
                raise OfflineError(f"{path} is a pipe, but a snapshot is not read in order: save it to a file first")
            stream = packing.contents(file)
            if stream is file and not file.peek(len(_ZIP)).startswith(_ZIP):
                yield file
                return
            with stream, tempfile.TemporaryFile() as copy:
                size = os.fstat(file.fileno()).st_size
                for data in _pieces(path, file, stream):
                    _append(path, copy, data)
                    progress(file.tell(), size)
                yield copy
    except OSError as error:
        raise unreadable(path, error) from error


def _append(path: str, copy: IO[bytes], data: bytes) -> None:
    """Add to an unpacked file, and refuse it as soon as it cannot be a database, so that it does not fill the disk."""
    before = copy.tell()
    try:
        copy.write(data)
        copy.flush()
    except OSError as error:
        remedy = "set TMPDIR to a directory with more free space"
        raise OfflineError(f"cannot unpack {path} ({error.strerror}): {remedy}") from error
    if before < _META_OFFSETS[-1] + _PAGE_BYTES <= before + len(data):
        starts = [files.read_at(copy.fileno(), _PAGE_BYTES, offset) for offset in _META_OFFSETS]
        if not any(map(pages.decode_meta, starts)):
            _refuse_tar(path, starts[0])
            raise OfflineError(f"{path} does not hold a snapshot: give a file from `raftctl snapshot save`")
        # Windows moves the position of a file when it reads at an offset.
        copy.seek(0, os.SEEK_END)


def _pieces(path: str, file: io.BufferedReader, stream: IO[bytes]) -> Iterator[bytes]:
    """Yield the contents of `stream`, or of the only database in it if it is the zip file `file` itself."""
    try:
        with _only_database(file) if stream is file else stream as contents:
            while data := contents.read(READ_BYTES):
                yield data
    # The two libraries pass on whatever their decompressors raise.
    except Exception as error:
        raise OfflineError(f"cannot unpack {path}: {error}") from error


def _only_database(file: IO[bytes]) -> IO[bytes]:
    with zipfile.ZipFile(file) as packed:
        # zipfile unpacks the other methods without a bound on the memory.
        if any(one.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for one in packed.infolist()):
            raise ValueError("its method of compression is not deflate: extract the snapshot from it")
        # RKE stores the state of its cluster beside the snapshot.
        found = [one for one in packed.infolist() if pages.decode_meta(packed.open(one).read(_PAGE_BYTES))]
        if len(found) != 1:
            raise ValueError(f"it holds {len(found)} snapshots instead of one")
        return packed.open(found[0])


def _refuse_tar(path: str, start: bytes) -> None:
    if start.startswith(b"ustar", _TAR_MAGIC_OFFSET):
        raise OfflineError(f"{path} is a tar archive: extract the snapshot from it")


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
        _refuse_tar(path, start := file.read(_PAGE_BYTES))
        kind = MissingDigest if not has_digest and pages.decode_meta(start) else OfflineError
        raise kind(f"expected sha256 at the end of {path}: it is damaged, incomplete or not a snapshot")
    return size
