"""The fleet workload: many agents, each with a connection, a lease and a watch. benchmarks/README.md describes it.

The Go program `fleet_client` plays the clients. This module controls the members, and measures them.
"""

import contextlib
import json
import resource
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv.client._core.tls import ClientTls
from raftkv.supervision.program import RAFTKV
from raftkv.system.sockets import reserve_port
from raftkv.testing import MemberGroup, MemberProcess, Program
from raftkv.testing.addresses import LOOPBACK
from tests.support.load.cpu_time import process_cpu_seconds
from tests.support.load.errors import CheckFailed
from tests.support.load.meter import Meter
from tests.support.load.tls import certificates, member_flags
from tests.support.programs.etcd_build import build_program

SOURCES = Path(__file__).with_name("fleet_client")
STEPS = ("join", "rest", "fanout", "list", "own-list", "reconnect", "restart", "rolling", "connections", "logins")
PASSWORD = "correct horse"
PROBES_PER_SECOND = 10
JOINING_WITH_PASSWORDS = 16
"""Agents with a password that join at the same time, instead of 100. Each of them logs in three times."""
SPARE_FILES = 2500
"""Open files that a member needs in addition to its clients' connections."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """The size of a fleet, and how it connects.

    Raises:
        ValueError: the settings contradict each other, or exceed the limit on open files.
    """

    agents: int
    members: int = 1
    storm_clients: int = 0
    """Clients of the steps `connections` and `logins`. 0: as many as there are agents."""
    tls: bool = True
    """Whether all connections use TLS. Clients without a password then have a certificate."""
    passwords: bool = False
    gateway: bool = False
    """Whether the agents use the JSON gateway. They then have no lease."""
    ttl: int = 30
    """TTL of each lease, in seconds. etcd's client renews it after a third of that."""
    rate: int = 10
    """Updates per second during `fanout`. While members are down or in a storm, there is one per second."""
    seconds: float = 10.0
    """Duration of `fanout`."""
    rest_seconds: float = 20.0
    """Duration of `rest`. It should be a multiple of the time between two renewals."""
    patience: float = 120.0
    """Seconds after which a client stops waiting or retrying."""

    def __post_init__(self) -> None:
        if self.gateway and self.passwords:
            raise ValueError("agents of the JSON gateway do not log in: use either the gateway or passwords")
        limit, needed = resource.getrlimit(resource.RLIMIT_NOFILE)[1], self.agents + min(self.agents, SPARE_FILES)
        if limit != resource.RLIM_INFINITY and limit < needed:
            raise ValueError(f"{self.agents} agents need {needed} open files, not {limit}: raise `ulimit -Hn`")


@dataclass(frozen=True, slots=True)
class Latencies:
    """The number and the percentiles of some durations."""

    count: int
    p50_ms: float
    p99_ms: float
    max_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The measurements of a step."""

    step: str
    seconds: float
    cpu_seconds: float
    """CPU time of all threads of all members."""
    agents_cpu_seconds: float
    units: int
    """Renewals for `rest`, events for `fanout`, and agents otherwise."""
    anonymous_mib: float
    """Anonymous memory of the largest member, at the end."""
    peak_anonymous_mib: float
    events: Latencies
    """From the start of a put until an agent has its event."""
    writes: Latencies
    """The puts of another client, including their retries."""
    elections: int
    """Increase of the Raft term."""
    problems: dict[str, int]
    """How often each check has failed. The step counts only if this is empty."""
    retried: dict[str, int]
    """How often a request was repeated after each error."""

    @property
    def cpu_us(self) -> float:
        """The members' CPU time for each unit, in microseconds."""
        return self.cpu_seconds * 1e6 / max(self.units, 1)


