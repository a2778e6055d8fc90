"""Notifications for systemd, which units of `Type=notify` require (sd_notify(3))."""

import logging
import os
import socket

from raftkv.system import sockets

logger = logging.getLogger(__name__)


def notify_ready() -> None:
    """Tell the service manager in NOTIFY_SOCKET, if there is one, that the start is complete. Blocks, and
    logs errors."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    try:
        with socket.socket(sockets.unix_family(), socket.SOCK_DGRAM) as manager:
            # Allow a long wait: the service manager's queue may be full while the machine boots.
            manager.settimeout(30)
            manager.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)
    except OSError as error:
        logger.warning("cannot notify systemd at NOTIFY_SOCKET=%s: %s", address, error)
