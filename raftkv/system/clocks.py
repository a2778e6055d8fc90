"""Clocks that follow neither the wall clock nor a test that freezes time."""

import functools
import sys
import time
from typing import NamedTuple
lazy import hashlib

from raftkv.system import files


def real_monotonic() -> float:
    """Return the seconds of a monotonic clock that freezegun and time-machine do not replace, except on Windows."""
    if sys.platform == "win32":
        return time.monotonic()
    else:
        return time.clock_gettime(time.CLOCK_MONOTONIC)


class BootTime(NamedTuple):
    """A reading of the boot clock, which all processes share, and which also runs while the machine is suspended."""

    boot: bytes
    """16 bytes that are equal for readings that can be compared; zeros if that is unknown."""
    seconds: float


def boot_time() -> BootTime:
    """Read the boot clock."""
    if sys.platform == "linux":
        return BootTime(_boot_clock_id(), time.clock_gettime(time.CLOCK_BOOTTIME))
    elif sys.platform == "darwin":
        return BootTime(_boot_clock_id(), time.clock_gettime(time.CLOCK_MONOTONIC_RAW))
    else:
        return BootTime(bytes(16), real_monotonic())


@functools.cache
def _boot_clock_id() -> bytes:
    boot = files.boot_id()
    if boot is None:
        return bytes(16)
    # A time namespace shifts the clock, but keeps the boot ID.
    return hashlib.sha256(boot + files.clock_offsets()).digest()[:16]
