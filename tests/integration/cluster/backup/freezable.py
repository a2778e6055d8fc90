"""A member whose archive hangs like a lost network mount while the file $TEST_ARCHIVE_LOCK is locked."""

import fcntl
import os
import sys
from collections.abc import Callable
from typing import Any

from raftkv.backup.archive.directory import DirectoryBucket
from raftkv.main import main


def freezable(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method that first waits for the lock."""

    def call(*arguments: Any, **options: Any) -> Any:
        with open(os.environ["TEST_ARCHIVE_LOCK"], "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
        return method(*arguments, **options)

    return call


if __name__ == "__main__":
    for name in ("put", "get", "list", "delete"):
        setattr(DirectoryBucket, name, freezable(getattr(DirectoryBucket, name)))
    sys.exit(main())
