"""Files without a name, which never reach a disk and do not outlive the process."""

import contextlib
import os
import sys
from collections.abc import Iterator
lazy import ctypes

from raftkv.system.processes import lacks_proc

_MFD_CLOEXEC = 1


@contextlib.contextmanager
def memory_file(data: bytes, name: str) -> Iterator[str | None]:
    """Yield a path at which this process can read `data`; None except on Linux with /proc. `name` is for errors."""
    if sys.platform == "linux" and not lacks_proc():
        # Builds of Python for an old glibc, such as conda's, lack `os.memfd_create`.
        descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"raftkv", _MFD_CLOEXEC)
        if descriptor < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), name)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{descriptor}"
    else:
        yield None
