"""python-etcd3 and aetcd, from PyPI, use watches, leases and locks on three members while the leader is killed.

Each client runs in a separate program (etcd3_session.py, aetcd_failover.py). Both run at the same time, with the same
cluster and the same kill, and share one lock, because their lock protocols are compatible.
"""

import contextlib
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import OutcomeUnknown
from tests.support.programs.processes import Cluster, cluster

PROGRAMS = {"etcd3": "etcd3_session.py", "aetcd": "aetcd_failover.py"}
TIMEOUT_SECONDS = 240.0
TTL_SECONDS = 8
HOLDS = 2 * 2 * 5
"""2 programs with 2 workers and 5 rounds each."""


class Session:
    """A program that uses one of the clients. It can import only installed packages."""

    def __init__(self, program: str, directory: Path, part: str, ports: str, argument: object) -> None:
        self._output, self._errors = directory / f"{program}.out", directory / f"{program}.err"
        command = [sys.executable, "-I", str(Path(__file__).with_name(PROGRAMS[program])), part, ports, str(argument)]
        environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python", "GRPC_VERBOSITY": "NONE"}
        with self._output.open("wb") as output, self._errors.open("wb") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=errors, env=environment
            )

    def lines(self, kind: str) -> list[list[str]]:
        """Return the output lines that begin with `kind`."""
        lines = [line.split(" ") for line in self._output.read_text().split("\n")[:-1]]
        return [words[1:] for words in lines if words[0] == kind]

    def errors(self) -> str:
        return self._errors.read_text()

    def close_input(self) -> None:
        """Close the program's stdin."""
        assert self.process.stdin is not None
        self.process.stdin.close()

    def finish(self) -> None:
        assert self.process.wait(TIMEOUT_SECONDS) == 0, self.errors()

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
        self.close_input()


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("cluster"), 3) as running:
        yield running


@contextlib.contextmanager
def sessions(three: Cluster, directory: Path, part: str, argument: object) -> Iterator[list[Session]]:
    """Run both programs with the leader as the first member."""
    leader = three.leader()
    members = [leader, *(member for member in three.members if member is not leader)]
    ports = ",".join(member.endpoint.rpartition(":")[2] for member in members)
    with contextlib.ExitStack() as stack:
        running = []
        for program in PROGRAMS:
            running.append(Session(program, directory, part, ports, argument))
            stack.callback(running[-1].stop)
        yield running


def wait_until(condition: Callable[[], bool], running: list[Session]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, [session.errors() for session in running]
        assert all(session.process.poll() in (None, 0) for session in running), [one.errors() for one in running]
        time.sleep(0.05)


def test_no_event_is_lost_or_repeated(three: Cluster, tmp_path: Path) -> None:
    with three.client() as client:
        first = client.put("w/k", "begin")
        with sessions(three, tmp_path, "follow", first) as running:
            wait_until(lambda: all(len(session.lines("event")) >= 3 for session in running), running)
            for number in range(60):
                if number in (20, 40):
                    leader = three.leader()
                    leader.kill()
                with contextlib.suppress(OutcomeUnknown):
                    # The put may or may not take effect. The events must match the actual revisions.
                    client.put("w/k", str(number))
                if number in (30, 50):
                    leader.start()
                    three.wait_ready(leader)
            last = client.put("w/k", "end")
            for session in running:
                session.finish()
    for session in running:
        assert session.lines("resumed"), "the watch was not interrupted"
        for watcher in "012":
            events = [words[1:] for words in session.lines("event") if words[0] == watcher]
            assert [int(revision) for revision, _, _ in events] == list(range(first, last + 1))
            values = [value for _, value, _ in events]
            assert [previous for _, _, previous in events] == ["", *values[:-1]]
            assert all(re.fullmatch(r"begin|end|\d+", value) for value in values)


def test_a_lease_is_kept_alive_while_the_leader_is_killed_and_then_expires(three: Cluster, tmp_path: Path) -> None:
    with sessions(three, tmp_path, "lease", TTL_SECONDS) as running:
        wait_until(lambda: all(session.lines("held") for session in running), running)
        leader = three.leader()
        leader.kill()
        three.leader()
        leader.start()
        three.wait_ready(leader)
        for session in running:
            session.close_input()
        for session in running:
            session.finish()


def test_the_lock_is_never_held_twice(three: Cluster, tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    journal.touch()
    with sessions(three, tmp_path, "lock", journal) as running:
        wait_until(lambda: journal.read_text().count("out") >= 4, running)
        leader = three.leader()
        leader.kill()
        leader.start()
        for session in running:
            session.finish()
    lines = journal.read_text().splitlines()
    for acquired, released in zip(lines[::2], lines[1::2], strict=True):
        assert released == acquired.replace("in ", "out "), lines
        assert acquired.startswith("in "), lines
    assert {line.rpartition(" ")[2] for line in lines} == set(PROGRAMS)
    assert len(lines) >= 2 * HOLDS
