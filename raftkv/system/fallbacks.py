"""Finds the libraries that run without their native code, which is correct but slow.

All other libraries with native code, including that for CRC-32C, fail to install or to import without it.
"""

import sys
from functools import cache
from typing import NamedTuple


class Fallback(NamedTuple):
    """A slow replacement for a library's native code."""

    library: str
    problem: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.problem}: {self.remedy}"


PROTOBUF = Fallback(
    "protobuf",
    "protobuf runs without its C extension, which slows down all requests",
    "unset PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION or, if it is not set, install a C compiler and run "
    "`pip install --force-reinstall --no-binary protobuf protobuf`",
)
UVLOOP = Fallback(
    "uvloop", "uvloop cannot be imported, which slows down all requests", "run `pip install --force-reinstall uvloop`"
)


@cache
def of_member() -> tuple[Fallback, ...]:
    """Return the fallbacks that slow down a member in this process."""
    from google.protobuf import descriptor_pool

    # A C extension replaces this class with its own. protobuf has no public way to name its implementation.
    found = [PROTOBUF] if type(descriptor_pool.Default()) is descriptor_pool.DescriptorPool else []
    # uvloop does not exist for Windows.
    if sys.platform != "win32":
        try:
            import uvloop  # noqa: F401
        except ImportError:
            found.append(UVLOOP)
    return tuple(found)
