"""The certificates that all servers and clients under load share."""

import atexit
import shutil
import tempfile
from functools import cache
from pathlib import Path

from raftctl.cluster.directory import create
from raftctl.cluster.inventory import Inventory
from raftctl.cluster.members import Address


def uses_tls(endpoint: str) -> bool:
    """Return whether the URL of a member requires TLS."""
    return endpoint.startswith("https://")


@cache
def _folders() -> Path:
    directory = tempfile.mkdtemp(prefix="raftkv-certs-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    inventory = Inventory(shared_hosts=["127.0.0.1", "::1"])
    inventory.add_members({"all": Address("localhost", 2379)})
    return create(Path(directory), inventory).path


def certificates() -> Path:
    """Return the folder with root's ca.crt, tls.crt and tls.key. It is removed when this process exits."""
    return _folders() / "users/root"


def member_flags() -> list[str]:
    """Return the flags for TLS on the client port and between the members."""
    folder = _folders() / "members/all"
    files = {"cert": "client/tls.crt", "key": "client/tls.key"}
    files |= {"peer-cert": "peer/tls.crt", "peer-key": "peer/tls.key", "peer-trusted-ca": "peer/ca.crt"}
    return ["--peer-client-cert-auth", *(f"--{flag}-file={folder / name}" for flag, name in files.items())]
