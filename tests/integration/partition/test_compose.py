"""The cluster of docker-compose.yml: the engine disconnects and pauses members while clients record their operations.

`make partition COMPOSE=1` runs it. It is skipped if no Docker engine is running and none can be started.
"""

import contextlib
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError
from raftkv.testing import until
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload import verdict
from raftkv.testing.workload.recorder import Recorder
from raftkv.testing.workload.verdict import Settled, WorkloadSummary
from tests.integration.partition.cluster import KEPT
from tests.integration.partition.scenarios import wait_writes
from tests.support.programs.compose import Project, compiled, engine, project, run
from tests.support.programs.processes import free_ports

__all__ = ["compiled", "engine"]
"""Fixtures, which pytest finds by their names."""

SERVICES = ("a", "b", "c")


@dataclass
class Container:
    """A member, with the attributes that the checks need."""

    name: str
    endpoint: str
    data: Path
    compose: Project

    def log(self) -> str:
        """Return the output of the member."""
        return self.compose("logs", "--no-color", self.name)


@dataclass
class Composed:
    """The cluster, with faults caused by the Docker engine."""

    compose: Project
    env: dict[str, str]
    members: list[Container]
    history: list[tuple[int, str]] = field(default_factory=list)

    def engine(self, *arguments: str) -> str:
        self.history.append((time.monotonic_ns(), " ".join(arguments)))
        return run("docker", *arguments, env=self.env)

    def container(self, service: str) -> str:
        return self.compose("ps", "-q", service).strip()

    def leader(self) -> str:
        """Return the service whose member is the leader."""
        found: list[str] = []

        def led() -> bool:
            for member in self.members:
                with contextlib.suppress(ClientError), Client(member.endpoint, timeout=5.0, dial_timeout=2.0) as client:
                    if client.admin.status().is_leader:
                        found.append(member.name)
            return bool(found)

        until(led, "there is a leader")
        return found[0]

    def network_of(self, service: str) -> str:
        """Return the name of a member's only network."""
        shown = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}"
        return run("docker", "inspect", "--format", shown, self.container(service), env=self.env).strip()


def leader_disconnected(composed: Composed, recorder: Recorder) -> None:
    """The leader is disconnected from the network, and reconnected."""
    leader = composed.leader()
    network, container = composed.network_of(leader), composed.container(leader)
    composed.engine("network", "disconnect", "--force", network, container)
    wait_writes(recorder, "while the leader is disconnected")
    composed.engine("network", "connect", "--alias", leader, network, container)
    composed.compose.wait_healthy(*SERVICES)
    wait_writes(recorder, "after it was reconnected")


def leader_paused(composed: Composed, recorder: Recorder) -> None:
    """The leader is paused and resumed."""
    container = composed.container(composed.leader())
    try:
        composed.engine("pause", container)
        wake = ("unpause", container)
    except AssertionError as error:
        # Some engines cannot freeze control groups.
        if "unable to freeze" not in str(error):
            raise
        composed.engine("kill", "--signal", "STOP", container)
        wake = ("kill", "--signal", "CONT", container)
    try:
        wait_writes(recorder, "while the leader is paused")
    finally:
        composed.engine(*wake)
    composed.compose.wait_healthy(*SERVICES)
    wait_writes(recorder, "after it was resumed")


def run_all(composed: Composed, recorder: Recorder) -> Settled:
    """Run both scenarios, wait until the members agree, stop them, and copy their data for the checks."""
    recorder.start()
    wait_writes(recorder, "before any fault")
    leader_disconnected(composed, recorder)
    leader_paused(composed, recorder)
    recorder.stop()
    settled = verdict.settle(composed, recorder)
    composed.compose("stop")
    for member in composed.members:
        container = composed.compose("ps", "-a", "-q", member.name).strip()
        run("docker", "cp", f"{container}:/data", str(member.data), env=composed.env)
    return settled


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_compose(compiled: dict[str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ports = free_ports(len(SERVICES))
    env = {**compiled, **{f"RAFTKV_PORT_{name.upper()}": str(port) for name, port in zip(SERVICES, ports, strict=True)}}
    with project(env) as compose:
        compose.wait_healthy(*SERVICES)
        members = [
            Container(name, f"127.0.0.1:{port}", tmp_path / name, compose)
            for name, port in zip(SERVICES, ports, strict=True)
        ]
        composed = Composed(compose, env, members)
        summary = WorkloadSummary("leader disconnected, then paused, 3 members", "Docker Compose")
        recorder = Recorder([member.endpoint for member in members], summary.scenario)
        try:
            verdict.check(composed, recorder, run_all(composed, recorder), summary)
            summary.verdict = "ok"
        except (Violation, AssertionError, ClientError, TimeoutError, subprocess.TimeoutExpired) as error:
            summary.verdict = f"{error} (kept in {verdict.keep(composed, recorder, summary, KEPT)})"
        finally:
            recorder.close()
    verdict.count(summary, recorder)
    with capsys.disabled():
        print(f"\n{summary}")
    assert summary.verdict == "ok"
