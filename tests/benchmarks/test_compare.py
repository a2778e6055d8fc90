"""Comparing two commits: random variation is not reported as a difference."""

import json
import random
import re
import subprocess
from pathlib import Path

import pytest

from benchmarks.compare import interval, main, verdict
from benchmarks.servers import engines

needs_h2load = pytest.mark.skipif(bool(engines.missing()), reason="not installed: h2load")
needs_git = pytest.mark.skipif(not (engines.ROOT / ".git").exists(), reason="not a git repository")


def worktrees() -> set[str]:
    """Return the directories of all worktrees."""
    command = ["git", "worktree", "list", "--porcelain"]
    done = subprocess.run(command, cwd=engines.ROOT, capture_output=True, text=True, check=True)
    return set(re.findall(r"^worktree (.*)", done.stdout, re.MULTILINE))


@needs_h2load
@needs_git
def test_a_commit_is_compared_with_the_working_tree(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = worktrees()
    figures = tmp_path / "figures.json"
    arguments = ["--work", "put", "--load", "1x1", "--requests", "20", "--rounds", "5", "--json", str(figures)]
    assert main(["HEAD", ".", *arguments]) == 0
    out = capsys.readouterr().out
    assert re.search(r"\| 1 \| Put 256 B \| 1×1 \| .*/s \| .*/s \| \*\*\d+\.\d+\*\* \| \d", out), out
    [cell] = json.loads(figures.read_text())["cells"]
    assert {kind: len(found) for kind, found in cell["figures"].items()} == {"A (HEAD)": 5, "B (.)": 5}
    assert worktrees() == before


def test_an_unknown_commit_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["no-such-branch", "."]) == 2
    assert "no-such-branch is not a commit" in capsys.readouterr().err


def test_the_confidence_interval_contains_the_true_ratio_as_often_as_claimed() -> None:
    rng = random.Random(7)
    contained = 0
    for _ in range(60):
        first = [rng.gauss(1000, 100) for _ in range(9)]
        second = [1.3 * rng.gauss(1000, 100) for _ in range(9)]
        middle, low, high = interval(first, second)
        assert low <= middle <= high
        contained += low <= 1.3 <= high
    assert contained >= 50


def test_a_drift_of_the_machine_does_not_change_the_ratio() -> None:
    drift = [1000.0 * 0.8**number for number in range(9)]
    middle, low, high = interval(drift, [1.1 * rate for rate in drift])
    assert (round(middle, 6), round(low, 6), round(high, 6)) == (1.1, 1.1, 1.1)
    assert verdict(low, high) == "B is faster"


@pytest.mark.parametrize(
    ("low", "high", "expected"),
    [(1.01, 1.2, "B is faster"), (0.8, 0.99, "B is slower"), (0.9, 1.1, "no difference seen")],
)
def test_an_interval_that_contains_1_shows_no_difference(low: float, high: float, expected: str) -> None:
    assert verdict(low, high) == expected
