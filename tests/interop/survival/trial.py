"""Runs all clients on one cluster, and finds out what each still has after a fault."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from raftkv.testing import Cluster, MemberProcess, Program, until
from tests.interop.survival.faults import FAULTS, MEMORY_BYTES, RESTART
from tests.interop.survival.survivor import KEY, LIBRARIES
from tests.support.faults.cgroups import confined, memory_group
from tests.support.load.go_client import SOURCES
from tests.support.programs.etcd_build import build_program

GO_SURVIVOR = SOURCES / "survivor"
GO_CLIENTS = ("Go", "Go, one endpoint")
CLIENTS = (*GO_CLIENTS, *LIBRARIES)
WITH_ALL_ENDPOINTS = ("Go", "raftkv")
WATCH = "W"


class Trial:
    """A cluster whose clients begin on the same follower, or on its only member."""

    def __init__(self, cluster: Cluster, leases: Mapping[str, int]) -> None:
        """`leases` has the name and the TTL (seconds) of each lease that a client keeps."""
        self._cluster = cluster
        self._leases = leases
        self._member: MemberProcess = (cluster.followers() or cluster.members)[0]
        self._client = cluster.client()

    def start_clients(self, stack: contextlib.ExitStack) -> None:
        """Start the clients, which end with `stack`, and wait until all have their watches and leases."""
        endpoints = [one.direct_endpoint for one in (self._member, *self._cluster.others(self._member))]
        python = [sys.executable, "-P", str(Path(__file__).with_name("survivor.py"))]
        for name in CLIENTS:
            program = python if name in LIBRARIES else [str(build_program(GO_SURVIVOR))]
            known = ",".join(endpoints) if name in WITH_ALL_ENDPOINTS else endpoints[0]
            command = [*program, name, known, *map(str, self._leases.values())]
            with self._log(name).open("wb") as log:
                process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log))
            stack.callback(process.kill)
        found = self._survivors("start", dict.fromkeys(CLIENTS, 0))
        assert all(kept == {WATCH, *self._leases} for kept in found.values()), found

    def run(self, fault: str, seconds: float) -> dict[str, set[str]]:
        """Apply a fault, and return what each client has kept: `WATCH`, and the names of leases."""
        if fault != RESTART:
            # A client cannot resume its watch from its last event after this, so ending a stream needlessly shows.
            self._put("other", "")
            self._client.admin.compact(self._put("other", ""))
            # A real compaction lags behind. raftkv's client asks for progress each second.
            self._cluster.wait_ready()
            time.sleep(2.0)
        FAULTS[fault](self._cluster, self._member, seconds)
        self._cluster.start()
        # Let the responses arrive that the fault has delayed.
        time.sleep(1.0)
        return self._survivors(fault, {name: len(self._lines(name)) for name in CLIENTS})

    def failed_puts(self) -> dict[str, int]:
        """Return the number of failed puts of each client."""
        return {name: self._lines(name).count("put failed") for name in CLIENTS}

    def _survivors(self, value: str, old_lines: Mapping[str, int]) -> dict[str, set[str]]:
        self._put(KEY, value)
        return {name: self._kept(name, value, old_lines[name]) for name in CLIENTS}

    def _kept(self, name: str, value: str, old_lines: int) -> set[str]:
        def survives(sign: str, loss: str) -> bool:
            def decided() -> bool:
                return loss in self._lines(name) or sign in self._lines(name)[old_lines:]

            until(decided, f"{self._log(name)} has '{sign}' or '{loss}'", pause=0.2)
            return loss not in self._lines(name)

        until(lambda: "put done" in self._lines(name)[old_lines:], f"{self._log(name)} has a new put", pause=0.2)
        kept = {lease for lease, ttl in self._leases.items() if survives(f"renewed {ttl}", f"lost {ttl}")}
        return kept | {WATCH} if survives(f"event {value}", "lost watch") else kept

    def _put(self, key: str, value: str) -> int:
        return until(lambda: self._client.put(key, value), f"{key} is written")

    def _log(self, name: str) -> Path:
        return self._cluster.directory / f"{name}.log"

    def _lines(self, name: str) -> list[str]:
        return self._log(name).read_text().splitlines()


@contextlib.contextmanager
def trial(
    program: Program, directory: Path, leases: Mapping[str, int], *, limited: bool, flags: Sequence[str] = ()
) -> Iterator[Trial]:
    """Run the clients on three members, or on one whose memory is `limited`."""
    with contextlib.ExitStack() as stack:
        if limited:
            group = stack.enter_context(memory_group(MEMORY_BYTES))
            program = confined(program)
        cluster = Cluster(1 if limited else 3, flags=flags, program=program, directory=directory, start=False)
        stack.enter_context(cluster)
        if limited:
            group.confine(cluster.members[0])
        cluster.start()
        running = Trial(cluster, leases)
        running.start_clients(stack)
        yield running