class Clients:
    """A process of `fleet_client`. It ends with `stack`."""

    def __init__(self, flags: Sequence[str], stack: contextlib.ExitStack) -> None:
        self._errors = stack.enter_context(tempfile.TemporaryFile("w+"))  # noqa: SIM115
        command, pipe = [str(build_program(SOURCES)), *flags], subprocess.PIPE
        self._process = stack.enter_context(
            subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, stderr=self._errors)
        )
        stack.callback(self._process.kill)

    def call(self, command: str, number: int = 0) -> Any:
        """Run a command, and return its answer.

        Raises:
            CheckFailed: the program has exited, because a request kept failing.
        """
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(f"{command} {number}\n".encode())
        if answer := self._process.stdout.readline():
            return json.loads(answer)
        self._errors.seek(0)
        raise CheckFailed(self._errors.read().strip()[:2000] or f"fleet_client has exited during {command}")

    def cpu_seconds(self) -> float:
        """Return the CPU time so far."""
        return process_cpu_seconds(self._process.pid)


class Fleet:
    """A cluster and its clients. `running` creates it.

    The agents, the writer and the clients of a storm have a process each. In a shared process, the writer would wait
    for thousands of goroutines, and measure them instead of the members.
    """

    def __init__(
        self, workload: Workload, group: MemberGroup, agents: Clients, writer: Clients, storm: Clients
    ) -> None:
        self.workload = workload
        self.group = group
        self.agents = agents
        self._writer = writer
        self.storm = storm
        self._killed: MemberProcess | None = None

    def run(self, step: str) -> Result:
        """Run one of `STEPS`, of which `join` must be the first. Afterwards all members are running.

        Raises:
            CheckFailed: a request kept failing, or a member has exited.
        """
        workload = self.workload
        storm_clients = workload.storm_clients or workload.agents
        rates_and_work: dict[str, tuple[int, Callable[[], object]]] = {
            "join": (0, lambda: self.agents.call("join", workload.agents)),
            "rest": (0, lambda: time.sleep(workload.rest_seconds)),
            "fanout": (workload.rate, lambda: time.sleep(workload.seconds)),
            "list": (0, lambda: self.agents.call("list")),
            "own-list": (0, lambda: self.agents.call("list", 1)),
            "reconnect": (1, self._kill_leader),
            "restart": (1, self._kill_all),
            "rolling": (1, self._restart_in_turn),
            "connections": (1, lambda: self.storm.call("connections", storm_clients)),
            "logins": (1, lambda: self.storm.call("logins", storm_clients)),
        }
        return self.measure(step, *rates_and_work[step])

    def measure(self, step: str, rate: int, work: Callable[[], object]) -> Result:
        """Call `work` during `rate` updates per second, and wait until every agent has every event.

        Raises:
            CheckFailed: a request kept failing, or a member has exited.
        """
        clients = self.agents, self._writer, self.storm
        term = self._writer.call("status")["term"]
        for one in clients:
            one.call("begin")
        began, agents_began = time.monotonic(), self.agents.cpu_seconds()
        with Meter(self.group.members) as meter:
            self._writer.call("probe", 0 if step == "rest" else PROBES_PER_SECOND)
            self._writer.call("publish", rate)
            work()
            self._writer.call("publish", 0)
            if rate:
                self._await_events()
            self._writer.call("probe", 0)
        seconds, agents_cpu_seconds = time.monotonic() - began, self.agents.cpu_seconds() - agents_began
        status = self._writer.call("status")
        agents, writer, _ = reports = [one.call("report") for one in clients]
        problems, retried = (_total(reports, name) for name in ("problems", "retried"))
        if not self.workload.gateway and (expired := self.workload.agents - status["registered"]):
            problems["the key of an agent is gone"] = expired
        self._restore_members()
        return Result(
            step=step,
            seconds=seconds,
            cpu_seconds=meter.cpu_seconds,
            agents_cpu_seconds=agents_cpu_seconds,
            units={"rest": agents["renewals"], "fanout": agents["events"]["count"]}.get(step, self.workload.agents),
            anonymous_mib=meter.anonymous_bytes / 2**20,
            peak_anonymous_mib=meter.peak_anonymous_bytes / 2**20,
            events=Latencies(**agents["events"]),
            writes=Latencies(**writer["writes"]),
            elections=status["term"] - term,
            problems=problems,
            retried=retried,
        )

    def _await_events(self) -> None:
        self.agents.call("await-version", self._writer.call("status")["version"])

    def _await_return(self) -> None:
        """Wait until every agent has shown, from now on, that its watch and its lease work."""
        now = time.time_ns()
        self._writer.call("update")
        self._await_events()
        self.agents.call("await-renewals", now)

    def _kill_leader(self) -> None:
        if len(self.group.members) == 1:
            self._kill_all()
            return
        leader = self._writer.call("status")["leader"]
        self._killed = next((member for member in self.group.members if member.id == leader), None)
        if self._killed is None:
            raise CheckFailed("the cluster has no leader to kill")
        self._killed.kill()
        self._await_return()

    def _kill_all(self) -> None:
        for member in self.group.members:
            member.kill()
        for member in self.group.members:
            member.start()
        self._await_return()

    def _restart_in_turn(self) -> None:
        for member in self.group.members:
            member.signal(signal.SIGTERM)
            member.wait()
            self._start(member)
            self._writer.call("update")
            self._await_events()
        self._await_return()

    def _restore_members(self) -> None:
        for member in self.group.members:
            if member is self._killed:
                self._start(member)
            elif not member.running():
                raise CheckFailed(f"{member} has exited. Its log ends with:\n{member.log()[-2000:]}")
        self._killed = None

    def _start(self, member: MemberProcess) -> None:
        member.start()
        member.wait_ready(**({"user": "root", "password": PASSWORD} if self.workload.passwords else {}))


