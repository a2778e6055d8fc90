"""Spin checks every state of elections.pml within some bounds, and finds a lost entry without any one of its rules.

The model is written by hand, so it checks the rules and not the code. It omits liveness, snapshots, repairs, rollbacks,
`accept-loss`, --force-new-cluster, and the commit index in heartbeats.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

MODEL = Path(__file__).with_name("elections.pml")
MEMORY_MEGABYTES = 6000
RULES = re.findall(
    r"^#ifndef (\w+)", MODEL.read_text().partition("/* Rules")[2].partition("/* The assumption")[0], re.M
)
SLOW_TO_REFUTE = "IGNORES_REMOVED"
"""The rule that is not needed with up to four entries. Three suffice to show the need for the others."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (shutil.which("spin") and shutil.which("gcc")), reason="needs spin and gcc"),
]


def counterexample(directory: Path, *, optimize: bool = True, **settings: int) -> str:
    """Search the model with these bounds and switches. Return the steps to a violation; empty if there is none."""

    def run(*command: str) -> str:
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=3600, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    shutil.copy(MODEL, directory)
    spin = ("spin", *(f"-D{name}={value}" for name, value in settings.items()))
    run(*spin, "-a", MODEL.name)
    run("gcc", "-O2" if optimize else "-O0", "-w", "-DSAFETY", f"-DMEMLIM={MEMORY_MEGABYTES}", "-o", "pan", "pan.c")
    # -E: a run ends when the assumption no longer holds, which is not a deadlock.
    report = run("./pan", "-E", "-w22")
    if "errors: 0" in report:
        assert not re.search("not completed|too small|MEMLIM", report), report
        return ""
    assert re.search(r"^pan:1: assertion violated", report, re.M), report
    return run(*spin, "-t", MODEL.name)


@pytest.mark.parametrize(("entries", "changes"), [(4, 2), pytest.param(5, 1, marks=pytest.mark.soak)])
def test_one_lost_tail_loses_nothing_unless_it_holds_an_entry_of_a_sole_voter(
    tmp_path: Path, entries: int, changes: int
) -> None:
    assert counterexample(tmp_path, ENTRIES=entries, CHANGES=changes, LOSSES=1, ASSUMES_A_COPY=0) == ""


@pytest.mark.soak
@pytest.mark.parametrize(("entries", "changes", "losses"), [(4, 2, 2), (3, 3, 4)])
def test_several_lost_tails_lose_no_entry_while_its_voters_keep_a_copy(
    tmp_path: Path, entries: int, changes: int, losses: int
) -> None:
    assert counterexample(tmp_path, ENTRIES=entries, CHANGES=changes, LOSSES=losses) == ""


def test_two_voters_elect_a_leader_without_a_write_if_they_do_not_ask_the_third(tmp_path: Path) -> None:
    """tests/integration/cluster/storage/test_log_recovery.py stages this counterexample on real members."""
    steps = counterexample(tmp_path, optimize=False, ENTRIES=2, CHANGES=1, INITIAL_VOTERS=2, ASKS_ADDED_VOTERS=0)
    assert "entry 1 changes the number of voters from 2 to 3" in steps
    assert "a majority of 3 voters has acknowledged entry 2" in steps
    assert steps.count("loses its tail") == 1


@pytest.mark.parametrize("rule", [rule for rule in RULES if rule != SLOW_TO_REFUTE])
def test_each_rule_is_needed(tmp_path: Path, rule: str) -> None:
    assert counterexample(tmp_path, optimize=False, ENTRIES=3, **{rule: 0})


@pytest.mark.soak
def test_a_leader_must_leave_the_log_of_a_removed_member_alone(tmp_path: Path) -> None:
    """That log may hold the last copy of the entry by which the removal was committed."""
    assert counterexample(tmp_path, ENTRIES=5, CHANGES=1, INITIAL_VOTERS=3, ASSUMES_A_COPY=0, **{SLOW_TO_REFUTE: 0})


def test_the_assumption_is_needed_with_two_lost_tails(tmp_path: Path) -> None:
    assert counterexample(tmp_path, optimize=False, ENTRIES=1, LOSSES=2, ASSUMES_A_COPY=0)
