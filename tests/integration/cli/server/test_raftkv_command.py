"""The `raftkv` command as a separate process: invalid settings, starting and stopping."""

import contextlib
import errno
import fcntl
import json
import os
import re
import resource
import shlex
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import grpc
import pytest

from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.system.build_info import COMPILED
from tests.integration.cli.raftkv_command import BOUND_SECONDS, COMMAND, environment
from tests.support import secrets
from tests.support.programs import zygote
from tests.support.programs.processes import Process, free_ports
from tests.support.programs.raftctl import Result

ANY_PORTS = [
    *("--listen-client-urls", "http://127.0.0.1:0", "--advertise-client-urls", "http://127.0.0.1:2379"),
    *("--listen-peer-urls", "http://127.0.0.1:0"),
]
STARTED = re.compile(r"clients on (\S+), peers on (\S+), data in (\S+)")


def run(directory: Path, *arguments: str, **variables: str) -> Result:
    with contextlib.chdir(directory):
        result = zygote.run(["raftkv", *arguments], environment() | variables, preload=Process.preload)
    secrets.search("raftkv", result.stderr)
    return result


def error_of(directory: Path, *arguments: str, **variables: str) -> str:
    """Run a command that must fail without changing any file, and return its error message."""
    before = snapshot(directory)
    result = run(directory, *arguments, **variables)
    assert result.status == 1, result.stderr
    assert result.stdout == b""
    assert "Traceback" not in result.stderr
    lines = [line for line in result.stderr.splitlines() if line.startswith("raftkv: ")]
    assert len(lines) == 1, result.stderr
    assert result.stderr.splitlines()[-1] == lines[0]
    assert snapshot(directory) == before, "files were changed"
    return lines[0]


def snapshot(directory: Path) -> dict[str, tuple[int, int, int]]:
    """Return the mode, size and modification time of every file."""
    status = {path: path.lstat() for path in sorted(directory.rglob("*"))}
    return {str(path): (s.st_mode, s.st_size, 0 if path.is_dir() else s.st_mtime_ns) for path, s in status.items()}


class Running:
    """A member, and the pipe with its log."""

    def __init__(self, process: zygote.Forked, log: TextIO) -> None:
        self.process, self._log = process, log
        self.lines: list[str] = []

    def wait_started(self) -> None:
        for line in self._log:
            self.lines.append(line.rstrip("\n"))
            found = STARTED.search(line)
            if found:
                self.client, self.peer, self.data = found.groups()
                return
        raise AssertionError("\n".join(self.lines))

    def put(self, key: bytes, value: bytes) -> None:
        request = rpc_pb2.PutRequest(key=key, value=value)
        self._call("Put", request.SerializeToString())

    def get(self, key: bytes) -> list[bytes]:
        answer = self._call("Range", rpc_pb2.RangeRequest(key=key).SerializeToString())
        return [kv.value for kv in rpc_pb2.RangeResponse.FromString(answer).kvs]

    def _call(self, method: str, request: bytes) -> bytes:
        with grpc.insecure_channel(self.client) as channel:
            call = channel.unary_unary(f"/etcdserverpb.KV/{method}", None, None)
            return bytes(call(request, timeout=BOUND_SECONDS, wait_for_ready=True))

    def wait(self) -> tuple[int, str]:
        """Wait for the process to end, and return its exit status and its output since the start."""
        rest = self._log.read()
        return self.process.wait(BOUND_SECONDS), rest


@contextlib.contextmanager
def starting(directory: Path, *arguments: str) -> Iterator[Running]:
    reading, writing = os.pipe()
    with open(reading) as log:
        with contextlib.chdir(directory), open(os.devnull, "r+b", 0) as empty, open(writing, "wb") as pipe:
            command = ["raftkv", *ANY_PORTS, *arguments]
            process = zygote.Forked(command, environment(), (empty, empty, pipe), Process.preload)
        # Kills a member that never starts or stops, so that the test does not hang.
        guard = threading.Timer(BOUND_SECONDS, process.kill)
        guard.start()
        try:
            yield Running(process, log)
        finally:
            guard.cancel()
            process.kill()
            process.wait()


