"""Every check of the simulation passes with 20 fixed seeds, and with 500 in the soak tests.

The seeds are fixed so that a rare bug does not fail an unrelated commit. The nightly workflow searches new ones.
"""

import json
import math

import pytest

from raftkv.simulation.command import MAX_BEYOND_REPAIR
from tests.simulation.searching import BOUND_SECONDS, sim, sim_with_a_bare_majority

pytestmark = pytest.mark.slow

FIRST_SEED = 10**9
"""Start of the fixed seeds, far above those of `make check` and of the nightly workflow."""


@pytest.mark.parametrize(
    ("seeds", "seconds"),
    [(20, 8), pytest.param(460, 8, marks=pytest.mark.soak), pytest.param(40, 20, marks=pytest.mark.soak)],
)
@pytest.mark.timeout(BOUND_SECONDS)
def test_every_check_passes(seeds: int, seconds: int) -> None:
    """Most runs are short, because more seeds combine more fault types."""
    first = FIRST_SEED + seconds * 1000
    done = sim("--seeds", str(seeds), "--first", str(first), "--seconds", str(seconds), "--jobs", "1")
    again = f"run one with: raftkv sim --seed N --seconds {seconds} --trace"
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}\n{again}"
    summary = json.loads(done.stdout)
    assert summary["seeds"] == seeds
    assert summary["violations"] == []
    # A search without faults and elections finds nothing. The minimum of 20,000 random batches of 900 seeds was 1.4
    # times these limits; most had two to six times as many.
    assert summary["elections"] > 2 * seeds
    assert summary["faults"] > seconds * seeds / 4
    assert summary["acknowledged"] > 2 * seconds * seeds
    assert summary["undecided"] <= seeds / 10
    # These runs check no liveness.
    assert summary["beyond_repair"] <= math.ceil(MAX_BEYOND_REPAIR * seeds), summary["beyond_repair_seeds"]


@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize("seeds", [8, pytest.param(400, marks=pytest.mark.soak)])
@pytest.mark.timeout(BOUND_SECONDS)
def test_writes_resume_although_a_minority_stays_down(seeds: int) -> None:
    done = sim_with_a_bare_majority("--seeds", str(seeds), "--first", str(FIRST_SEED), "--seconds", "6", "--jobs", "1")
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
