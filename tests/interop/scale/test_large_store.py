"""A member holds a store much larger than its memory, and a cluster stays level under sustained updates.

Both use the client of the storage workload (benchmarks/README.md). The variables `TEST_SOAK_…` below set their sizes
and limits. The results and their plot are written to build/soak.

Guarantees: bounded-store.
"""

import contextlib
import dataclasses
import json
import os
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.system.build_info import COMPILED
from raftkv.testing import MemberGroup, MemberProcess, until
from tests.support.load import plots, usage
from tests.support.load.go_client import FLAGS, Figures, GoClient, compaction_period
from tests.support.load.machine import describe
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.timeout(4 * 3600)]

MEBIBYTE, GIBIBYTE = 2**20, 2**30
STORE_GIB = float(os.environ.get("TEST_SOAK_GIB", "16"))
STEP_SECONDS = float(os.environ.get("TEST_SOAK_STEP_SECONDS", "8"))
MEMORY_MIB_MAX = float(os.environ.get("TEST_SOAK_MEMORY_MIB", "1024"))
DISK_GB_MAX = float(os.environ.get("TEST_SOAK_DISK_GB", "45"))
CLUSTER_KEYS = int(os.environ.get("TEST_SOAK_KEYS", "50000"))
CLUSTER_SECONDS = float(os.environ.get("TEST_SOAK_SECONDS", "1800"))
OUTPUT = Path(os.environ.get("TEST_SOAK_OUTPUT", ROOT / "build" / "soak"))

VALUE_BYTES = 8590
"""Mean size of a value, so that two million keys hold 16 GiB."""
SHARES = (1 / 160, 1 / 32, 1 / 16, 1 / 8, 1 / 4, 1 / 2, 1)
"""Parts of the full size at which the store is measured."""
CATCH_UP_SECONDS = 1800.0
SAMPLE_SECONDS = 0.1
DISK_EVERY = 10
"""Number of samples of the memory for each sample of the disk."""
GROWTH_MAX = 1.1
"""Factor by which a peak may grow from the second third of a run to the last, and still count as level."""


@dataclasses.dataclass(frozen=True)
class Sample:
    member: str
    anonymous_mib: float
    disk_mib: float


@contextlib.contextmanager
def sampled_cluster(size: int, directory: Path) -> Iterator[tuple[MemberGroup, list[Sample]]]:
    """Run a cluster, and keep appending samples of all its members to a list. Only the logs are kept afterwards."""
    samples: list[Sample] = []
    done = threading.Event()

    def sample() -> None:
        disk, number = {}, 0
        while not done.wait(SAMPLE_SECONDS):
            number += 1
            # PID 0 is the parent of all processes, and stands for a member that has not been started.
            for member in [member for member in group.members if member.pid]:
                if member not in disk or number % DISK_EVERY == 0:
                    disk[member] = usage.disk_bytes(member.data) / MEBIBYTE
                samples.append(Sample(member.name, usage.anonymous_bytes(member.pid) / MEBIBYTE, disk[member]))

    try:
        with MemberGroup(size, flags=FLAGS, directory=directory) as group, ThreadPoolExecutor(1) as thread:
            sampler = thread.submit(sample)
            try:
                yield group, samples
            finally:
                done.set()
                sampler.result()
    finally:
        for data in filter(Path.is_dir, directory.iterdir()):
            shutil.rmtree(data)


def save(name: str, directory: Path, **results: object) -> None:
    machine = describe(directory, {"form": "compiled" if COMPILED else "plain"})
    OUTPUT.mkdir(parents=True, exist_ok=True)
    (OUTPUT / name).write_text(json.dumps({"machine": machine, **results}, indent=1) + "\n")
    print(f"wrote {OUTPUT / name}")