@contextlib.contextmanager
def started(directory: Path, *arguments: str) -> Iterator[Running]:
    with starting(directory, *arguments) as member:
        member.wait_started()
        yield member


def stop(running: Running, number: signal.Signals = signal.SIGTERM) -> str:
    running.process.send_signal(number)
    status, rest = running.wait()
    assert status == 0, rest
    return rest


# Checks before the start


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--data-dri", "x"], "unknown flag --data-dri: did you mean --data-dir?"),
        (["--election-timeout", "60000"], "--election-timeout[60000ms] is too long"),
        (["--listen-client-urls", "http://127.0.0.1:0"], "--advertise-client-urls is required"),
        ([*ANY_PORTS, "--initial-cluster", "a=http://127.0.0.1:1"], 'couldn\'t find local name "default"'),
        (["--initial-cluster-state", "maybe"], "--initial-cluster-state: 'maybe' is not one of"),
        (["stray"], "unexpected extra argument"),
    ],
)
def test_invalid_arguments(tmp_path: Path, arguments: list[str], message: str) -> None:
    assert message in error_of(tmp_path, *arguments)


@pytest.mark.parametrize(
    ("arguments", "status", "message"), [([], 2, "Missing argument 'DIR'"), (["missing"], 1, "missing holds no log")]
)
def test_a_dump_needs_a_log(tmp_path: Path, arguments: list[str], status: int, message: str) -> None:
    done = run(tmp_path, "wal", "dump", *arguments)
    assert (done.status, message in done.stderr) == (status, True), done.stderr


def test_an_unknown_key_in_the_config_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "n.yaml").write_text("election-timout: 1000\n")
    assert "unknown key election-timout: did you mean election-timeout?" in error_of(
        tmp_path, "--config-file", "n.yaml"
    )


def test_an_invalid_environment_variable_is_reported(tmp_path: Path) -> None:
    assert "(from RAFTKV_MAX_TXN_OPS)" in error_of(tmp_path, RAFTKV_MAX_TXN_OPS="many")


def test_help_and_version(tmp_path: Path) -> None:
    version = subprocess.run(
        [*COMMAND, "--version"], env=environment(), capture_output=True, text=True, timeout=BOUND_SECONDS
    )
    assert (version.returncode, version.stderr) == (0, "")
    form = "compiled" if COMPILED else "plain Python"
    assert re.fullmatch(
        rf"raftkv \d+\.\d+\.\d+\S* \({form}\)\netcd Version: 3\.7\.0\nPython 3\.\d+\.\d+\S*\n", version.stdout
    )
    text = run(tmp_path, "--help").stdout.decode()
    assert text.startswith("Usage: raftkv")
    assert "--initial-cluster-token" in text
    assert "Print the log" in run(tmp_path, "wal", "dump", "--help").stdout.decode()


# Ports and data directories


