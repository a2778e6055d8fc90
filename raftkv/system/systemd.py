"""What a service tells systemd: its readiness and status (sd_notify(3)), and the priority of its output."""

import logging
import os
import socket
from typing import TextIO

from raftkv.system import sockets, terminal

_PRIORITIES = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6}
"""The priorities of syslog(3), by the lowest log level that has them. Lower levels have priority 7."""


def expects_notifications() -> bool:
    """Return whether a service manager listens to this process, as it does for units of `Type=notify`."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify(status: str, *, ready: bool = False) -> None:
    """Send the text for `systemctl status`, and whether the start is complete. Blocks.

    Call this only if `expects_notifications()`.

    Raises:
        OSError: the service manager cannot be reached.
    """
    address = os.environ["NOTIFY_SOCKET"]
    # The text may quote other members. A newline would begin another assignment, and systemd drops long messages.
    line = terminal.joined(status)[:900]
    message = "READY=1\n" * ready + f"STATUS={line}"
    with socket.socket(sockets.unix_family(), socket.SOCK_DGRAM) as manager:
        # Allow a long wait: the service manager's queue may be full while the machine boots.
        manager.settimeout(30)
        manager.sendto(message.encode(), "\0" + address[1:] if address[0] == "@" else address)


def is_journal(stream: TextIO) -> bool:
    """Return whether a stream is connected to the journal (systemd.exec(5)).

    The variable alone does not show that, because a child whose output is redirected inherits it too.
    """
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def with_priority(line: str, level: int) -> str:
    """Return a line with the prefix from which the journal takes its priority (sd-daemon(3))."""
    priority = next((priority for lowest, priority in _PRIORITIES.items() if level >= lowest), 7)
    return f"<{priority}>{line}"
