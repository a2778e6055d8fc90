"""Clusters of etcd or raftkv processes, on free ports, with the flags and defaults that both share."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc

from benchmarks.clients.grpc_channel import Connection, certificates
from benchmarks.servers import etcd_build
from raftkv.pb import rpc_pb2 as pb

ROOT = Path(__file__).parents[2]
START_SECONDS = 30.0
SETTLE_SECONDS = 3.0
SETTLE_WINDOW_SECONDS = 0.05
IDLE_SHARE = 0.1
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
READY = pb.RangeRequest(key=b"/", count_only=True)


class EngineError(Exception):
    """A cluster does not start, has no leader, or lost a process."""


@dataclass(frozen=True, slots=True)
class Contender:
    """A program to measure: the commands of its server and its client, and their working directory."""

    name: str
    command: tuple[str, ...]
    client: tuple[str, ...]
    directory: Path = ROOT


def sources(name: str, tree: Path) -> Contender:
    """Return a contender that runs the raftkv in a directory."""
    # An inherited PYTHONPATH may name another tree, as in `make soak COMPILED=1`.
    python = "env", f"PYTHONPATH={tree}", sys.executable, "-m"
    return Contender(name, (*python, "raftkv"), (*python, "raftctl"), tree)


ETCD = Contender("etcd", (etcd_build.find("etcd"),), (etcd_build.find("etcdctl"),))
PLAIN, COMPILED = sources("plain", ROOT), sources("compiled", ROOT / "build" / "compiled")
FORMS = {form.name: form for form in (PLAIN, COMPILED)}
CONTENDERS = (ETCD, PLAIN)
"""The contenders that need no C compiler."""


def process_cpu_seconds(process: int) -> float:
    """Return the CPU time of a process."""
    # This is the clock of clock_getcpuclockid(3), which Python lacks. /proc only counts in steps of 10 ms.
    return time.clock_gettime(~process << 3 | 2)


class Member:
    """The process of one member. `endpoint` is its client URL."""

    def __init__(self, command: list[str], directory: Path, endpoint: str, log: Path) -> None:
        self.endpoint = endpoint
        self._command = command
        self._directory = directory
        self._log = log
        self._start()

    def _start(self) -> None:
        with self._log.open("wb") as output:
            # Not a new session: with autogroups, sessions get equal CPU shares, and the `keep_awake` would compete.
            self._process = subprocess.Popen(
                self._command, cwd=self._directory, stdout=output, stderr=output, process_group=0
            )
        self.connection = Connection(self.endpoint)

    def restart(self) -> float:
        """Kill and restart the process. Return the seconds until it serves a linearizable read."""
        self.stop()
        begin = time.monotonic()
        self._start()
        self.wait_ready()
        return time.monotonic() - begin

    def wait_ready(self) -> None:
        """Wait until the member serves a linearizable read."""
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                self.connection.range(READY)
                return
            except grpc.RpcError as error:
                if self._process.poll() is not None or time.monotonic() > deadline:
                    tail = self._log.read_text(errors="replace")[-2000:]
                    raise EngineError(f"the member at {self.endpoint} does not start:\n{tail}") from error
                time.sleep(0.05)

    def resident_bytes(self) -> int:
        """Return the resident memory (VmRSS), which includes mapped files."""
        pages = Path(f"/proc/{self._process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")

    def cpu_seconds(self) -> float:
        """Return the CPU time used so far."""
        return process_cpu_seconds(self._process.pid)

    def stop(self) -> None:
        """Kill the process."""
        self.connection.close()
        self._process.kill()
        self._process.wait()


class Engine:
    """A cluster of one contender, whose name is `kind`."""

    def __init__(self, contender: Contender, members: list[Member]) -> None:
        self.contender = contender
        self.kind = contender.name
        self.members = members

    def leader(self) -> Member:
        """Return the leader.

        Raises:
            EngineError: no leader was elected in time.
        """
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for member in self.members:
                with contextlib.suppress(grpc.RpcError):
                    status = member.connection.status()
                    if status.leader == status.header.member_id:
                        return member
            time.sleep(0.05)
        raise EngineError(f"{self.kind} has no leader")

    def term(self) -> int:
        """Return the leader's Raft term, which increases with every election.

        Raises:
            EngineError: no leader was elected in time.
        """
        return int(self.leader().connection.status().raftTerm)

    def cpu_seconds(self) -> float:
        """Return the CPU time that all members have used so far."""
        return sum(member.cpu_seconds() for member in self.members)


def settle(*engines: Engine) -> None:
    """Wait up to `SETTLE_SECONDS` until background work (commits, compaction, garbage collection) is done."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while time.monotonic() < deadline:
        before = {engine: engine.cpu_seconds() for engine in engines}
        time.sleep(SETTLE_WINDOW_SECONDS)
        if all(engine.cpu_seconds() - used <= SETTLE_WINDOW_SECONDS * IDLE_SHARE for engine, used in before.items()):
            return


def missing(contenders: Collection[Contender] = ()) -> str:
    """Return why these contenders cannot be measured, or an empty string. etcd is built if necessary."""
    if not shutil.which("h2load"):
        return "not installed: h2load (Debian: nghttp2-client)"
    if COMPILED in contenders and not any(COMPILED.directory.rglob("*.so")):
        return f"{COMPILED.directory} has no compiled modules: run `make compiled`, or use --forms plain"
    return etcd_build.missing() if ETCD in contenders else ""


def _tls_flags() -> list[str]:
    files = {"cert": "server.pem", "key": "server.key"}
    files |= {"peer-cert": "peer.pem", "peer-key": "peer.key", "peer-trusted-ca": "ca.pem"}
    return ["--peer-client-cert-auth", *(f"--{flag}-file={certificates() / name}" for flag, name in files.items())]


def _free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for listener in sockets:
            listener.bind(("127.0.0.1", 0))
        return [listener.getsockname()[1] for listener in sockets]


@contextlib.contextmanager
def running(contender: Contender, size: int, directory: Path, *, tls: bool = False) -> Iterator[Engine]:
    """Run a cluster with an empty store in a new directory. All processes are killed at the end."""
    directory.mkdir(parents=True)
    ports = _free_ports(2 * size)
    scheme = "https" if tls else "http"
    client, peer = ([f"{scheme}://127.0.0.1:{port}" for port in half] for half in (ports[:size], ports[size:]))
    initial = ",".join(f"m{number}={url}" for number, url in enumerate(peer))
    with contextlib.ExitStack() as stack:
        members = []
        for number in range(size):
            command = [
                *(*contender.command, "--name", f"m{number}", "--data-dir", str(directory / f"m{number}")),
                *("--listen-client-urls", client[number], "--advertise-client-urls", client[number]),
                *("--listen-peer-urls", peer[number], "--initial-advertise-peer-urls", peer[number]),
                *("--initial-cluster", initial),
                *(_tls_flags() if tls else ()),
            ]
            member = Member(command, contender.directory, client[number], directory / f"m{number}.log")
            stack.callback(member.stop)
            members.append(member)
        for member in members:
            member.wait_ready()
        yield Engine(contender, members)
