"""What raftkv promises on Windows. Run `python -P -m pytest tests/packaging/platforms/windows` there."""

import contextlib
import ctypes
import importlib
import json
import os
import pkgutil
import random
import re
import socket
import subprocess
import sys
import urllib.request
import venv
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.client import Client
from raftkv.embed import EmbeddedMember
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system.disk import OsDisk
from raftkv.testing import HostedMember, until
from raftkv.testing.addresses import Address, reserved_ports

BOUND_SECONDS = 120
REMEDY = "needs Linux or macOS: use WSL or Docker"
BINARY = b"\xff\r\n\x1a\n"
"""Bytes that text mode would change."""
LONG_TIMEOUTS = ("--dial-timeout=120s", "--command-timeout=120s")
SIGNALLED = """
import pathlib, runpy, signal, sys, threading, time

def wait(directory):
    while not (found := list(directory.glob("SIG*"))):
        time.sleep(0.01)
    signal.raise_signal(signal.Signals[found[0].name])

threading.Thread(target=wait, args=[pathlib.Path(sys.argv.pop(1))], daemon=True).start()
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
"""Runs a module, and raises the signal whose name appears in a directory. A real Ctrl-C would need a console."""
HOSTING = """
import os, sys
from raftkv.testing import HostedMember, host

member = HostedMember()
print(host._running_host().receiver._pid, flush=True)
sys.stdin.read()
os._exit(0)
"""
"""Prints the process ID of a member's host, and ends without any cleanup when its input is closed."""


class Running:
    """A module that runs in the background, with its output in a file."""

    def __init__(self, directory: Path, *arguments: str) -> None:
        self._directory = directory
        with (directory / "output").open("wb") as output:
            command = [sys.executable, "-c", SIGNALLED, str(directory), *arguments]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def output(self) -> str:
        return (self._directory / "output").read_text(errors="replace")

    def expect(self, pattern: str) -> re.Match[str]:
        until(lambda: self.process.poll() is not None or re.search(pattern, self.output()), pattern, BOUND_SECONDS)
        found = re.search(pattern, self.output())
        assert found, pattern
        return found

    def signal(self, name: str) -> int:
        """Raise a signal, and return the exit status."""
        (self._directory / name).touch()
        return self.process.wait(BOUND_SECONDS)

    def kill(self) -> None:
        """End the process with TerminateProcess, which runs no cleanup."""
        self.process.kill()
        self.process.wait()


type Start = Callable[..., Running]


@pytest.fixture
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    started: list[Running] = []

    def add(*arguments: str) -> Running:
        started.append(Running(tmp_path_factory.mktemp("process"), *arguments))
        return started[-1]

    yield add
    for one in started:
        one.kill()
        print(one.output())
    assert not any("Traceback" in one.output() for one in started)


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def address() -> Iterator[Address]:
    with reserved_ports() as ports:
        yield Address(ports)


def python(*arguments: str, stdin: bytes = b"", status: int = 0) -> bytes:
    """Run Python, and return its stdout, or its stderr if it has to fail."""
    command = [sys.executable, *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=BOUND_SECONDS, check=False)
    assert done.returncode == status, done.stderr.decode(errors="replace")
    return done.stderr if status else done.stdout


def raftctl(*arguments: str, stdin: bytes = b"", status: int = 0) -> bytes:
    return python("-m", "raftctl", *LONG_TIMEOUTS, *arguments, stdin=stdin, status=status)


def fetch(url: str, body: bytes | None = None) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body, BOUND_SECONDS) as response:
        return bytes(response.read())


def contents(client: Client) -> dict[str, bytes]:
    return {one.key: one.value for one in client.range(prefix="")}