@pytest.mark.parametrize("flag", ["listen-client-urls", "listen-peer-urls"])
def test_a_port_in_use_is_reported_and_no_directory_is_created(tmp_path: Path, flag: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        message = error_of(tmp_path, *ANY_PORTS, f"--{flag}", url, "--data-dir", "d")
    assert f"cannot listen on {url}: address already in use: " in message
    assert f"stop the program that uses it, or choose another --{flag}" in message


def test_a_unix_socket_serves_clients_and_replaces_only_that_of_a_dead_member(tmp_path: Path) -> None:
    url = f"unix://{tmp_path}/client.sock"
    flags = ("--listen-client-urls", url, "--advertise-client-urls", url)
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    with started(tmp_path, "--data-dir", "d", *flags) as first:
        assert first.client == url
        first.put(b"k", b"v")
        assert f"cannot listen on {url}: address already in use: " in error_of(elsewhere, *ANY_PORTS, *flags)
        with Client(url) as client:
            assert client.get("k").value == b"v"
        first.process.kill()
    assert (tmp_path / "client.sock").exists()
    with started(tmp_path, "--data-dir", "d", *flags) as second:
        assert second.get(b"k") == [b"v"]
        stop(second)
    assert not (tmp_path / "client.sock").exists()


def test_a_file_that_is_not_a_socket_is_never_replaced(tmp_path: Path) -> None:
    for name in ("file", "file.lock"):
        (tmp_path / name).touch()
    message = error_of(tmp_path, *ANY_PORTS, "--listen-client-urls", "unix://file", "--data-dir", "d")
    assert "cannot listen on unix://file: address already in use: " in message


def test_an_address_of_another_machine_is_not_reported_as_in_use(tmp_path: Path) -> None:
    message = error_of(tmp_path, *ANY_PORTS, "--listen-peer-urls", "http://192.0.2.1:1", "--data-dir", "d")
    assert "no interface of this machine has that address: choose another --listen-peer-urls" in message
    assert "stop the program" not in message.lower()


def test_missing_client_certificates_for_peers_are_reported_before_any_file_is_created(tmp_path: Path) -> None:
    pair = ("--peer-client-cert-file", "/none.pem", "--peer-client-key-file", "/none.key")
    urls = ("--listen-peer-urls", "https://127.0.0.1:0", "--initial-advertise-peer-urls", "https://127.0.0.1:1")
    cluster = ("--initial-cluster", "default=https://127.0.0.1:1", "--peer-auto-tls")
    line = error_of(tmp_path, *ANY_PORTS[:4], *urls, *cluster, *pair)
    assert "/none.pem" in line


def test_the_process_that_locks_a_data_directory_is_reported(tmp_path: Path) -> None:
    directory = tmp_path / "d"
    (directory / "member").mkdir(parents=True)
    fd = os.open(directory / "member", os.O_RDONLY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        message = error_of(tmp_path, *ANY_PORTS, "--data-dir", "d")
    finally:
        os.close(fd)
    assert f"{directory} is in use by process {os.getpid()}: stop it, or choose another --data-dir" in message


def test_a_second_process_in_the_same_directory_fails_and_the_first_one_continues(tmp_path: Path) -> None:
    with started(tmp_path, "--data-dir", "d") as first:
        first.put(b"k", b"v")
        second = run(tmp_path, *ANY_PORTS, "--data-dir", "d")
        assert second.status == 1
        assert f"is in use by process {first.process.pid}" in second.stderr
        assert first.get(b"k") == [b"v"]
        stop(first)


@pytest.fixture
def created(tmp_path: Path) -> Path:
    """The data of a stopped single member is in `d`."""
    with started(tmp_path, "--data-dir", "d") as member:
        member.put(b"k", b"v")
        stop(member)
    return tmp_path


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        (["--initial-cluster-token=another"], "--initial-cluster-token is ignored"),
        (
            ["--initial-advertise-peer-urls=http://127.0.0.1:7"],
            "update 8e9e05c52164694d --peer-urls http://127.0.0.1:7",
        ),
        (["--initial-cluster=a=http://,b", "--discovery-srv=example"], "not the first start: --initial-cluster: "),
    ],
    ids=["token", "address", "invalid"],
)
def test_a_later_start_ignores_the_flags_of_a_first_start(created: Path, flags: list[str], warning: str) -> None:
    with started(created, "--data-dir", "d", *flags) as member:
        assert any(" warn " in line and warning in line for line in member.lines), member.lines
        assert "of cluster cdf818194e3a8c32" in member.lines[-1]
        assert member.get(b"k") == [b"v"]


@contextlib.contextmanager
def three_started(directory: Path) -> Iterator[list[list[str]]]:
    """Run three members in `a`, `b` and `c` until the block ends, and yield the flags of each."""
    ports = free_ports(3)
    cluster = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True))
    flags = [
        [
            *("--initial-cluster", cluster, "--name", name, "--data-dir", name),
            *("--initial-advertise-peer-urls", f"http://127.0.0.1:{port}"),
            *("--listen-peer-urls", f"http://127.0.0.1:{port}"),
        ]
        for name, port in zip("abc", ports, strict=True)
    ]
    # Started concurrently, because none of them starts before it has reached another.
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(starting(directory, *arguments)) for arguments in flags]
        for member in members:
            member.wait_started()
        yield flags
        for member in members:
            stop(member)


