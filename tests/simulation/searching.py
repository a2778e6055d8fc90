"""Runs `raftkv sim`.

The test suite always runs the same seeds, so that a rare bug does not fail an unrelated commit. The nightly workflow
searches new ones.
"""

import json
import os
import subprocess
import sys

from tests.support.paths import PYTHONPATH

FIRST_SEED = 10**9
"""Start of the fixed seeds, far above those of `make check` and of the nightly workflow."""
SHORT_SEEDS, SHORT_SECONDS = 460, 8
"""Most runs are short, because more seeds combine more fault types."""
LONG_SEEDS, LONG_SECONDS = 40, 20
MAX_BEYOND_REPAIR = 0.03
"""Maximum share of the runs whose cluster need not recover. The nightly workflow has the same limit."""
PARTS = 2
"""Number of test files that share the seeds, so that they run in parallel."""


def sim(*arguments: str, hash_seed: str = "0", mutant: str | None = None) -> "subprocess.CompletedProcess[str]":
    """Run `raftkv sim` with these arguments, and with a known bug if `mutant` names one."""
    command = ["raftkv", "sim"] if mutant is None else ["tests.simulation.mutants", mutant, "--fail-fast"]
    return python("-m", *command, *arguments, hash_seed=hash_seed)


def python(*arguments: str, hash_seed: str = "0") -> "subprocess.CompletedProcess[str]":
    """Run Python in a new process. A search forks, which is not safe in pytest's process with its threads."""
    environment = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": PYTHONPATH}
    return subprocess.run(
        [sys.executable, *arguments],
        env=environment,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )


def search(part: int, seeds: int, seconds: int) -> None:
    """Run one part of the fixed seeds. Every check must pass."""
    count = seeds // PARTS
    first = FIRST_SEED + seconds * 1000 + part * count
    done = sim("--seeds", str(count), "--first", str(first), "--seconds", str(seconds), "--jobs", "1")
    again = f"run one with: raftkv sim --seed N --seconds {seconds} --trace"
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}\n{again}"
    summary = json.loads(done.stdout)
    assert summary["seeds"] == count
    assert summary["violations"] == []
    # A search without faults and elections finds nothing. The minimum of 20,000 random batches of 900 seeds was 1.4
    # times these limits; most had two to six times as many.
    assert summary["elections"] > 2 * count
    assert summary["faults"] > seconds * count / 4
    assert summary["acknowledged"] > 2 * seconds * count
    assert summary["undecided"] <= count / 10
    # These runs check no liveness. One is allowed even among few seeds.
    assert summary["beyond_repair"] <= max(1, MAX_BEYOND_REPAIR * count), summary["beyond_repair_seeds"]