def is_closed(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


@contextlib.contextmanager
def watched(pid: int) -> Iterator[Callable[[], bool]]:
    """Yield a function that returns whether a process has ended. Its ID cannot be reused meanwhile."""
    kernel, synchronize = ctypes.CDLL("kernel32"), 1 << 20
    handle = kernel.OpenProcess(synchronize, False, pid)
    assert handle
    try:
        yield lambda: kernel.WaitForSingleObject(handle, 0) == 0
    finally:
        kernel.CloseHandle(handle)


def is_connected(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        while connection.recv(1000):
            pass
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def test_every_module_can_be_imported() -> None:
    for package in ("raftctl", "raftkv"):
        for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)


def test_the_version_has_no_warning() -> None:
    printed = subprocess.check_output([sys.executable, "-m", "raftkv", "--version"], stderr=subprocess.STDOUT)
    assert b"plain Python" in printed
    assert b"uvloop" not in printed


def test_a_rename_waits_for_another_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("new").write_text("new")
    with open("old", "w") as scanner:
        monkeypatch.setattr("raftkv.system.files.time", SimpleNamespace(sleep=lambda _: scanner.close()))
        OsDisk().rename("new", "old")
        assert scanner.closed
    assert Path("old").read_text() == "new"


def test_a_member_keeps_its_data(start: Start, address: Address, tmp_path: Path) -> None:
    data, endpoint = tmp_path / "data", f"127.0.0.1:{address.ports.client}"
    command = ("raftkv", f"--data-dir={data}", *address.flags(), "--snapshot-count=20", "--snapshot-catchup-entries=1")
    member = start(*command)
    member.expect("(?s)durability on Windows is unproven.*clients on")
    assert "chmod" not in member.output()
    assert b"is in use" in raftctl("defrag", f"--data-dir={data}", status=1)
    with pytest.raises(PermissionError):
        (data / "member/lock").unlink()
    (first_segment,) = data.glob("member/wal/*.wal")
    large = random.Random(0).randbytes(1 << 20)
    with Client(endpoint, timeout=BOUND_SECONDS) as client:
        for _ in range(SEGMENT_BYTES // len(large) + 2):
            client.put("large", large)
        until(lambda: client.put("small", BINARY) and not first_segment.exists(), "the log is compacted", BOUND_SECONDS)
        client.admin.compact(client.admin.hash_keys().revision, physical=True)
        client.admin.defragment()
        until(lambda: sum(one.stat().st_size for one in os.scandir(data / "member/store")) < 8 << 20, "it shrinks")
        Path("saved.db").write_text("an older snapshot")
        raftctl(f"--endpoints={endpoint}", "snapshot", "save", "saved.db")
        client.put("last", "write")
        member.kill()

    member = start(*command)
    member.expect("clients on")
    with Client(endpoint, timeout=BOUND_SECONDS) as client:
        assert contents(client) == {"large": large, "small": BINARY, "last": b"write"}
        client.put("after", "the restart")
        assert b"os_fd_limit 512" in fetch(f"http://{endpoint}/metrics")
        member.kill()

    assert b"after" in python("-m", "raftkv", "wal", "dump", str(data))
    raftctl("snapshot", "salvage", str(data), "salvaged.db")
    assert raftctl("get", "last", "--from", "salvaged.db") == b"last\nwrite\n"
    raftctl("hashkv", "saved.db")
    raftctl("snapshot", "restore", "saved.db", "--data-dir=restored")
    member = start("raftkv", "--data-dir=restored", *address.flags())
    member.expect("clients on")
    with Client(endpoint, timeout=BOUND_SECONDS) as client:
        assert contents(client) == {"large": large, "small": BINARY}
    assert member.signal("SIGBREAK") == 0


def test_a_member_starts_below_a_folder_that_it_cannot_sync(tmp_path: Path) -> None:
    if sys.platform == "win32":
        kernel = ctypes.WinDLL("kernel32")
        kernel.CreateFileW.restype = ctypes.c_void_p
        # A handle that admits only readers causes the same exception as an access list.
        (parent := tmp_path / "Users").mkdir()
        share_read, open_existing, open_directory = 1, 3, 1 << 25
        handle = kernel.CreateFileW(str(parent), 1, share_read, None, open_existing, open_directory, None)
        assert handle != ctypes.c_void_p(-1).value
        with pytest.raises(PermissionError):
            OsDisk().sync_directory(str(parent))
        for _ in range(2):
            with HostedMember(flags=[f"--data-dir={parent}/data"]) as member:
                member.client(timeout=BOUND_SECONDS).put("key", "value")
        kernel.CloseHandle(ctypes.c_void_p(handle))


def test_file_urls_have_a_drive(start: Start, address: Address, tmp_path: Path) -> None:
    archive, log = (f"file:///{tmp_path.as_posix()}/{name}" for name in ("archive", "log"))
    endpoint = f"127.0.0.1:{address.ports.client}"
    assert archive.encode() in raftctl("backup", "init", archive)
    member = start("raftkv", "--data-dir=old", *address.flags(), "--backup-url", archive, f"--log-outputs=stderr,{log}")
    member.expect("clients on")
    with Client(endpoint, timeout=BOUND_SECONDS) as client:
        client.put("key", BINARY)
    member.expect("archived a base backup")
    assert member.signal("SIGINT") == 0
    assert b"stopped" in Path("log").read_bytes()
    raftctl("backup", "export", archive, "exported.db")
    restore = ("--restore-from=exported.db", "--restore-start-revision=1000000000")
    start("raftkv", "--data-dir=new", *address.flags(), *restore).expect("clients on")
    with Client(endpoint, timeout=BOUND_SECONDS) as client:
        assert contents(client) == {"key": BINARY}


def test_threads_share_a_file_while_it_grows() -> None:
    with contextlib.closing(OsDisk().create("file", 0)) as file, ThreadPoolExecutor(4) as threads:

        def use(number: int) -> bool:
            data = number.to_bytes(2) * 50
            file.write(100 * number, data)
            return file.read(100 * number, 100) == data

        assert all(threads.map(use, range(1000)))
        for size in (100_010, 1):
            file.grow(size)
            assert file.read(100_000, 100) == bytes(10)


def test_the_audit_log_rotates(tmp_path: Path) -> None:
    with HostedMember(flags=[f"--audit-log={tmp_path}/audit", "--audit-log-max-bytes=4096"]) as member:
        client = member.client(timeout=BOUND_SECONDS)
        until(lambda: client.put("k" * 500, "value") and Path("audit.2").exists(), "it has rotated twice")


def test_a_member_survives_more_sockets_than_select_takes(raftkv: HostedMember) -> None:
    client = raftkv.client(timeout=BOUND_SECONDS)
    with client.watch("key") as changes, contextlib.ExitStack() as connections:
        opened = []
        for _ in range(600):
            connection = connections.enter_context(socket.create_connection((raftkv.host, raftkv.port), BOUND_SECONDS))
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(1000).startswith(b"HTTP/1.1")
            opened.append(connection)
        # Survival alone proves little, because conda-forge's Python can select more sockets than that of python.org.
        until(lambda: sum(map(is_connected, opened)) <= 384, "the surplus is closed")
        client.put("key", "value")
        assert changes.next(BOUND_SECONDS).value == b"value"
    until(lambda: "limited to 512 sockets" in raftkv.log(), "the log names the limit")


def test_the_host_works_in_a_virtual_environment_and_ends_with_its_parent(tmp_path: Path) -> None:
    venv.create("venv", system_site_packages=True)
    command = [str(tmp_path / "venv/Scripts/python.exe"), "-c", HOSTING]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        with watched(int(parent.stdout.readline())) as has_ended:
            assert not has_ended()
            parent.communicate(timeout=BOUND_SECONDS)
            until(has_ended, "the host has ended")


def test_both_clients_work(raftkv: HostedMember) -> None:
    assert python(str(Path(__file__).parents[2] / "installation/use_client.py"), raftkv.endpoints).strip() == b"OK"


@pytest.mark.usefixtures("raftkv")
def test_raftctl_reads_and_writes() -> None:
    raftctl("put", "key", stdin=BINARY)
    assert raftctl("txn", stdin=b"\r\nget key\r\n\r\n\r\n") == b"SUCCESS\n\nkey\n" + BINARY + b"\n"
    assert raftctl("lock", "name", "--", sys.executable, "-c", 'print("100%")').strip() == b"100%"


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The Python program to which `job.cmd` in PATH passes its arguments, as npm.cmd does."""
    (directory := tmp_path / "Program Files (x86)").mkdir()
    (directory / "job").write_text("#!/bin/sh\n")
    (directory / "job.cmd").write_text(f'@"{sys.executable}" job.py %*\n')
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    return tmp_path / "job.py"


@pytest.mark.usefixtures("raftkv")
def test_a_batch_file_gets_its_arguments_or_does_not_run(job: Path) -> None:
    job.write_text("import json, sys; json.dump(sys.argv[1:], sys.stderr); print(file=sys.stderr); sys.exit(7)")
    words = ["plain", "", "a b\\", "a&echo", "a|b", ">file", "a^b", "(a)", "a=b;c", "!PATH!", "é"]
    assert json.loads(raftctl("lock", "name", "--", "job", *words, status=7).splitlines()[0]) == words
    for name, word in (("job", '"&echo'), ("job.CMD. ", "%PATH%"), ("job.cmd", "a\nb")):
        assert b"cmd.exe would interpret" in raftctl("lock", "name", "--", name, word, status=1)
    assert b"command not found" in raftctl("lock", "name", "--", "missing", status=1)


def test_a_lost_lock_ends_the_program_of_a_batch_file(raftkv: HostedMember, job: Path, start: Start) -> None:
    job.write_text(
        "import socket\nserver = socket.create_server(('127.0.0.1', 0))\nserver.settimeout(120)\n"
        "print(server.getsockname(), flush=True)\nwhile True: server.accept()[0].close()"
    )
    holder = start("raftctl", *LONG_TIMEOUTS, "lock", "name", "--", "job")
    port = int(holder.expect(r", (\d+)\)")[1])
    client = raftkv.client(timeout=BOUND_SECONDS)
    (key,) = client.range(prefix="name/")
    client.revoke_lease(key.lease)
    assert holder.process.wait(BOUND_SECONDS) == 1
    until(lambda: is_closed(port), "the program has ended")


@pytest.mark.parametrize(("command", "name"), [("lock name", "SIGINT"), ("elect name value", "SIGBREAK")])
def test_a_signal_releases_a_lock(raftkv: HostedMember, start: Start, command: str, name: str) -> None:
    holder = start("raftctl", *LONG_TIMEOUTS, *command.split())
    holder.expect("name/")
    assert holder.signal(name) == 0
    assert contents(raftkv.client(timeout=BOUND_SECONDS)) == {}


def test_a_closed_pipe_ends_raftctl_silently() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        command = [sys.executable, "-m", "raftctl", "version"]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, timeout=BOUND_SECONDS, check=False)
    assert (done.returncode, done.stderr) == (141, b"")


def test_raftctl_mirrors(raftkv: HostedMember, start: Start) -> None:
    client = raftkv.client(timeout=BOUND_SECONDS)
    client.put("from/key", "value")
    start("raftctl", *LONG_TIMEOUTS, "make-mirror", "--prefix=from/", "--dest-prefix=to/", raftkv.endpoints)
    until(lambda: client.get("to/key"), "the key is copied")


def test_the_console_works(raftkv: HostedMember, start: Start) -> None:
    raftkv.client(timeout=BOUND_SECONDS).put("key", "value")
    console = start("raftctl", *LONG_TIMEOUTS, "console", "--no-browser")
    url = console.expect(r"Open (\S+)\s")[1]
    assert fetch(url).lower().startswith(b"<!doctype html>")
    assert json.loads(fetch(f"{url}api/value", b'{"key": "key"}'))["text"] == "value"
    assert console.signal("SIGINT") == 130


def test_embedding_and_fault_injection_name_wsl(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    for command in ("cluster", "lab", "sim"):
        (line,) = python("-m", "raftkv", command, status=1).decode().splitlines()
        assert REMEDY in line
    with pytest.raises(OSError, match=REMEDY):
        EmbeddedMember("name", "data")
    with pytest.raises(pytest.fail.Exception, match=f"fixture raftkv_cluster: a test cluster {REMEDY}"):
        request.getfixturevalue("raftkv_cluster")
    assert list(tmp_path.iterdir()) == []
