"""One cluster under checked traffic, in which one member after another suffers a storage fault.

The test never repairs anything. It only starts the processes that it has stopped itself.
"""

import contextlib
import os
import random
import re
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from raftkv.client import Client, ClientError, Put
from raftkv.testing import MemberExited, copy_files, damage_file, until
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.cluster import ELECTION_MS, HEARTBEAT_MS
from raftkv.testing.damage import FILES, Copy
from raftkv.testing.workload import Recorder
from raftkv.testing.workload.verdict import WorkloadSummary, check, count, settle
from tests.integration.damage.archive import Archive
from tests.integration.partition.cluster import in_background
from tests.support.pages import page_if_served
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process

FLAGS = (
    *("--auto-rejoin=true", "--scrub-interval=300ms"),
    *("--snapshot-count=100", "--snapshot-catchup-entries=400"),
)
LONG_ELECTIONS = ("--heartbeat-interval=200", "--election-timeout=2000")
"""Flags with which a busy machine rarely causes an election."""
SHORT_ELECTIONS = (f"--heartbeat-interval={HEARTBEAT_MS}", f"--election-timeout={ELECTION_MS}")
"""Flags that shorten the trials, because a rejoin takes three election timeouts."""
SIGNS = {
    "rejoined": "will rejoin its cluster",
    "repaired": "repaired the store",
    "recovered": "has recovered its log",
    "rewritten": "rewrit",
}
"""What a member logs for each outcome, the most drastic one first. Without any of these, the fault was harmless."""
OUTCOMES = ("harmless", *reversed(SIGNS))
LEAVING = ("fetching a store", SIGNS["rejoined"])
WRITES = 3
"""Writes that the others must acknowledge whenever the victim is down or away."""
STALL_SECONDS = 1.0
"""Delay of a thread or an fsync of the test from which the machine itself may have caused an election."""
COLD_KEYS = 200
"""Keys that no client reads until the end, so that only a scrub finds damage in them."""


class Fault(NamedTuple):
    """`state` is that of the victim when its file is damaged: `running`, `stopped` by SIGTERM, or `killed`."""

    file: str
    fault: str
    role: str
    state: str


class Result(NamedTuple):
    fault: Fault
    outcome: str
    elections: int
    seconds: float
    """Time until all members were healthy again."""
    slowest_write_seconds: float
    failures: list[str]
    """The errors of writes through the other members."""

    @property
    def outage(self) -> bool:
        """Whether the fault has cost more than the election that replaces a damaged leader."""
        # The writes follow each other, so an election can interrupt only one.
        return self.elections > (self.fault.role == "leader") or len(self.failures) > self.elections


class ShortSegments(Process):
    """A member whose log has short segments."""

    preload = ("tests.integration.damage.preloaded", *Process.preload)


class DamagedCluster(Cluster):
    member_class = ShortSegments

    def __init__(self, directory: Path, seed: str, *flags: str) -> None:
        super().__init__(directory, 3, *FLAGS, *flags)
        self.summary = WorkloadSummary(f"seed {seed}", "loopback", verdict="ok")
        self.history: list[tuple[int, str]] = []
        self.rng = random.Random(seed)
        self.copies: dict[Process, list[Copy]] = {member: [] for member in self.members}

    def note(self, event: str) -> None:
        """Write an event to the members' logs, where it explains what follows."""
        self.history.append((time.monotonic_ns(), event))
        for member in self.members:
            with member.log_file.open("a") as log:
                log.write(f"--- {event}\n")

    def term(self) -> int:
        return self.leader().status(timeout=CALL_SECONDS, dial_timeout=CALL_SECONDS).raft_term

    def healthy(self) -> bool:
        """Return whether all three members are voters that serve reads, without known damage or an alarm."""
        for member in self.members:
            found = metrics(member)
            if not member.responds("/readyz") or any(
                found.get(name, 1) for name in ("raftkv_store_damaged", "raftkv_log_recovering")
            ):
                return False
            with member.client(timeout=5.0) as client:
                if [one.is_learner for one in client.admin.members()] != [False] * 3 or client.admin.alarms():
                    return False
        return True


