"""Which parts of raftkv run on this operating system."""

import sys

_WINDOWS_WARNING = (
    "durability on Windows is unproven, so a power failure may lose acknowledged writes: use this member only for "
    "development, and Linux for data that matters"
)


class UnsupportedSystem(OSError):
    """This part of raftkv does not run on Windows."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what} needs Linux or macOS: use WSL or Docker. "
            "A member for development, the `raftkv` fixture, the client and raftctl run on Windows"
        )


def durability_warnings() -> list[str]:
    """Return what a member has to say about the safety of its data on this system, one line each."""
    return [_WINDOWS_WARNING] if sys.platform == "win32" else []


def require_unix(what: str) -> None:
    """Refuse to go on with `what`, such as `raftkv lab`, on a system without fork, SIGSTOP and Unix sockets.

    Raises:
        UnsupportedSystem: the system is Windows.
    """
    if sys.platform == "win32":
        raise UnsupportedSystem(what)
