"""The first half of the fixed seeds, and those of `make check` and the workflow for macOS."""

import pytest

from tests.simulation.searching import LONG_SECONDS, LONG_SEEDS, SHORT_SECONDS, SHORT_SEEDS, search, sim


@pytest.mark.parametrize(("seeds", "seconds"), [(SHORT_SEEDS, SHORT_SECONDS), (LONG_SEEDS, LONG_SECONDS)])
def test_every_check_passes(seeds: int, seconds: int) -> None:
    search(0, seeds, seconds)


def test_the_seeds_of_make_check_and_make_test_portable_pass() -> None:
    done = sim("--seeds", "20", "--jobs", "1")
    assert done.returncode == 0, done.stdout + done.stderr
