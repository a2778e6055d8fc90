"""The benchmark of continuous backup measures both targets, and counts only if it included a base backup."""

import os
from pathlib import Path

import pytest

from benchmarks.reports import table
from benchmarks.runner import archive
from tests.support.benchmark_command import bench, needs_h2load
from tests.support.load import go_client

TINY = ("--keys=2500", "--duration=0.4")
pytestmark = [needs_h2load, pytest.mark.etcd]


@pytest.fixture(autouse=True)
def _needs_go() -> None:
    if reason := go_client.missing():
        pytest.skip(reason)


def test_both_targets_are_measured(tmp_path: Path) -> None:
    code, cells = bench(tmp_path, "archive", "--quick", *TINY)
    assert code == 0
    assert {cell["title"]: cell["target"] for cell in cells} == archive.TARGETS
    assert all(cell["ratios"]["result"] > 0 for cell in cells)
    assert os.listdir(tmp_path) == ["figures.json"]
    assert all(marker in table.README.read_text() for marker in table.markers(archive.ARCHIVE))


def test_a_run_without_a_base_backup_does_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "UPDATE_SECONDS_MAX", 0.4)
    code, cells = bench(tmp_path, "archive", *TINY)
    assert code == 1
    assert [cell["failure"] for cell in cells] == ["no base backup was taken in 0.4 s of updates"] * 2
