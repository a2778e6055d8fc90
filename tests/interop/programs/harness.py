"""Three members of etcd or raftkv, the programs around them, and the situations in which they are tested."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from xmlrpc.client import ServerProxy

import pytest

from raftkv.client import Client
from raftkv.supervision.process import ServerProcess
from raftkv.supervision.program import RAFTKV
from raftkv.system.signals import SIGCONT
from raftkv.testing import MemberProcess, Program, until
from raftkv.testing.addresses import LOOPBACK
from raftkv.testing.namespaces import Namespaces
from tests.support.paths import ROOT
from tests.support.programs import balancers
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.etcd_programs import ETCD
from tests.support.programs.installation import BOUND_SECONDS, Installation, environment, run
from tests.support.programs.processes import CALL_SECONDS, Cluster, free_ports

TRAEFIK = balancers.PROGRAMS["traefik"]
needs_traefik = balancers.needs("traefik")
RARE_ELECTIONS = ("--election-timeout", "10000")
"""Flags of a cluster that keeps its leader on a busy machine. A longer timeout would delay the start of etcd."""
ALONE_SECONDS = 8.0
"""Time for which a starting member has no quorum. It exceeds the request timeout of 7 s."""
OLDER_PYTHON = "3.12"
"""The last version with a wheel of vineyard. NIXL and Mooncake have none after 3.14. `.ci/install` provides it."""


def older_python() -> str:
    """Return the path of `OLDER_PYTHON`, from PATH or `.ci/install`. Skip the test without it."""
    name = f"python{OLDER_PYTHON}"
    for path in filter(None, map(shutil.which, (CACHE / name / "bin" / name, name))):
        # A pyenv shim may exist without working.
        if subprocess.run([path, "-V"], capture_output=True).returncode == 0:
            return os.fspath(path)
    pytest.skip(f"needs {name} in PATH")


def install(directory: Path, *names: str) -> Installation:
    """Install programs from requirements/programs in a new environment. Only Dynamo gets a Python that runs raftkv."""
    python = sys.executable if names == ("dynamo",) else older_python()
    run(python, "-m", "venv", "--without-pip", directory, cwd=directory.parent)
    installation = Installation(directory)
    for name in names:
        lock = ROOT / f"requirements/programs/{name}.lock"
        installation.pip("install", "--no-deps", "--require-hashes", "-r", lock)
    return installation


def run_isolated(script: str, directory: Path, **variables: str) -> str:
    """Run a script of bash in a new network namespace, and return its output. Its processes end with it."""
    # Mooncake needs an address other than loopback.
    network = "ip link set lo up; ip link add eth0 up type veth peer eth1; ip address add 192.0.2.1/24 dev eth0"
    network += "; ip link set eth1 up"
    shell = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-ec")
    if subprocess.run([*shell, network], capture_output=True).returncode:
        pytest.skip("not permitted here: a network namespace")
    log, command = directory / "script.log", [*shell, f"{network}\nset -x\n{script}"]
    with log.open("wb") as output:
        options: dict[str, Any] = {"cwd": directory, "env": environment(**variables), "timeout": BOUND_SECONDS}
        status = subprocess.call(command, stdout=output, stderr=output, **options)
    assert status == 0, log.read_text()
    return log.read_text()


def urls(*members: MemberProcess) -> str:
    return ",".join(member.client_url for member in members)


def endpoints(*members: MemberProcess) -> str:
    return ",".join(member.endpoint for member in members)


def watchers(member: MemberProcess) -> int:
    """Return the number of watchers at a member."""
    with urllib.request.urlopen(f"{member.client_url}/metrics", timeout=CALL_SECONDS) as answer:
        (count,) = re.findall(r"(?m)^etcd_debugging_mvcc_watcher_total (\d+)", answer.read().decode())
    return int(count)


def wait_listening(process: ServerProcess, host: str, port: int) -> None:
    def accepts() -> bool:
        assert process.running(), process.log()
        with contextlib.suppress(OSError), socket.create_connection((host, port), CALL_SECONDS):
            return True
        return False

    until(accepts, f"{process} listens (see {process.log_file})")


class Driver(ServerProxy):
    """Calls the functions of a module in `drivers`, which runs in `process`."""

    def __init__(self, process: ServerProcess, host: str, port: int) -> None:
        super().__init__(f"http://{host}:{port}", allow_none=True)
        self.process = process
        wait_listening(process, host, port)


class Site(contextlib.ExitStack):
    """A cluster that has not started yet, and its programs. All processes are killed at the end of the block."""

    def __init__(self, kind: str, directory: Path, *flags: str, isolated: bool = False) -> None:
        """`kind` is etcd or raftkv, and `flags` are those of the members.

        `isolated` gives the programs a network namespace, because some listen on all addresses. That needs root.
        """
        super().__init__()
        self.directory = directory
        self.background = self.enter_context(ThreadPoolExecutor())
        """Threads for calls that wait for the cluster."""
        try:
            network = Namespaces() if isolated else None
        except OSError as error:
            pytest.skip(str(error))
        program = ETCD if kind == "etcd" else RAFTKV
        self.cluster = self.enter_context(Cluster(directory, 3, *flags, program=program, network=network))
        address = network.add_host("programs") if network else None
        self.host = address.host if address else LOOPBACK
        """The address of the programs."""
        self._prefix = address.prefix if address else ()

    def client(self, member: MemberProcess) -> Client:
        return self.enter_context(member.client(timeout=CALL_SECONDS))

    def run(self, name: str, *command: str | Path, **variables: str) -> ServerProcess:
        """Start a program with additional environment variables. Its output goes to `name`.log."""
        program = Program(list(map(str, command)), variables)
        process = ServerProcess(name, [], self.directory / f"{name}.log", program=program, prefix=self._prefix)
        self.callback(process.kill)
        process.start()
        return process

    def drive(self, name: str, installation: Installation, module: str, **variables: str) -> Driver:
        """Start a module of `drivers` in an environment, and wait until it has imported its program."""
        (port,) = free_ports(1)
        command = (installation.directory / "bin/python", "-m", f"{__package__}.drivers", module, self.host, str(port))
        process = self.run(name, *command, PYTHONPATH=str(ROOT), **variables)
        return self.enter_context(Driver(process, self.host, port))

    @contextlib.contextmanager
    def starting(self) -> Iterator[MemberProcess]:
        """Yield the first member as soon as it listens. The others start `ALONE_SECONDS` after the block."""
        first = self.cluster.members[0]
        first.start()
        first.wait_listening()
        yield first
        time.sleep(ALONE_SECONDS)
        self.cluster.start()

    @contextlib.contextmanager
    def late(self, follower: MemberProcess) -> Iterator[None]:
        """Pause a follower during the block, so that it receives all writes of the block at once."""
        follower.pause()
        try:
            yield
        finally:
            follower.signal(SIGCONT)

    def kill_leader(self, leader: MemberProcess) -> None:
        """Kill the leader, and wait until both survivors serve."""
        leader.kill()
        self.cluster.wait_ready(*self.cluster.others(leader))
