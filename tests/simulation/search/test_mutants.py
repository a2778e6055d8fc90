"""The simulation finds known bugs that are put back on purpose, with the faults that provoke them."""

import json
import re

import pytest

from tests.simulation.mutants import MUTANTS
from tests.simulation.mutants.consensus import GROWTH
from tests.simulation.mutants.registry import Search
from tests.simulation.searching import sim

pytestmark = [pytest.mark.slow, pytest.mark.plain_python("mutants replace methods")]

SEARCHES = [
    pytest.param(name, mutant.found_by, id=name, marks=[pytest.mark.soak] if mutant.found_by.soak else [])
    for name, mutant in MUTANTS.items()
    if isinstance(mutant.found_by, Search)
]
OUTDATED = re.compile("TypeError|AttributeError|NameError")
"""Errors of a mutant that no longer fits the code it replaces. They stop a member too, but prove nothing."""


@pytest.mark.parametrize(("mutant", "search"), SEARCHES)
def test_a_known_bug_is_found(mutant: str, search: Search) -> None:
    done = sim(
        "--first", str(search.first), "--seeds", str(search.seeds), "--jobs", "1", *search.options, mutant=mutant
    )
    assert done.returncode == 1, done.stderr
    (found,) = json.loads(done.stdout)["violations"]
    assert not OUTDATED.search(found["violation"])
    assert f"to see one: raftkv sim --seed {found['seed']}" in done.stderr
    if search.violations:
        assert found["violation"].startswith(search.violations)
    if search.soak or search.seeds == 1:
        assert sim("--seed", str(found["seed"]), *search.options).returncode == 0, "it also fails without the mutant"


def test_a_cluster_grows_from_one_member_without_a_mutant() -> None:
    """Two voters need each other for a quorum, even if one of them has not yet applied its own promotion."""
    assert sim("--seeds", "4", "--seconds", "12", "--jobs", "1", "--nodes", "1", "--faults", GROWTH).returncode == 0


def test_every_mutant_replaces_something_that_exists() -> None:
    """This also covers the mutants that only the soak tests search for."""
    assert [name for name, mutant in MUTANTS.items() if not hasattr(mutant.owner, mutant.attribute)] == []
