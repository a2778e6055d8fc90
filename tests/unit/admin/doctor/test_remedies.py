"""Each remedy of `raftctl doctor` has a test that provokes its finding on real members, and follows it.

test_rules.py also checks each finding that it produces, which catches a known remedy under another code.
"""

import ast

import pytest

from raftkv.admin.doctor.remedies import Remedy, advise
from tests.support.paths import ROOT
from tests.support.remedies import remedies_in
from tests.unit.admin.doctor.followed import CODES, followed, followed_in


@pytest.mark.slow
def test_every_remedy_is_followed_by_a_test() -> None:
    missing = set(Remedy) - {remedy for _, remedy in followed()}
    assert not missing, "write a test that calls `advised` for each, in tests/integration/cli/operation"


def test_every_finding_has_a_remedy_that_is_followed() -> None:
    """test_rules.py checks that the reference lists every finding."""
    assert {code for code, _ in followed()} == CODES


def test_the_rules_use_every_remedy_and_make_no_advice_of_their_own() -> None:
    """The type of `Finding.advice` rejects a plain string, so only a call of `Advice` could evade the list."""
    rules = [path for path in (ROOT / "raftkv/admin/doctor").glob("*.py") if path.name != "remedies.py"]
    nodes = [node for path in rules for node in ast.walk(ast.parse(path.read_text()))]
    assert "Advice" not in {ast.unparse(node.func) for node in nodes if isinstance(node, ast.Call)}
    used = {node.attr for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "Remedy"}
    assert used == set(Remedy.__members__)


def test_words_that_belong_to_no_remedy_are_noticed() -> None:
    advice = advise(Remedy.PROMOTE, Remedy.BRING_BACK_VOTERS, voters="m1 and m2")
    assert remedies_in(advice) == [Remedy.PROMOTE, Remedy.BRING_BACK_VOTERS]
    with pytest.raises(AssertionError, match="Or reboot"):
        remedies_in(f"{advice} Or reboot.")


def test_only_a_remedy_that_a_test_waits_for_counts() -> None:
    source = """
@pytest.mark.parametrize("remedy", [Remedy.RESUME])
def test_something(remedy):
    print("learner", Remedy.PROMOTE)
    advised(endpoints, "unresponsive", remedy)
    advised(endpoints, "down", Remedy.START_AGAIN)

def helper():
    advised(endpoints, "down", Remedy.REPLACE_LOST)
"""
    assert followed_in(source) == {("unresponsive", Remedy.RESUME), ("down", Remedy.START_AGAIN)}
