"""`python -m benchmarks compare`, on real members."""

import json
import re
from pathlib import Path

import pytest

from tests.support.benchmark_command import needs_h2load, python


@needs_h2load
@pytest.mark.soak
def test_each_round_has_new_members_and_the_commits_take_turns(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    figures = tmp_path / "figures.json"
    tiny = "--rounds=6", "--work=put", "--load=1x1", "--requests=20"
    assert python("-m", "benchmarks", "compare", ".", ".", *tiny, f"--json={figures}") == 0
    output, log = capfd.readouterr()
    assert re.findall(r"starting clusters.*\n.*\n  ([AB]) ", log) == list("ABABAB")
    (cell,) = json.loads(figures.read_text())["cells"]
    ratios = [b / a for a, b in zip(cell["figures"]["A (.)"], cell["figures"]["B (.)"], strict=True)]
    assert len(ratios) == 6
    assert f"| {min(ratios):.3f}–{max(ratios):.3f} |" in output
