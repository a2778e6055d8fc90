"""Members whose memory is used up keep every invariant."""

import pytest

from tests.simulation.searching import sim


@pytest.mark.slow
def test_runs_with_memory_pressure_pass_all_checks() -> None:
    done = sim("--seeds", "2", "--seconds", "6", "--jobs", "1", "--faults", "memory-pressure,overload,crash")
    assert done.returncode == 0, done.stdout + done.stderr