def test_the_data_of_another_member_is_rejected(tmp_path: Path) -> None:
    with three_started(tmp_path) as (a, b, _):
        pass
    (tmp_path / "a").rename(tmp_path / "old-a")
    message = error_of(tmp_path, *b, *ANY_PORTS, "--data-dir", "old-a")
    assert re.search(r"belongs to member [0-9a-f]+, .* --name", message)
    assert "a" in a
    with started(tmp_path, *b, "--data-dir", "old-a", "--force-new-cluster") as member:
        member.put(b"k", b"v")


def test_a_restart_uses_the_membership_in_the_data_directory_and_not_in_the_flags(tmp_path: Path) -> None:
    ids = re.compile(r"member \S+ \(([0-9a-f]+)\) of cluster ([0-9a-f]+)")
    own = "http://127.0.0.1:7"
    first = ["--initial-cluster", f"default={own}", "--initial-advertise-peer-urls", own]
    more = ["--initial-cluster", f"default={own},b=http://127.0.0.1:8,c=http://127.0.0.1:9"]
    found = []
    for flags in (["--initial-cluster-token", "t", *first], [], [*more, *first[2:]], ["--name", "new", *more]):
        with started(tmp_path, "--data-dir", "d", *flags) as member:
            found.append(ids.search(member.lines[-1]))
            member.put(b"k", b"v")
            assert any("--initial-cluster is ignored" in line for line in member.lines) == (more[1] in flags)
            stop(member)
    assert len({match.groups() for match in found if match}) == 1
    assert all(found)


def test_joining_a_cluster_needs_data_or_another_member(tmp_path: Path) -> None:
    message = error_of(tmp_path, *ANY_PORTS, "--data-dir", "d", "--initial-cluster-state", "existing")
    assert "--initial-cluster-state" in message
    assert "names no other member" in message, "a new member needs another one to join"
    assert "raftctl member add" in message
    assert "put its --data-dir back" in message, "a sole member that has lost its data gets the same error"
    assert not (tmp_path / "d").exists()


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda d: d.write_text("x"), "not a directory"),
        (lambda d: (d / "member/snap").mkdir(parents=True), "holds etcd's data"),
        (lambda d: (d / "member/photos").mkdir(parents=True), "holds other files (photos)"),
        (lambda d: d.symlink_to("nowhere"), "--data-dir"),
    ],
    ids=["a file", "etcd's data", "other files", "dangling link"],
)
def test_a_data_directory_with_other_contents_is_rejected(tmp_path: Path, make, message: str) -> None:  # type: ignore[no-untyped-def]
    make(tmp_path / "d")
    assert message in error_of(tmp_path, *ANY_PORTS, "--data-dir", "d")


def test_damaged_records_in_the_log_are_reported(created: Path) -> None:
    [segment] = (created / "d/member" / "wal").glob("*.wal")
    content = bytearray(segment.read_bytes())
    content[120] ^= 1
    segment.write_bytes(content)
    message = error_of(created, *ANY_PORTS, "--data-dir", "d")
    assert segment.name in message


def test_a_member_needs_one_copy_of_its_vote(created: Path) -> None:
    first, second = sorted((created / "d/member/wal").glob("vote.*"))
    first.unlink()
    with started(created, "--data-dir", "d") as member:
        member.put(b"k", b"v")
        stop(member)
    assert first.read_bytes() == second.read_bytes()
    first.write_bytes(b"")
    second.unlink()
    assert f"{first} is damaged and {second} is missing" in error_of(created, *ANY_PORTS, "--data-dir", "d")


def test_a_log_without_a_store_is_rejected(created: Path) -> None:
    shutil.rmtree(created / "d/member" / "store")
    assert "store/manifest is missing" in error_of(created, *ANY_PORTS, "--data-dir", "d")


def test_a_log_with_an_empty_store_is_rejected(created: Path) -> None:
    """With a new store, the member would not be in its own configuration, and no leader could be elected."""
    for file in (created / "d/member/store").iterdir():
        file.unlink()
    message = error_of(created, *ANY_PORTS, "--data-dir", "d")
    assert f"{created}/d/member/store/manifest is missing" in message
    assert "raftctl snapshot restore" in message


