"""With the calls that Windows has, the client, raftctl and the console work, and the rest explains why it does not."""

import json
import signal
import sys
from pathlib import Path

import pytest

from raftkv.testing import HostedMember, until
from tests.packaging.platforms.site import fetch, read_until, run_on, started_on
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS

REMEDY = "needs Linux or macOS: use WSL or Docker"
SIGBREAK = signal.SIGQUIT
"""The signal that stands for Ctrl-Break in the emulation."""

CLIENTS = """
import asyncio, sys
from raftkv.client import AsyncClient, Client

with Client(sys.argv[1], timeout=60) as client, client.lock("lock"):
    client.put("key", "blocking")

async def main():
    async with AsyncClient(sys.argv[1], timeout=60) as client, client.lock("lock"):
        print((await client.get("key")).value.decode())

asyncio.run(main())
"""
ALL_MODULES = """
import importlib, pkgutil, raftctl, raftkv

for package in (raftctl, raftkv):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
"""
PROJECT = """
import raftkv.testing

def test_without_fixtures(): pass
def test_member(raftkv): pass
def test_cluster(raftkv_cluster): pass
"""


@pytest.fixture
def flags(raftkv: HostedMember) -> tuple[str, ...]:
    """The arguments of Python that run raftctl against a member on Linux."""
    return ("-m", "raftctl", "--endpoints", raftkv.endpoints, *LONG_TIMEOUTS)


def succeed(*arguments: str, stdin: bytes = b"") -> bytes:
    result = run_on("win32", *arguments, stdin=stdin)
    assert result.status == 0, result.stderr
    return result.stdout


def test_every_module_can_be_imported() -> None:
    succeed("-c", ALL_MODULES)


def test_both_clients_work(raftkv: HostedMember) -> None:
    assert succeed("-c", CLIENTS, raftkv.endpoints) == b"blocking\n"


def test_raftctl_reads_and_writes(flags: tuple[str, ...]) -> None:
    succeed(*flags, "put", "key", stdin=b"\xff\r\n\x1a")
    assert succeed(*flags, "txn", stdin=b"\r\nget key\r\n\r\n\r\n") == b"SUCCESS\n\nkey\n\xff\r\n\x1a\n"
    assert succeed(*flags, "lock", "name", "--", sys.executable, "-c", "print('locked')") == b"locked\n"


def test_raftctl_saves_and_reads_snapshots_but_makes_no_data_directory(flags: tuple[str, ...], tmp_path: Path) -> None:
    saved = tmp_path / "saved.db"
    saved.write_text("an older snapshot")
    succeed(*flags, "put", "key", "value")
    succeed(*flags, "snapshot", "save", str(saved))
    assert succeed(*flags, "snapshot", "read-etcd", str(saved), "get", "key") == b"key\nvalue\n"
    succeed(*flags, "hashkv", str(saved))
    (tmp_path / "data/member/wal").mkdir(parents=True)
    (tmp_path / "data/member/wal/0.wal").touch()
    for arguments in (
        ("snapshot", "restore", str(saved), "--data-dir", str(tmp_path / "restored")),
        ("snapshot", "salvage", str(tmp_path / "data"), str(tmp_path / "salvaged.db")),
        ("defrag", "--data-dir", str(tmp_path / "data")),
    ):
        result = run_on("win32", *flags, *arguments)
        assert result.status == 1
        assert REMEDY in result.stderr
    assert not (tmp_path / "restored").exists()


@pytest.mark.parametrize(("command", "number"), [("lock name", signal.SIGINT), ("elect name value", SIGBREAK)])
def test_a_signal_releases_a_lock(flags: tuple[str, ...], command: str, number: signal.Signals) -> None:
    with started_on("win32", *flags, *command.split()) as holder:
        key = read_until(holder, r"^name/\w+")[0]
        holder.send_signal(number)
        assert holder.wait(BOUND_SECONDS) == 0
    assert succeed(*flags, "get", key) == b""


def test_a_closed_pipe_ends_raftctl_silently() -> None:
    code = """
import errno, io, sys
from raftctl.main import main

class ClosedPipe(io.RawIOBase):
    def writable(self): return True
    def write(self, data): raise OSError(errno.EINVAL, "Invalid argument")

sys.stdout = io.TextIOWrapper(ClosedPipe())
main()
"""
    assert run_on("win32", "-c", code, "version") == (141, b"", "")


def test_raftctl_mirrors(flags: tuple[str, ...], raftkv: HostedMember) -> None:
    client = raftkv.client(timeout=BOUND_SECONDS)
    client.put("from/key", "value")
    with started_on("win32", *flags, "make-mirror", "--prefix", "from/", "--dest-prefix", "to/", raftkv.endpoints):
        until(lambda: client.get("to/key"), "the key is copied")


def test_the_console_works(flags: tuple[str, ...], raftkv: HostedMember) -> None:
    raftkv.client(timeout=BOUND_SECONDS).put("key", "value")
    with started_on("win32", *flags, "console", "--no-browser") as console:
        url = read_until(console, r"^Open (\S+)")[1]
        assert fetch(url).lower().startswith(b"<!doctype html>")
        assert json.loads(fetch(f"{url}api/value", key="key"))["text"] == "value"
        console.send_signal(signal.SIGINT)
        assert console.wait(BOUND_SECONDS) == 130


@pytest.mark.parametrize("arguments", ["", "cluster", "lab", "sim", "wal dump data"])
def test_raftkv_names_the_remedy(arguments: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    result = run_on("win32", "-m", "raftkv", *arguments.split())
    assert result.status == 1
    assert REMEDY in result.stderr
    assert result.stderr.count("\n") == 1
    assert list(tmp_path.iterdir()) == []


def test_raftkv_prints_its_version() -> None:
    assert b"raftkv" in succeed("-m", "raftkv", "--version")


def test_pytest_starts_and_the_fixtures_name_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "test_project.py").write_text(PROJECT)
    # pytest-timeout and pytest-xdist would use what only Linux has, because they see the real `sys.platform`.
    options = ("-q", "-p", "no:timeout", "-p", "no:xdist", "--rootdir", str(tmp_path))
    output = run_on("win32", "-m", "pytest", *options, str(tmp_path)).stdout.decode()
    assert "\n1 passed, 2 errors in" in output, output
    assert f"\nfixture raftkv: a member {REMEDY}" in output
    assert f"\nfixture raftkv_cluster: a test cluster {REMEDY}" in output
    assert "UnsupportedSystem" not in output
