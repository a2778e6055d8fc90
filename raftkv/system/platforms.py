"""Which parts of raftkv run on this operating system."""

import sys

RUNS_MEMBERS = sys.platform != "win32"
"""Whether this system can write a log and a store."""


class UnsupportedSystem(OSError):
    """This part of raftkv does not run on Windows."""

    def __init__(self, what: str = "a member") -> None:
        super().__init__(
            f"{what} needs Linux or macOS: use WSL or Docker. "
            "The client, raftctl and the console run on Windows, and can connect to members there"
        )


def require_unix(what: str) -> None:
    """Refuse to go on with `what`, such as `raftkv lab`, on a system that cannot run members.

    Raises:
        UnsupportedSystem: the system is Windows.
    """
    if sys.platform == "win32":
        raise UnsupportedSystem(what)