@pytest.mark.parametrize(
    ("pattern", "kept", "problem"),
    [("manifest", 0, "fails its checksum"), ("manifest", 0.5, "fails its checksum"), ("*.seg", 0.5, "is truncated")],
)
def test_a_truncated_store_is_rejected(created: Path, pattern: str, kept: float, problem: str) -> None:
    [file] = (created / "d/member/store").glob(pattern)
    os.truncate(file, int(file.stat().st_size * kept))
    message = error_of(created, *ANY_PORTS, "--data-dir", "d")
    assert f"{file} {problem}" in message
    assert "`raftctl member remove`" in message


@pytest.mark.parametrize("part", ["wal", "store"])
def test_a_file_in_place_of_a_directory_is_reported(created: Path, part: str) -> None:
    shutil.rmtree(created / "d/member" / part)
    (created / "d/member" / part).write_text("x")
    message = error_of(created, *ANY_PORTS, "--data-dir", "d")
    assert f"{created}/d/member/{part}" in message
    assert "not a directory: move the file out of the way" in message


def test_a_store_without_a_log_is_rejected(created: Path) -> None:
    shutil.rmtree(created / "d/member" / "wal")
    assert "the log is missing" in error_of(created, *ANY_PORTS, "--data-dir", "d")


def test_a_log_older_than_its_store_is_rejected(created: Path) -> None:
    shutil.copytree(created / "d/member" / "wal", created / "older")
    with started(created, "--data-dir", "d") as member:
        member.put(b"k", b"later")
        stop(member)
    shutil.rmtree(created / "d/member" / "wal")
    (created / "older").rename(created / "d/member" / "wal")
    assert re.search(r"but the log ends at \d+", error_of(created, *ANY_PORTS, "--data-dir", "d"))


def in_mount_namespace(directory: Path, options: str, script: str) -> subprocess.CompletedProcess[str]:
    """Run a shell script in a private mount namespace with a tmpfs at `directory`, or skip the test if that is not
    permitted."""
    if shutil.which("unshare") is None:
        pytest.skip("no unshare(1): cannot make a small or read-only file system")
    mount = f"mount -t tmpfs -o {options} tmpfs {shlex.quote(str(directory))}"
    for flags in (["-m"], ["-Urm"]):
        if subprocess.run(["unshare", *flags, "sh", "-c", mount], capture_output=True, check=False).returncode == 0:
            return subprocess.run(
                ["unshare", *flags, "sh", "-c", f"{mount} && {script}"],
                cwd=directory.parent,
                env=environment(),
                capture_output=True,
                text=True,
                timeout=BOUND_SECONDS,
                check=False,
            )
    pytest.skip("mounting a tmpfs in a namespace is not allowed here")


@pytest.mark.parametrize(
    ("options", "number", "data_dir"),
    [("size=8m", errno.ENOSPC, "disk/new"), ("size=4k", errno.ENOSPC, "disk"), ("ro", errno.EROFS, "disk/new")],
    ids=["small disk", "tiny disk", "read-only disk"],
)
def test_a_start_on_a_full_or_read_only_disk_fails_without_leaving_files(
    tmp_path: Path, options: str, number: int, data_dir: str
) -> None:
    (tmp_path / "disk").mkdir()
    command = shlex.join([*COMMAND, *ANY_PORTS, "--data-dir", data_dir])
    result = in_mount_namespace(tmp_path / "disk", options, f"{command}; echo status $?; find disk -mindepth 1")
    assert result.stdout == "status 1\n", result.stdout + result.stderr
    last = result.stderr.splitlines()[-1]
    assert last.startswith("raftkv: ")
    assert os.strerror(number).lower() in last.lower()
    assert f"{tmp_path / 'disk'}" in last
    assert last.endswith(("free some space", "mount the file system writable"))
    assert "Errno" not in last
    assert "Traceback" not in result.stderr


