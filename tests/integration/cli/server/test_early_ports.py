"""The client ports listen before the server is imported. These tests hold a member just before that import."""

import contextlib
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.supervision.program import member_environment
from raftkv.testing.addresses import LOOPBACK, Address, Ports, reserved_ports

HELD = """
import sys
before = set(sys.modules)

class Hold:
    def find_spec(name, *_):
        if name == "raftkv.serve":
            print(*set(sys.modules) - before, flush=True)
            sys.stdin.readline()

sys.meta_path.insert(0, Hold)
from raftkv.__main__ import main
sys.exit(main())
"""
MAX_OWN_MODULES = 28
SLOW_TO_IMPORT = {"asyncio", "difflib", "json", "logging", "ssl", "subprocess"}
SECONDS = 120
VERSION = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"


class Held:
    """A member that has read its settings, and imports the server after `release`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        self.process = process
        self.modules = set(process.stdout.readline().split())

    def release(self) -> None:
        assert self.process.stdin is not None
        print(file=self.process.stdin, flush=True)

    def finish(self) -> tuple[int, str]:
        """Release the member, and return its exit status and its log."""
        log = self.process.communicate("\n", SECONDS)[1]
        return self.process.returncode, log


@contextlib.contextmanager
def held(directory: Path, ports: Ports, *flags: str) -> Iterator[Held]:
    """Start a member whose clients use a TCP port and the Unix socket `s`."""
    urls = f"--listen-client-urls=http://{LOOPBACK}:{ports.client},unix://s"
    command = [sys.executable, "-P", "-c", HELD, *Address(ports).flags(), urls, *flags]
    pipe, environment = subprocess.PIPE, member_environment({})
    with subprocess.Popen(
        command, cwd=directory, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as process:
        try:
            yield Held(process)
        finally:
            process.kill()


@pytest.fixture
def ports() -> Iterator[Ports]:
    with reserved_ports() as reserved:
        yield reserved


def assert_answered(connection: socket.socket) -> None:
    connection.settimeout(SECONDS)
    assert connection.recv(4096).startswith(b"HTTP/1.1 200")


def test_requests_that_are_sent_before_the_import_are_answered(
    tmp_path: Path, ports: Ports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with held(tmp_path, ports) as member, socket.socket() as tcp, socket.socket(socket.AF_UNIX) as unix:
        own = {name for name in member.modules if name.startswith("raftkv")}
        assert len(own) <= MAX_OWN_MODULES, own
        assert {name.partition(".")[0] for name in member.modules - own} <= sys.stdlib_module_names - SLOW_TO_IMPORT
        tcp.connect((LOOPBACK, ports.client))
        unix.connect("s")
        for connection in (tcp, unix):
            connection.sendall(VERSION)
        # Other members take a refused connection as proof that this one is down.
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, ports.peer))
        member.release()
        assert_answered(tcp)
        assert_answered(unix)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_member_that_listens_stops_cleanly(tmp_path: Path, ports: Ports, number: int) -> None:
    with held(tmp_path, ports) as member:
        member.process.send_signal(number)
        status, log = member.finish()
    assert status == 0, log
    assert not (tmp_path / "s").exists()


@pytest.mark.parametrize("flag", ["--log-outputs=absent/log", "--auth-token=unknown"])
def test_a_refused_start_removes_its_socket(tmp_path: Path, ports: Ports, flag: str) -> None:
    with held(tmp_path, ports, flag) as member:
        assert (tmp_path / "s").is_socket()
        status, log = member.finish()
    assert status == 1
    assert flag.partition("=")[0] in log
    assert not (tmp_path / "s").exists()


def test_a_port_that_is_released_during_the_import_is_used(tmp_path: Path, ports: Ports) -> None:
    """A script may start a member while its predecessor still stops."""
    with socket.create_server((LOOPBACK, ports.client)) as predecessor, held(tmp_path, ports) as member:
        predecessor.close()
        member.release()
        assert member.process.stderr is not None
        assert any(f"clients on {LOOPBACK}:{ports.client}" in line for line in member.process.stderr)