def metrics(member: Process) -> dict[str, float]:
    """Return the metrics without labels, or none if the member does not respond."""
    text = (page_if_served(f"http://{member.endpoint}/metrics", CALL_SECONDS) or b"").decode()
    return {name: float(value) for name, value in re.findall(r"^(raftkv_\w+) (\S+)$", text, re.MULTILINE)}


class Trial:
    """One fault, from a healthy cluster to a healthy cluster. The other two members get writes all the time."""

    def __init__(self, cluster: DamagedCluster, fault: Fault) -> None:
        self._cluster = cluster
        self._fault = fault
        leader = cluster.leader()
        self._victim = leader if fault.role == "leader" else cluster.rng.choice(cluster.serving_members(leader))
        self._logged = len(self._victim.log())
        self._term = cluster.term()
        self._failures: list[str] = []
        self._write_seconds: list[float] = []
        self._held = False
        self._ended = threading.Event()

    def run(self) -> Result:
        cluster, began = self._cluster, time.monotonic()
        with cluster.client(self._victim) as client:
            writer = threading.Thread(target=self._write, args=(client,))
            writer.start()
            try:
                self._damage()
                self._await_health()
            finally:
                self._ended.set()
                writer.join()
        elections, seconds = cluster.term() - self._term, time.monotonic() - began
        slowest = max(self._write_seconds, default=0.0)
        return Result(self._fault, self._outcome(), elections, seconds, slowest, self._failures)

    def _await_health(self) -> None:
        cluster, victim = self._cluster, self._victim
        if victim.running():
            self._scrubbed()
        if self._outcome() not in ("repaired", "rejoined"):
            # Only a start reads all files. Hidden damage would add up with the next fault, in another member.
            victim.kill()
            self._wait(self._after_writes(), "the others accept writes")
            cluster.note(f"start {victim}")
            victim.start()
            self._scrubbed()
        self._wait(cluster.healthy, "all members are healthy")

    def _damage(self) -> None:
        cluster, victim, fault = self._cluster, self._victim, self._fault
        for member, copies in cluster.copies.items():
            copies.append(copy_files(member.data))
        until(lambda: any(victim.data.glob(f"member/{FILES['segment']}")), f"{victim} has flushed")
        if fault.state != "running":
            victim.stop() if fault.state == "stopped" else victim.kill()
        earlier = cluster.rng.choice(cluster.copies[victim][-6:])
        damage = damage_file(victim.data, fault.file, fault.fault, cluster.rng, earlier)
        cluster.note(f"{victim} ({fault.role}, {fault.state}): {damage}")

    def _scrubbed(self) -> None:
        """Wait until the victim has verified its whole store, or has replaced it."""
        victim = self._victim
        if self._fault.file != "segment":
            self._wait(self._after_writes(), "the cluster accepts writes")
            return
        # The scrub in progress may be past the damage.
        goal = metrics(victim).get("raftkv_store_scrubs_total", 0) + 2 if self._fault.state == "running" else 1

        def clean() -> bool:
            found = metrics(victim)
            return found.get("raftkv_store_scrubs_total", 0) >= goal and not found["raftkv_store_damaged"]

        self._wait(lambda: clean() or self._outcome() == "repaired", f"{victim} has scrubbed its store")

    def _after_writes(self) -> Callable[[], bool]:
        goal = len(self._write_seconds) + WRITES
        return lambda: len(self._write_seconds) >= goal

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        running = self._cluster.serving_members()

        def step() -> bool:
            for member in running:
                if not member.running():
                    raise MemberExited(
                        f"{member} has exited with {member.exit_status}: {member.log().splitlines()[-1]}"
                    )
            self._hold_once_away()
            return condition()

        until(step, what)

    def _write(self, client: Client) -> None:
        while not self._ended.wait(0.05):
            began = time.monotonic()
            try:
                client.put("progress", "")
                self._write_seconds.append(time.monotonic() - began)
            except ClientError as error:
                self._failures.append(str(error))

    def _hold_once_away(self) -> None:
        """Freeze the victim when it has left for a repair or a rejoin. The others must not need it to return."""
        victim = self._victim
        if not self._held and victim.running() and any(sign in victim.log()[self._logged :] for sign in LEAVING):
            self._held = True
            victim.pause()
            self._wait(self._after_writes(), f"the others accept writes while {victim} is away")
            victim.signal(signal.SIGCONT)

    def _outcome(self) -> str:
        logged = self._victim.log()[self._logged :]
        return next((outcome for outcome, sign in SIGNS.items() if sign in logged), "harmless")


