"""The number of members and the ports of `raftkv cluster`, which are recorded in its directory."""

import json
import os
import socket
from pathlib import Path

from raftkv.testing.addresses import LOOPBACK, Ports

DEFAULT_MEMBERS, MAX_MEMBERS = 3, 9
MAX_FIRST_PORT = 65536 - 2 * MAX_MEMBERS
LAYOUT_FILE = "cluster.json"
_DEFAULT_CLIENT_PORTS = (2379, 22379, *range(32379, 32379 + 2 * (MAX_MEMBERS - 2), 2))
"""Client port of each member. The first three match docker-compose.yml, and all are below Linux's ephemeral ports."""
_OTHER_DIRECTORY = "choose another --data-dir for a new cluster"


class LayoutError(Exception):
    """The directory or a port cannot be used. The message includes the remedy."""


def claim(directory: Path, members: int | None, first_port: int | None) -> list[Ports]:
    """Return the ports of the members in `directory`, and record them there if the cluster is new.

    For an argument that is None, an existing cluster keeps its value and a new one gets the default.

    Raises:
        LayoutError: the directory holds another cluster or other files, or a port is in use. Nothing has been changed.
        OSError: the directory cannot be read or written.
    """
    recorded = _recorded(directory)
    ports = recorded or ports_of(members or DEFAULT_MEMBERS, first_port)
    if members not in (None, len(ports)):
        raise LayoutError(
            f"directory {directory} holds a cluster with --members {len(ports)}, not {members}: omit --members to "
            f"continue it, or {_OTHER_DIRECTORY}"
        )
    if first_port not in (None, ports[0].client):
        raise LayoutError(
            f"directory {directory} holds a cluster that starts at port {ports[0].client}, not {first_port}: omit "
            f"--port to continue it, or {_OTHER_DIRECTORY}"
        )
    for port in (port for pair in ports for port in pair):
        try:
            socket.create_server((LOOPBACK, port)).close()
        except OSError as error:
            reason = os.strerror(error.errno or 0).lower()
            other = f"{_OTHER_DIRECTORY} and pass --port" if recorded else "choose other ports with --port"
            raise LayoutError(f"cannot listen on port {port} ({reason}): stop the program there, or {other}") from error
    if not recorded:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / LAYOUT_FILE).write_text(json.dumps([pair._asdict() for pair in ports]) + "\n")
    return ports


def ports_of(members: int, first_port: int | None) -> list[Ports]:
    """Return the ports of a new cluster: consecutive ones from `first_port` on, or the default ones."""
    clients = _DEFAULT_CLIENT_PORTS if first_port is None else range(first_port, 65535, 2)
    return [Ports(client, client + 1) for client in clients[:members]]


def _recorded(directory: Path) -> list[Ports]:
    """Return the ports of the cluster in a directory, or an empty list if no member has data there."""
    file = directory / LAYOUT_FILE
    entries = list(directory.iterdir()) if directory.exists() else []
    if entries and file not in entries:
        raise LayoutError(f"directory {directory} has files that are not from `raftkv cluster`: {_OTHER_DIRECTORY}")
    # Treat a directory without subdirectories as unused: a failed first start leaves logs, but no data directories.
    if not any(entry.is_dir() for entry in entries):
        return []
    try:
        return [Ports(int(pair["client"]), int(pair["peer"])) for pair in json.loads(file.read_bytes())]
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
        raise LayoutError(f"{file} is damaged: restore it, or {_OTHER_DIRECTORY}") from error