class LargeStore:
    """Runs steps on the first member of a cluster, and checks the limits of memory and disk after each."""

    def __init__(self, group: MemberGroup, samples: list[Sample]) -> None:
        self.steps: list[dict[str, object]] = []
        self._group, self._member, self._samples = group, group.members[0], samples
        self._keys = self._checked = 0

    @property
    def gib(self) -> float:
        return self._keys * VALUE_BYTES / GIBIBYTE

    def measure(self, keys: int) -> Figures:
        """Grow the store to this number of keys, and return a point of the plot."""
        self._keys = keys
        fill, get, update = self.run("fill"), self.run("get", STEP_SECONDS / 2), self.run("update")
        restart = self.restart()
        return {
            "gib": self.gib,
            "keys": keys,
            "peak_anonymous_mib": max(step["peak_anonymous_mib"] for step in (fill, get, update, restart)),
            "anonymous_mib_after_restart": restart["anonymous_mib"],
            "disk_mib": usage.disk_bytes(self._member.data) / MEBIBYTE,
            "restart_seconds": restart["seconds"],
            "gets_per_second": get["per_second"],
            "updates_per_second": update["per_second"],
        }

    def run(self, step: str, seconds: float = STEP_SECONDS, *, cold: bool = False) -> Figures:
        if cold:
            usage.evict(self._member.data)
        client = GoClient(directory=self._group.directory, keys=self._keys, value_bytes=VALUE_BYTES)
        figures = client.run(self._member.client_url, step, seconds, compaction_period(seconds))
        return self._record("cold " * cold + step, figures)

    def restart(self, *, cold: bool = False) -> Figures:
        self._member.kill()
        if cold:
            usage.evict(self._member.data)
        begin = time.monotonic()
        self._group.start()
        seconds, memory = time.monotonic() - begin, usage.anonymous_bytes(self._member.pid) / MEBIBYTE
        return self._record("cold " * cold + "restart", {"seconds": seconds, "anonymous_mib": memory})

    def add_and_remove_a_learner(self) -> None:
        revision, begin = self._member.status().revision, time.monotonic()
        learner = self._group.add_member(learner=True)

        def caught_up() -> bool:
            assert learner.running(), learner.log()[-2000:]
            return learner.status().revision >= revision

        until(caught_up, "the learner has caught up", CATCH_UP_SECONDS, pause=0.5)
        self._record("learner", {"seconds": time.monotonic() - begin})
        assert count_keys(learner) == self._keys
        self._group.remove_member(learner)
        shutil.rmtree(learner.data)

    def _record(self, step: str, figures: Figures) -> Figures:
        """Add the peaks since the previous step to the figures of this one."""
        ended = len(self._samples)
        until(lambda: len(self._samples) > ended, "there is a new sample")
        samples = self._samples[self._checked :]
        self._checked += len(samples)
        members = {sample.member for sample in samples}
        disk_mib = sum(max(sample.disk_mib for sample in samples if sample.member == member) for member in members)
        memory_mib, disk_gb = max(sample.anonymous_mib for sample in samples), disk_mib * MEBIBYTE / 1e9
        figures = {**figures, "peak_anonymous_mib": memory_mib, "peak_disk_gb": disk_gb}
        self.steps.append({"step": step, "gib": self.gib, **figures})
        print(f"{self.gib:.2f} GiB, {step}:", ", ".join(f"{name} {value:,.2f}" for name, value in figures.items()))
        assert 0 < memory_mib < MEMORY_MIB_MAX, f"anonymous memory during {step}"
        assert 0 < disk_gb <= DISK_GB_MAX, f"disk use during {step}"
        return figures


def count_keys(member: MemberProcess) -> int:
    """Return the number of keys in this member's own store."""
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True, serializable=True)
    with member.client(timeout=60.0) as client:
        return client.call(rpcs.RANGE, request).count


def test_a_large_store_needs_little_memory(tmp_path: Path) -> None:
    keys = round(STORE_GIB * 125_000)
    points = []
    with sampled_cluster(1, tmp_path) as (group, samples):
        store = LargeStore(group, samples)
        try:
            for share in SHARES:
                points.append(store.measure(round(keys * share)))
                if share == 1 / 2:
                    store.add_and_remove_a_learner()
            # This checks every value, and leaves a fifth of them for the compaction to remove.
            store.run("history")
            store.restart(cold=True)
            for step in ("get", "compact", "update"):
                store.run(step, cold=True)
            store.restart()
            store.run("get", STEP_SECONDS / 2)
        finally:
            save("sizes.json", tmp_path, points=points, steps=store.steps)
    plots.write_sizes(points, OUTPUT / "sizes.svg")


def test_memory_and_disk_use_level_off_under_sustained_updates(tmp_path: Path) -> None:
    client = GoClient(directory=tmp_path, keys=CLUSTER_KEYS)
    with sampled_cluster(3, tmp_path) as (group, samples):
        leader = group.leader()
        term = leader.status().raft_term
        client.run(leader.client_url, "fill")
        first, update = len(samples), None
        try:
            # This fails if the watcher is cancelled or misses an event.
            update = client.run(leader.client_url, "update", CLUSTER_SECONDS, compaction_period(CLUSTER_SECONDS))
        finally:
            peaks = {member.name: peaks_of(member, samples[first:]) for member in group.members}
            save("sustained.json", tmp_path, keys=CLUSTER_KEYS, seconds=CLUSTER_SECONDS, update=update, peaks=peaks)
        assert [member.status().raft_term for member in group.members] == [term] * 3, "there was an election"
    print(update)
    for member, figures in peaks.items():
        for name, series in figures.items():
            third = len(series) // 3
            earlier, later = max(series[third : 2 * third]), max(series[2 * third :])
            print(f"{member}: peak {name} {earlier:,.0f} in the second third, {later:,.0f} in the last")
            assert 0 < later <= earlier * GROWTH_MAX, f"{name} of {member} still grows"


def peaks_of(member: MemberProcess, samples: list[Sample], parts: int = 30) -> dict[str, list[float]]:
    """Return a member's highest memory and disk use in each of `parts` equal parts of the samples."""
    own = [sample for sample in samples if sample.member == member.name]
    pieces = [own[len(own) * part // parts : len(own) * (part + 1) // parts] for part in range(parts)]
    return {
        name: [max(getattr(sample, name) for sample in piece) for piece in pieces if piece]
        for name in ("anonymous_mib", "disk_mib")
    }
