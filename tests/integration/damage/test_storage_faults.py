"""Random storage faults in one member of three, on real processes with --auto-rejoin (docs/guarantees.md).

`TEST_SEED` repeats the choice of faults, and `TEST_FAULTS` changes their number in `test_500_faults`.

Guarantees: self-repair.
"""

import itertools
import multiprocessing
import os
import random
import statistics
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from raftkv.testing import until
from raftkv.testing.damage import FAULTS, FILES
from tests.integration.damage.campaign import (
    OUTCOMES,
    SHORT_ELECTIONS,
    Fault,
    Result,
    Trial,
    checked_cluster,
    run_without_outages,
)

FAULTS_PER_CLUSTER = 25
PARALLEL_CLUSTERS = 3


def choose(number: int, seed: str) -> list[Fault]:
    """Return faults in random order. Each combination of file and fault comes once before any comes again."""
    rng = random.Random(seed)
    # The log and the segments hold nearly all bytes, and can be damaged in the most ways.
    pairs = list(itertools.product([*FILES, "log", "segment"], FAULTS))
    chosen = [pair for _ in range(0, number, len(pairs)) for pair in rng.sample(pairs, len(pairs))]
    states = ("running", "running", "stopped", "killed")
    return [Fault(*pair, rng.choice(("leader", "follower")), rng.choice(states)) for pair in chosen[:number]]


def report(results: list[Result]) -> str:
    counts = Counter((*one.fault[:2], one.outcome) for one in results)
    totals = Counter(one.outcome for one in results)
    rows: list[tuple[object, ...]] = [("file", "fault", *OUTCOMES)]
    rows += [(*pair, *(counts[*pair, one] or "" for one in OUTCOMES)) for pair in itertools.product(FILES, FAULTS)]
    rows += [("all", len(results), *(totals[one] for one in OUTCOMES))]
    lines = ["".join(f"{cell:>10}" for cell in row) for row in rows if any(row[2:])]
    for outcome in filter(totals.get, OUTCOMES):
        seconds = [one.seconds for one in results if one.outcome == outcome]
        lines.append(f"{outcome}: healthy after {statistics.median(seconds):.1f} s, at most {max(seconds):.1f} s")
    slowest = max(one.slowest_write_seconds for one in results)
    return "\n".join([*lines, f"{sum(one.elections for one in results)} elections; slowest write: {slowest:.2f} s"])


def inject(directory: Path, seed: str, number: int) -> set[str]:
    """Spread the faults over several clusters, print their outcomes, and return those that occurred."""
    faults, clusters = choose(number, seed), max(PARALLEL_CLUSTERS, number // FAULTS_PER_CLUSTER)
    results: list[Result] = []
    with ProcessPoolExecutor(PARALLEL_CLUSTERS, multiprocessing.get_context("spawn")) as pool:
        runs = [
            pool.submit(run_without_outages, directory / str(n), f"{seed}/{n}", faults[n::clusters])
            for n in range(clusters)
        ]
        for one in runs:
            if (error := one.exception()) is None:
                results += one.result()[0]
            print(error or one.result()[1], flush=True)
    for one in runs:
        one.result()
    excused = [one.fault for one in results if one.outage]
    print(report(results), f"outages during a stall of the machine: {excused or 'none'}", sep="\n")
    assert len(excused) <= number // 10, "this machine is too busy to show that there is no outage"
    return {one.outcome for one in results}


def test_20_faults(tmp_path: Path) -> None:
    """A busy machine causes elections, so only `test_500_faults` limits their number."""

    def has_rejoined() -> bool:
        if not any(one.outcome == "rejoined" for one in results):
            results.append(Trial(cluster, Fault("log", "zero", "follower", "stopped")).run())
            return False
        return True

    seed = os.environ.get("TEST_SEED", "0")
    with checked_cluster(tmp_path / "cluster", seed, *SHORT_ELECTIONS) as cluster:
        results = [Trial(cluster, fault).run() for fault in choose(20, seed)]
        # Where a fault hits the log depends on the timing, and damage in its tail needs no rejoin.
        until(has_rejoined, "a member has rejoined")
    print(cluster.summary, report(results), sep="\n")
    # The writes follow each other, so an election can interrupt only one.
    assert [one for one in results if len(one.failures) > one.elections] == []
    assert {one.outcome for one in results} >= {"rewritten", "repaired", "rejoined"}


@pytest.mark.soak
@pytest.mark.timeout(2 * 3600)
def test_500_faults(tmp_path: Path) -> None:
    seed = os.environ.get("TEST_SEED") or str(random.getrandbits(32))
    assert inject(tmp_path, seed, int(os.environ.get("TEST_FAULTS", 500))) == set(OUTCOMES)
