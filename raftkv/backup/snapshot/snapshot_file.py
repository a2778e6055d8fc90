"""Snapshot files: a database, followed by its SHA-256.

The database has etcd's format, which `etcd_file` describes.
"""

import hashlib
import os
from collections.abc import Callable
from typing import NamedTuple

DIGEST_BYTES = 32
READ_BYTES = 1 << 20
_PAGE_BYTES = 512
"""Size of which every database is a multiple. A remainder of `DIGEST_BYTES` shows that a file ends with a digest."""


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
    """Version of etcd's storage format; empty before etcd 3.6."""


def check_digest(path: str, progress: Progress = no_progress) -> int:
    """Verify the digest at the end of a file. Return the size of the file without it.

    Raises:
        OfflineError: the file cannot be read, or its digest is missing or wrong.
    """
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
    """Return the size of a file without its digest, after verifying it unless `skip_hash_check` is set.

    Raises:
        OfflineError: the file cannot be read, or fails the verification.
    """
    if not skip_hash_check:
        return check_digest(path, progress)
    return _size(path) - DIGEST_BYTES * has_digest(path)


def has_digest(path: str) -> bool:
    """Whether a file has the size of whole pages and a digest.

    Raises:
        OfflineError: the file cannot be read.
    """
    return _size(path) % _PAGE_BYTES == DIGEST_BYTES


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError as error:
        raise unreadable(path, error) from error
