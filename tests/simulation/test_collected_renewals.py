"""Renewals that wait for each other keep the guarantees of leases while leaders are paused and replaced."""

import pytest

from raftkv.replica.leases.renewals import RenewalBatcher
from raftkv.simulation.faults.nemesis import KINDS
from raftkv.simulation.options import draw
from raftkv.simulation.run import run


def violation(seed: int) -> str:
    options = draw(seed, kinds=KINDS, faults=frozenset({"paused-leader"}), nodes=3, seconds=12.0, rate=2.0)
    options.agents = 9
    return run(options).violation


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_no_lease_expires_early(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    end_collecting, collected = RenewalBatcher._end_collecting, []

    def counted(self: RenewalBatcher) -> None:
        collected.extend(self._collected)
        end_collecting(self)

    monkeypatch.setattr(RenewalBatcher, "_end_collecting", counted)
    assert violation(seed) == ""
    assert len(collected) >= 5


@pytest.mark.slow
def test_collected_renewals_that_skip_the_leader_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def answer(self: RenewalBatcher) -> None:
        collected, self._collected = self._collected, {}
        for future in collected:
            if not future.done():
                future.set_result(3)

    monkeypatch.setattr(RenewalBatcher, "_end_collecting", answer)
    assert any(violation(seed).startswith("I16") for seed in range(1, 6))
