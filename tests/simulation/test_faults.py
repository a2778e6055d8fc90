"""The cluster survives each fault that consists of several steps, and all fault types together."""

import pytest

from raftkv.simulation.faults.nemesis import GROUPS, KINDS
from raftkv.simulation.faults.plan import STATIC
from raftkv.simulation.faults.staged import StagedFaults
from raftkv.simulation.options import draw
from raftkv.simulation.run import run
from tests.simulation.searching import sim


def test_every_fault_type_belongs_to_one_group_of_the_nemesis() -> None:
    assert sorted(kind for group in GROUPS for kind in group.kinds()) == sorted(set(KINDS).difference(STATIC))


@pytest.mark.slow
@pytest.mark.parametrize("kind", StagedFaults.kinds())
def test_every_check_passes_under_a_staged_fault(kind: str) -> None:
    """The first election of a run is not caused by a fault."""
    for seed in (1, 2, 3):
        options = draw(seed, kinds=KINDS, faults=frozenset({kind}), seconds=10.0)
        options.renewers = 1
        result = run(options)
        assert result.violation == "", f"raftkv sim --seed {seed} --faults {kind}"
        assert result.statistics["faults"]
        if result.statistics["elections"] > 1:
            return
    pytest.fail("the fault has caused no election")


@pytest.mark.slow
@pytest.mark.parametrize(("first", "seeds"), [("1", "1"), pytest.param("0", "8", marks=pytest.mark.soak)])
def test_every_check_passes_under_all_faults_together(first: str, seeds: str) -> None:
    """In a process of its own, which takes the unfinished transfers of killed members with it."""
    done = sim("--seeds", seeds, "--first", first, "--faults", "all", "--seconds", "6", "--jobs", "1")
    assert done.returncode == 0, done.stdout
