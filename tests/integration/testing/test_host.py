"""The host process serves clients that keep the interpreter lock, and lives exactly as long as the test process."""

import ctypes
import os
import shlex
import signal
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.server.config import ConfigError
from raftkv.testing import CLIENTS, Cluster, Envelope, HostedMember, InProcessMember, host, until

PUTS = """
from raftkv.client import Client
from raftkv.testing import until
with Client(timeout=10) as client:
    for _ in range(4):
        until(lambda: client.put("key", bytes(1 << 19)), seconds=60)
"""
"""Writes more than the sockets between the host and the test process can buffer."""


def put_with_the_interpreter_lock() -> None:
    """Wait for a client like an extension module that keeps the lock: `PyDLL` does not release it around a call."""
    assert ctypes.PyDLL(None).system(shlex.join([sys.executable, "-P", "-c", PUTS]).encode()) == 0


def host_pid() -> int:
    return host._running_host().process.pid


def test_the_member_serves_a_client_that_keeps_the_interpreter_lock(raftkv: HostedMember) -> None:
    put_with_the_interpreter_lock()
    assert raftkv.client(timeout=60).get("key").version >= 4


def test_the_cluster_serves_such_a_client_during_faults(raftkv_cluster: Cluster) -> None:
    seen: list[Envelope] = []
    raftkv_cluster.delay(0.001, CLIENTS)
    raftkv_cluster.duplicate_messages(0.1)
    with raftkv_cluster.observe(seen.append), raftkv_cluster.kill_leader():
        put_with_the_interpreter_lock()
    assert sum(one.wire.ByteSize() > 1 << 19 for one in seen) >= 4


def test_members_share_a_host_that_outlives_its_thread_and_is_replaced_after_a_kill(tmp_path: Path) -> None:
    victim = HostedMember(flags=["--data-dir", str(tmp_path / "data")])
    os.kill(killed := host_pid(), signal.SIGKILL)
    with pytest.raises(RuntimeError, match=f"(?s)the host process {killed} .* has ended.*ready to serve"):
        victim.close()
    host._hosts[-1].process.wait()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(HostedMember).result()
    shared = host_pid()
    with first, HostedMember() as second:
        first.client(timeout=60).put("key", "value")
        assert second.client(timeout=60).get("key") is None
    assert host_pid() == shared


def test_a_member_gets_the_directory_of_its_test_and_raises_its_errors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ConfigError, match="did you mean --snapshot-count"):
        HostedMember(flags=["--snapshot-cuont", "1"])
    monkeypatch.chdir(tmp_path)
    HostedMember(flags=["--audit-log", "audit"]).close()
    assert (tmp_path / "audit").exists()


def test_closing_leaves_no_thread_and_no_descriptor_in_either_process() -> None:
    def resources() -> tuple[int, int]:
        return len(os.listdir(f"/proc/{host_pid()}/task")), len(os.listdir(f"/proc/{host_pid()}/fd"))

    def use() -> None:
        with HostedMember(), Cluster(1, start=False):
            pass

    use()
    threads, (tasks, descriptors) = set(threading.enumerate()), resources()
    for _ in range(10):
        use()
    assert set(threading.enumerate()) <= threads
    until(lambda: resources()[0] <= tasks and resources()[1] <= descriptors, "the host has released everything")


FORKS = """
import os, sys
from raftkv.testing import HostedMember, host
member = HostedMember()
if os.fork() == 0:
    member.close()
    sys.exit()
os.wait()
if os.fork() == 0:
    sys.stdin.read()
    os._exit(0)
member.client(timeout=60).put("key", "value")
print(host._running_host().process.pid, flush=True)
sys.stdin.read()
"""


def test_the_host_outlives_a_fork_but_not_its_killed_parent(tmp_path: Path) -> None:
    """The second fork survives the parent, and keeps the sockets to the host open."""
    command, environment = [sys.executable, "-P", "-c", FORKS], os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as test:
        program = Path(f"/proc/{int(test.stdout.readline())}/exe")
        assert program.exists()
        test.kill()
        until(lambda: not program.exists(), "the host has ended")


@pytest.mark.soak
def test_a_hosted_member_starts_in_at_most_twice_the_time_of_one_in_this_process() -> None:
    seconds: dict[type, list[float]] = {InProcessMember: [], HostedMember: []}
    for _ in range(21):
        for kind, durations in seconds.items():
            began = time.perf_counter()
            with kind() as member:
                member.client().put("key", "value")
                durations.append(time.perf_counter() - began)
    in_process, hosted = map(statistics.median, seconds.values())
    print(f"median {in_process:.3f} s in this process, {hosted:.3f} s in the host")
    assert hosted <= 2 * in_process
    # The first start includes the imports.
    assert max(seconds[HostedMember][1:]) < 0.3
