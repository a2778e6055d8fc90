"""The second half of the fixed seeds."""

import pytest

from tests.simulation.searching import LONG_SECONDS, LONG_SEEDS, SHORT_SECONDS, SHORT_SEEDS, search


@pytest.mark.parametrize(("seeds", "seconds"), [(SHORT_SEEDS, SHORT_SECONDS), (LONG_SEEDS, LONG_SECONDS)])
def test_every_check_passes(seeds: int, seconds: int) -> None:
    search(1, seeds, seconds)