def _total(reports: Sequence[dict[str, Any]], name: str) -> dict[str, int]:
    return dict(sum((Counter(report[name]) for report in reports), Counter[str]()))


@contextlib.contextmanager
def running(
    workload: Workload,
    directory: Path,
    program: Program = RAFTKV,
    flags: Sequence[str] = (),
    group_class: type[MemberGroup] = MemberGroup,
) -> Iterator[Fleet]:
    """Run a cluster that holds the shared prefix, and clients that have not joined yet. All are killed at the end.

    Raises:
        CheckFailed: the cluster could not be prepared.
        GoError: the clients cannot be built.
        MemberExited: a member refused to start.
    """
    trust, tls_of_members, tls_of_clients = _tls(workload)
    with contextlib.ExitStack() as stack:
        group = group_class(
            workload.members,
            flags=[*tls_of_members, *flags],
            program=program,
            directory=directory,
            tls=trust,
            peer_tls=workload.tls,
            start=False,
        )
        stack.enter_context(group)
        # Without a separate port for HTTP, etcd passes gRPC through Go's HTTP server, which is much slower.
        gateways = [f"{LOOPBACK}:{stack.enter_context(reserve_port()).getsockname()[1]}" for _ in group.members]
        for member, gateway in zip(group.members, gateways, strict=True):
            member.set_flag("--listen-client-http-urls", f"{'https' if workload.tls else 'http'}://{gateway}")
        group.start()
        options = [f"-endpoints={group.endpoints}", f"-ttl={workload.ttl}", f"-patience={workload.patience}s"]
        options += [f"-gateways={','.join(gateways)}"] * workload.gateway
        options += [f"-password={PASSWORD}", f"-joining={JOINING_WITH_PASSWORDS}"] * workload.passwords
        agents, writer, storm = (Clients([*options, *tls_of_clients], stack) for _ in range(3))
        writer.call("prepare")
        yield Fleet(workload, group, agents, writer, storm)


def _tls(workload: Workload) -> tuple[ClientTls | None, list[str], list[str]]:
    """Return the TLS settings of a Python client, the flags of the members, and those of `fleet_client`."""
    if not workload.tls:
        return None, [], []
    ca, certificate, key = (certificates() / name for name in ("ca.crt", "tls.crt", "tls.key"))
    if workload.passwords:
        return ClientTls(ca=ca), member_flags(), [f"-cacert={ca}"]
    return (
        ClientTls(ca=ca, certificate=certificate, key=key),
        [*member_flags(), "--client-cert-auth", f"--trusted-ca-file={ca}"],
        [f"-cacert={ca}", f"-cert={certificate}", f"-key={key}"],
    )
