"""One run: etcd's traffic against three members under faults, and then etcd's checks of what the clients saw.

The Go program in `checker/` sends the traffic and checks it. This module causes the faults, reads the members' logs,
and makes sure that the run had enough traffic and that each fault had its effect.
"""

import base64
import contextlib
import json
import random
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind
from raftkv.supervision.program import RAFTKV
from raftkv.system.processes import die_with_parent_prefix
from raftkv.testing import Cluster, MemberProcess, Program, until
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload.verdict import common_log
from tests.integration.partition.cluster import WHOLE_LOG
from tests.support.programs.etcd_build import build_program
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import CALL_SECONDS

SOURCES = Path(__file__).with_name("checker")
TRAFFIC = ("EtcdPut", "EtcdPutDeleteLease", "EtcdDelete", "Kubernetes", "KubernetesCreateDelete")
FAULTS = ("isolate", "pause", "kill")
"""Methods of `Cluster`."""
MIN_WRITES = 5
"""Writes that each working member must acknowledge in each phase."""
_IN_FLIGHT = 10
"""Allowance for writes that a member counts in a phase, but that were sent before it or timed out."""
_MODELLED = {"put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke"}
"""The operations that etcd's model knows. The traffic causes no other that changes keys: its leases last two hours."""
_ACKNOWLEDGED = re.compile(
    r'^grpc_server_handled_total{(?=.*grpc_code="OK")(?=.*grpc_method="(?:Put|DeleteRange|Txn)").*} (\S+)', re.MULTILINE
)


class Inconclusive(Exception):
    """The checks found nothing, but the run proves too little."""


@dataclass(frozen=True)
class Load:
    """How hard a run is."""

    flags: tuple[str, ...]
    """Flags of `checker record`."""
    phase_seconds: float
    """Minimum duration of each fault, and of the time before and after it."""
    leader_share: float
    """Probability that a fault hits the leader."""
    check_seconds: float
    """Time that Porcupine may take."""


LIGHT = Load(
    flags=("-rate=150", "-member-clients=3", "-cluster-clients=1", "-timeout=3s"),
    phase_seconds=0.0,
    leader_share=1.0,
    check_seconds=120.0,
)
"""Porcupine's time grows exponentially with concurrent requests and unknown outcomes. This load has few of both,
even on a busy machine."""
FULL = Load(flags=("-timeout=1s",), phase_seconds=2.0, leader_share=0.6, check_seconds=600.0)
"""The clients and the rate of etcd's medium profile. With its timeout of 200 ms, a busy machine completes no write."""


@dataclass(frozen=True)
class Phase:
    """A part of a run. Its times are nanoseconds on the clock of the history."""

    name: str
    began: int
    ended: int
    working: dict[int, bool]
    """Whether each member, by ID, should have acknowledged writes."""

    def contains(self, write: dict[str, int]) -> bool:
        """Return whether a write was both sent and acknowledged in this phase."""
        return self.began < write["called"] and write["returned"] < self.ended


@dataclass(frozen=True)
class Summary:
    """What the checks have seen. A write has the ID of its `member`, and the times `called` and `returned`."""

    operations: int
    failed: int
    compactions: int
    events: int
    writes: list[dict[str, int]]

    def __str__(self) -> str:
        return (
            f"{self.operations} operations, {self.failed} failed, {len(self.writes)} acknowledged writes, "
            f"{self.compactions} compactions, {self.events} watch events"
        )


def record(directory: Path, traffic: str, faults: Sequence[str], load: Load, program: Program = RAFTKV) -> list[Phase]:
    """Run a cluster under one fault after the other, and leave the history and the log's requests in `directory`.

    Raises:
        Violation: the members' hashes or logs differ, or the clients could not finish.
        TimeoutError, MemberExited: the cluster did not recover.
    """
    flags = (*WHOLE_LOG, "--watch-progress-notify-interval", "100ms")
    with ForkingCluster(flags=flags, directory=directory / "members", program=program) as cluster:
        ids = {member: member.id for member in cluster.members}
        with _traffic(directory, f"-traffic={traffic}", f"-endpoints={cluster.endpoints}", *load.flags) as now:

            def phase(name: str, victim: MemberProcess | None = None) -> Phase:
                began = now()
                _wait_writes([member for member in ids if member is not victim], load.phase_seconds, name)
                return Phase(name, began, now(), {ids[member]: member is not victim for member in ids})

            phases = [phase("before the faults")]
            for kind in faults:
                victim = cluster.leader() if random.random() < load.leader_share else random.choice(cluster.followers())
                getattr(cluster, kind)(victim)
                phases.append(phase(f"during {kind} {victim.name}", victim))
                cluster.heal()
                phases.append(phase(f"after {kind} {victim.name}"))
        applied = min(member.status(timeout=CALL_SECONDS).raft_applied_index for member in ids)
        cluster.stop()
        requests = [base64.b64encode(request).decode() for request in _requests(cluster, applied)]
    (directory / "history" / "requests.json").write_text(json.dumps(requests))
    return phases


