"""The names that show who holds a lock."""

import os
import socket

LOCK_MARK = b"raftkv lock of "
"""The start of the value of a lock's key. It tells the key from data, such as an entry of a service registry."""


def lock_value(owner: str | None) -> bytes:
    """Return the value of a lock's key. None stands for the calling process, as HOST:PID."""
    return LOCK_MARK + (owner or f"{socket.gethostname()}:{os.getpid()}").encode(errors="replace")


def lock_owner(value: bytes) -> str:
    """Return the owner in the value of a lock's key. Other clients usually leave it empty."""
    return value.removeprefix(LOCK_MARK).decode(errors="replace")
