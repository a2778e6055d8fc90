"""What a member imports until it serves. Imports take most of the CPU time of a start."""

import re
import socket
import sys
from pathlib import Path
from urllib.parse import urlsplit

from raftkv.testing import Program, until
from tests.support.programs.processes import Cluster

MAX_OWN_MODULES = 405
LIBRARIES = {
    "bcrypt",
    "fastcrc",
    "google",
    "h11",
    "hpack",
    "prometheus_client",
    "sortedcontainers",
    "uvloop",
    "wsproto",
}
OPTIONAL = {
    "raftkv.backup.archive",
    "raftkv.backup.archiver",
    "raftkv.client",
    "raftkv.testing",
    "raftkv.simulation",
    "raftkv.admin",
    "raftkv.lab",
}
LIST_MODULES = """
import sys
before = set(sys.modules)
from raftkv.__main__ import main
main()
print("imported:", *set(sys.modules) - before, file=sys.stderr)
"""
FORBID_IMPORTS = """
import sys
from raftkv import main
from raftkv.system import garbage

class Forbidden:
    def find_spec(name, *_):
        if name.partition(".")[0] not in sys.stdlib_module_names:
            raise ModuleNotFoundError(name)

def forbid():
    sys.meta_path.insert(0, Forbidden)
    print("imports are forbidden", file=sys.stderr)

garbage.tune_interpreter = forbid
main.main()
"""
UPGRADE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


def test_a_member_imports_no_feature_that_it_does_not_use(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        member.start(Program([sys.executable, "-P", "-c", LIST_MODULES], {}))
        cluster.wait_ready()
        member.stop()
        loaded = set(re.findall(r"imported: (.*)", member.log())[0].split())
    assert not loaded & OPTIONAL
    assert len([name for name in loaded if name.startswith("raftkv.")]) <= MAX_OWN_MODULES
    # The modules that Cython and mypyc create have no submodules.
    packages = {name.partition(".")[0] for name in loaded if "." in name} - sys.stdlib_module_names
    assert packages <= {"raftkv", *LIBRARIES}


def test_a_member_that_serves_imports_nothing_for_metrics_or_websockets(tmp_path: Path) -> None:
    """An import would hold up the event loop, and a deployment may have deleted the files by then."""
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        member.start(Program([sys.executable, "-P", "-c", FORBID_IMPORTS], {}))
        until(lambda: "imports are forbidden" in member.log(), "the member has started")
        assert member.responds("/metrics", 60)
        url = urlsplit(member.client_url)
        with socket.create_connection((url.hostname, url.port), 60) as connection:
            connection.sendall(UPGRADE)
            assert connection.recv(4096).startswith(b"HTTP/1.1 101")