@contextlib.contextmanager
def _traffic(directory: Path, *flags: str) -> Iterator[Callable[[], int]]:
    """Send traffic during the block, which gets the clock of the history."""
    command = [*die_with_parent_prefix(), str(build_program(SOURCES)), "record", *flags, str(directory / "history")]
    log, pipe = directory / "traffic.log", subprocess.PIPE
    with (
        log.open("w") as errors,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, bufsize=0) as sender,
    ):

        def now() -> int:
            assert sender.stdin is not None
            assert sender.stdout is not None
            with contextlib.suppress(BrokenPipeError):
                sender.stdin.write(b"\n")
            answer = sender.stdout.readline()
            assert answer, f"the traffic has ended: {log.read_text()}"
            return int(answer)

        try:
            yield now
            sender.communicate(timeout=5 * CALL_SECONDS)
        finally:
            sender.kill()
    if sender.returncode:
        raise Violation(log.read_text())


def _wait_writes(members: list[MemberProcess], seconds: float, phase: str) -> None:
    """Wait for `seconds`, and until each member has acknowledged enough writes, however slow the machine is."""
    end = time.monotonic() + seconds
    goals = {member: _acknowledged(member) + MIN_WRITES + _IN_FLIGHT for member in members}
    until(
        lambda: time.monotonic() >= end and all(_acknowledged(member) >= goal for member, goal in goals.items()),
        f"each of {members} acknowledges writes {phase}",
        pause=0.2,
    )


def _acknowledged(member: MemberProcess) -> float:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=CALL_SECONDS) as answer:
        return sum(map(float, _ACKNOWLEDGED.findall(answer.read().decode())))


def _requests(cluster: Cluster, applied: int) -> Iterator[bytes]:
    """Yield the committed requests as etcd would have logged them."""
    for _, _, kind, data in common_log(cluster, applied):
        if kind == EntryKind.NORMAL:
            for proposal in log_pb2.Batch.FromString(data).proposals:
                if (operation := proposal.WhichOneof("operation")) in _MODELLED:
                    # The field of each operation has the same number in etcd's InternalRaftRequest.
                    yield log_pb2.Proposal(**{operation: getattr(proposal, operation)}).SerializeToString()


def check(directory: Path, seconds: float, memory_mib: int = 2048) -> Summary:
    """Run etcd's checks on what `record` has left in `directory`.

    Raises:
        Violation: a check has failed, or was not finished within `seconds` and `memory_mib`.
    """
    flags = [f"-timeout={seconds:f}s", f"-memory={memory_mib}"]
    command = [str(build_program(SOURCES)), "check", *flags, str(directory / "history")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * seconds + CALL_SECONDS, check=False)
    if done.returncode:
        raise Violation(f"{done.stderr[-4000:]}To repeat the check, run: {' '.join(command)}")
    return Summary(**json.loads(done.stdout))


def check_coverage(summary: Summary, phases: Sequence[Phase]) -> None:
    """Check in the clients' history that there was traffic in each phase, and that each fault disabled its member.

    Raises:
        Inconclusive: the run had too little traffic, or no fault, or a fault had no effect.
    """
    if all(all(phase.working.values()) for phase in phases):
        raise Inconclusive("the run had no fault")
    for phase in phases:
        within = [one["member"] for one in summary.writes if phase.contains(one)]
        for member, working in phase.working.items():
            count = within.count(member)
            found = f"member {member:x} acknowledged {count} writes {phase.name}"
            if working and count < MIN_WRITES:
                raise Inconclusive(f"too little traffic: {found}")
            if not working and count:
                raise Inconclusive(f"the fault had no effect: {found}")
    if not summary.compactions or summary.events < len(summary.writes):
        raise Inconclusive(f"too little traffic: {summary}")