def test_a_first_start_on_a_completely_full_disk_fails(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    command = shlex.join([*COMMAND, *ANY_PORTS, "--data-dir", "disk/new"])
    fill = "head -c 8192 /dev/zero > disk/full"
    result = in_mount_namespace(tmp_path / "disk", "size=8k", f"{fill}; {command}; echo status $?; ls disk")
    assert result.stdout == "status 1\nfull\n", result.stdout + result.stderr
    assert f"cannot use {tmp_path}/disk/new: no space left on device: free some space" in result.stderr


def test_an_even_cluster_starts_with_a_warning(tmp_path: Path) -> None:
    [port] = free_ports(1)
    flags = ["--initial-cluster", f"default=http://localhost:2380,b=http://127.0.0.1:{port}"]
    b = ["--name", "b", "--initial-advertise-peer-urls", f"http://127.0.0.1:{port}"]
    # The member waits for the other one before its first start, but prints the warning earlier.
    process = subprocess.Popen(
        [*COMMAND, *ANY_PORTS, *flags, *b], cwd=tmp_path, env=environment(), stderr=subprocess.PIPE, text=True
    )
    assert process.stderr is not None
    line = process.stderr.readline()
    process.send_signal(signal.SIGTERM)
    _, rest = process.communicate(timeout=BOUND_SECONDS)
    assert " warn " in line, line + rest
    assert "even number" in line
    # It stops waiting and leaves no files behind.
    assert process.returncode in (0, -signal.SIGTERM), rest
    assert list(tmp_path.iterdir()) == []


# Running and stopping


def test_a_member_prints_its_addresses_and_keeps_its_data(tmp_path: Path) -> None:
    with started(tmp_path, "--name", "n1") as member:
        assert member.data == str(tmp_path / "n1.raftkv")
        assert (tmp_path / "n1.raftkv").stat().st_mode & 0o777 == 0o700
        member.put(b"k", b"v")
        assert "stopped" in stop(member)
    with started(tmp_path, "--name", "n1") as member:
        assert member.get(b"k") == [b"v"]
        stop(member, signal.SIGINT)


def test_the_log_can_be_printed_as_json(tmp_path: Path) -> None:
    with started(tmp_path, "--log-format", "json") as member:
        fields = json.loads(member.lines[-1])
        assert fields["level"] == "info"
        assert set(fields) == {"level", "ts", "caller", "msg"}
        stop(member)


def test_a_second_signal_stops_a_member_immediately(tmp_path: Path) -> None:
    with started(tmp_path) as member:
        # Both signals are pending when the process continues.
        for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            member.process.send_signal(number)
        status, rest = member.wait()
        assert status == 1
        assert "stopped" not in rest


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="no prlimit: cannot make writes of another process fail")
def test_a_member_stops_when_its_disk_fails_and_loses_no_acknowledged_write(tmp_path: Path) -> None:
    with started(tmp_path) as member:
        member.put(b"k", b"acknowledged")
        resource.prlimit(member.process.pid, resource.RLIMIT_FSIZE, (0, 0))
        with pytest.raises(grpc.RpcError):
            member.put(b"k", b"never acknowledged")
        status, rest = member.wait()
        assert status == 1
        assert rest.splitlines()[-1].startswith("raftkv: stopped: ")
        assert os.strerror(errno.EFBIG).lower() in rest.splitlines()[-1].lower()
        assert ("Check the disk" in rest, "Traceback" in rest) == (True, False)
    with started(tmp_path) as member:
        assert member.get(b"k") == [b"acknowledged"]
        stop(member)


def test_the_log_of_a_stopped_member_can_be_printed(created: Path) -> None:
    result = run(created, "wal", "dump", "d")
    assert result.status == 0
    assert b"entry term=1 index=1" in result.stdout
    assert run(created, "wal", "dump", "d/member/wal").stdout == result.stdout


def test_an_unusable_certificate_is_reported_with_its_flag_file_and_line(tmp_path: Path) -> None:
    (tmp_path / "n.yaml").write_text("peer-transport-security:\n  cert-file: no.pem\n  key-file: no.key\n")
    message = error_of(tmp_path, *ANY_PORTS, "--config-file", "n.yaml")
    assert "--peer-cert-file is from --config-file n.yaml, line 2" in message
