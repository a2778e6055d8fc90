"""Comparing two commits: random variation is not reported as a difference."""

import json
import os
import random
import re
import subprocess
from pathlib import Path

import pytest

from benchmarks import ROOT
from benchmarks.commands.compare import interval, main, verdict
from tests.support.benchmark_command import needs_h2load

needs_git = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="not a git repository")
TINY = ["--load=1x1", "--requests=20", "--rounds=5"]


@needs_h2load
@needs_git
def test_a_commit_is_compared_with_the_working_tree(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    figures = tmp_path / "figures.json"
    assert main(["HEAD", ".", *TINY, f"--json={figures}"]) == 0
    out = capsys.readouterr().out
    assert re.search(r"\| 1 \| Put 256 B \| 1×1 \| .*/s \| .*/s \| \*\*\d+\.\d+\*\* \| \d", out), out
    cells = json.loads(figures.read_text())["cells"]
    assert [cell["work"] for cell in cells] == ["put", "txn", "range"]
    for cell in cells:
        assert {kind: len(found) for kind, found in cell["figures"].items()} == {"A (HEAD)": 5, "B (.)": 5}


def use_repository(directory: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str]) -> None:
    """Let git use a new repository, whose only commit has these files in the directory `raftkv`."""
    monkeypatch.setenv("GIT_DIR", str(directory / ".git"))
    monkeypatch.setenv("GIT_WORK_TREE", str(directory))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    (directory / "raftkv").mkdir()
    for name, text in files.items():
        (directory / "raftkv" / name).write_text(text)
    for command in ("init -q", "add .", "-c user.name=A -c user.email=a@example.com commit -q -m A"):
        subprocess.run(["git", *command.split()], cwd=directory, check=True)


@needs_h2load
@needs_git
@pytest.mark.parametrize(("commits", "name"), [(["HEAD", "."], "A (HEAD)"), ([".", "HEAD"], "B (HEAD)")])
def test_the_server_of_a_commit_runs_the_code_of_that_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], commits: list[str], name: str
) -> None:
    use_repository(tmp_path, monkeypatch, {"__init__.py": "", "__main__.py": "raise SystemExit('the committed code')"})
    # Neither of these may take precedence over the commit.
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.chdir(ROOT)
    assert main([*commits, *TINY]) == 1
    assert f"{name}: m0 is not running. Its log ends with:\nthe committed code" in capsys.readouterr().err


@needs_h2load
@needs_git
def test_a_commit_without_raftkv_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    use_repository(tmp_path, monkeypatch, {"README.md": "no code yet"})
    assert main(["HEAD", ".", *TINY]) == 2
    assert "cannot export raftkv from HEAD" in capsys.readouterr().err


@needs_h2load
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