@contextlib.contextmanager
def checked_cluster(directory: Path, seed: str, *flags: str) -> Iterator[DamagedCluster]:
    """Yield a cluster for trials, and then check everything that its clients saw. A failure keeps `directory`."""
    with DamagedCluster(directory, seed, *flags) as cluster:
        try:
            cluster.start()
            with Archive(cluster.members) as archive, Recorder(cluster.endpoints, seed) as recorder:
                _fill(cluster)
                yield cluster
                recorder.stop()
                settled = settle(cluster, recorder)
                cluster.stop()
            check(cluster, recorder, settled, cluster.summary, archive.entries)
            count(cluster.summary, recorder)
            assert not [member for member in cluster.members if "Traceback" in member.log()]
        except Exception as error:
            last = [event for _, event in cluster.history[-2:]]
            raise Violation(f"seed {seed}, after {last}: {error!r}. The members' logs are in {directory}") from error
    shutil.rmtree(directory)


def run_without_outages(directory: Path, seed: str, faults: Sequence[Fault]) -> tuple[list[Result], WorkloadSummary]:
    """Inject the faults into a new cluster. Only a stall of the whole machine excuses an outage."""
    results = []
    with checked_cluster(directory, seed, *LONG_ELECTIONS) as cluster:
        for fault in faults:
            with _noticing_stalls(directory / "watchdog") as stalled:
                results.append(result := Trial(cluster, fault).run())
            if result.outage and not stalled.is_set():
                raise Violation(f"the term rose by {result.elections}, and the others' writes got {result.failures}")
    return results, cluster.summary


@contextlib.contextmanager
def _noticing_stalls(path: Path) -> Iterator[threading.Event]:
    """Yield an event that is set if the machine delays a thread, or its syncs of a file, for `STALL_SECONDS`."""
    stalled = threading.Event()

    def watch(done: threading.Event) -> None:
        with path.open("wb", buffering=0) as file:
            while not done.is_set():
                began = time.monotonic()
                done.wait(0.1)
                file.write(b".")
                os.fsync(file.fileno())
                if time.monotonic() - began > STALL_SECONDS:
                    stalled.set()

    with in_background(watch):
        yield stalled


def _fill(cluster: DamagedCluster) -> None:
    """Write until each member has several segments in its store and its log, and has removed the first of its log."""

    def filled(member: Process) -> bool:
        logs, segments = (sorted(member.data.glob(f"member/{FILES[file]}")) for file in ("log", "segment"))
        return len(logs) > 1 and len(segments) > 1 and int(logs[0].stem, 16) > 0

    with cluster.client() as client:
        for first in range(0, COLD_KEYS, 20):
            puts = [Put(f"cold/{key}", cluster.rng.randbytes(200)) for key in range(first, first + 20)]
            until(partial(client.txn, then=puts), "the cold keys are written")
        until(
            lambda: client.put("progress", "") and all(map(filled, cluster.members)),
            "the logs are compacted",
            pause=0.01,
        )
