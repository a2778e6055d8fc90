"""Snapshot files: a database, followed by its SHA-256.

The database is etcd's, or LMDB's in snapshots of older versions of raftkv. docs/formats.md describes both.
"""

import hashlib
import os
from collections.abc import Callable, Iterator
from typing import NamedTuple

import google_crc32c
import lmdb

from raftkv.backup.bbolt import pages
from raftkv.mvcc.backend import RECORD
from raftkv.mvcc.hashing import record_key
from raftkv.mvcc.lmdb_file import check_length
from raftkv.mvcc.records import DELETED

DIGEST_BYTES = 32
READ_BYTES = 1 << 20
_PAGE_BYTES = 512
"""Pages of both formats are a multiple of this. The remainder of the file is the digest."""


Progress = Callable[[int, int], None]
"""Called with the number of bytes processed so far, and their total."""


class OfflineError(Exception):
    """A file or directory cannot be used. The message is one line that says what is wrong and what to do."""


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
    """Version of etcd's storage format; empty before etcd 3.6, and for raftkv's older format."""


def check_digest(path: str, progress: Progress = no_progress) -> int:
    """Verify the digest at the end of a file, or raise OfflineError. Return the size of the file without it."""
    try:
        with open(path, "rb") as file:
            size = os.fstat(file.fileno()).st_size - DIGEST_BYTES
            digest, left = hashlib.sha256(), size
            while left > 0 and (data := file.read(min(left, READ_BYTES))):
                digest.update(data)
                left -= len(data)
                progress(size - left, size)
            if size <= 0 or digest.digest() != file.read():
                raise OfflineError(f"expected sha256 at the end of {path}: it is damaged, incomplete or not a snapshot")
    except OSError as error:
        raise unreadable(path, error) from error
    return size


def content_bytes(path: str, *, skip_hash_check: bool, progress: Progress = no_progress) -> int:
    """Return the size of a file without its digest, after verifying it unless `skip_hash_check` is set. Raises
    OfflineError."""
    if not skip_hash_check:
        return check_digest(path, progress)
    return _size(path) - DIGEST_BYTES * has_digest(path)


def has_digest(path: str) -> bool:
    """Whether a file has the size of whole pages and a digest. Raises OfflineError if it cannot be read."""
    return _size(path) % _PAGE_BYTES == DIGEST_BYTES


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError as error:
        raise unreadable(path, error) from error


def has_etcd_format(path: str) -> bool:
    """Whether a file starts like a bbolt file. Raises OfflineError if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return pages.decode_meta(file.read(pages.HEADER.size + pages.META_BYTES)) is not None
    except OSError as error:
        raise unreadable(path, error) from error


def check_lmdb(path: str) -> None:
    """Raise OfflineError if LMDB cannot open a file safely, because it has another format or is truncated."""
    try:
        if not check_length(path):
            raise OfflineError(f"{path} is not a snapshot")
    except lmdb.CorruptedError as error:
        raise OfflineError(f"{error}: copy or save the snapshot again") from error


def examine_lmdb(path: str, progress: Progress = no_progress, *, skip_hash_check: bool = False) -> Summary:
    """Verify a snapshot in the older format and return its contents, or raise OfflineError; `progress` reports the
    verification."""
    size = content_bytes(path, skip_hash_check=skip_hash_check, progress=progress)
    check_lmdb(path)
    try:
        with lmdb.open(path, subdir=False, readonly=True, lock=False, max_dbs=3) as environment:
            tables = {name: environment.open_db(name, create=False) for name in (b"meta", b"revisions")}
            with environment.begin() as txn:
                revision = int.from_bytes(txn.get(b"revision", db=tables[b"meta"]) or b"\0\0\0\0\0\0\0\1", "big")
                crc = 0
                exists: dict[bytes, bool] = {}
                with txn.cursor(db=tables[b"revisions"]) as cursor:
                    for _, block in cursor:
                        crc = google_crc32c.extend(crc, bytes(block))
                        exists.update(_changes(bytes(block)))
    except lmdb.Error as error:
        raise OfflineError(f"{path} is not a snapshot: {error}") from error
    return Summary(crc, revision, sum(exists.values()), size)


def _changes(block: bytes) -> Iterator[tuple[bytes, bool]]:
    """Yield the key of each record in a block, and whether it exists after that change."""
    offset = 0
    while offset < len(block):
        _, length = RECORD.unpack_from(block, offset)
        offset += RECORD.size + length
        record = block[offset - length : offset]
        yield record_key(record), not record.startswith(DELETED)
