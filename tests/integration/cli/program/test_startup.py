"""What raftctl imports for a call, and what it does with credentials in an endpoint."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment, raftctl
from tests.support.programs.servers import serve

LIST_MODULES = """
import sys
from raftctl.__main__ import main
try:
    main()
finally:
    print(*sys.modules, file=sys.stderr)
"""
LIST_CALLS = """
import sys
from raftctl.main import main
def record(frame, event, _):
    if event == "call":
        print(frame.f_code.co_qualname, file=sys.stderr)
import raftctl.commands.kv
sys.setprofile(record)
main()
"""
NEEDED = {
    "raftctl": "__main__ commands flags golang main printers reading session signals",
    "raftctl.commands": "kv",
    "raftctl.printers": "formats simple",
    "raftctl.reading": "ranges",
    "raftkv": "client pb protocol system",
    "raftkv.client": "_core _process _sync internal rpcs",
    "raftkv.client._core": "channels endpoints failover settings tls",
    "raftkv.client._sync": "connections login runtime transport",
    "raftkv.pb": "auth_pb2 descriptors kv_pb2 rpc_pb2",
}
"""The modules that `get` imports from each package. Each further one slows down every call."""
LIBRARIES = {"click", "google", "grpc", "typing_extensions"}


def test_get_imports_only_what_the_call_needs(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint:
        command = [sys.executable, "-c", LIST_MODULES, *LONG_TIMEOUTS, "--endpoints", endpoint, "get", "a"]
        done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=BOUND_SECONDS)
    assert done.returncode == 0, done.stderr
    loaded = [name.rpartition(".") for name in done.stderr.split()]
    assert {
        package: " ".join(sorted(one for owner, _, one in loaded if owner == package)) for package in NEEDED
    } == NEEDED
    # Packages that the installation loads at start-up, or that Cython creates, have no submodules here.
    packages = {owner.partition(".")[0] for owner, _, _ in loaded if owner} - sys.stdlib_module_names
    assert packages <= {"raftctl", "raftkv", "coverage", *LIBRARIES}


def test_get_builds_its_printer_and_its_connections_once(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint:
        command = [sys.executable, "-c", LIST_CALLS, *LONG_TIMEOUTS, "--endpoints", endpoint, "get", "a"]
        done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=BOUND_SECONDS)
    calls = done.stderr.split()
    assert (done.returncode, calls.count("make_printer"), calls.count("Connections.__init__")) == (0, 1, 1)


@pytest.mark.parametrize(
    "words",
    [
        ("--endpoints", "{}", "get", "a"),
        ("--endpoints", "{}", "endpoint", "health"),
        ("--endpoints", "{}", "doctor"),
        ("--endpoints", "{}", "defrag"),
        ("--endpoints", "127.0.0.1:1", "make-mirror", "{}"),
    ],
    ids=" ".join,
)
def test_credentials_in_an_endpoint_are_refused_and_not_printed(words: tuple[str, ...]) -> None:
    done = raftctl("--debug", *(word.format("http://ann:secret,1@127.0.0.1:1") for word in words))
    assert (done.status, done.stdout) == (128, b"")
    assert "contains credentials" in done.stderr
    assert "secret" not in done.stderr
