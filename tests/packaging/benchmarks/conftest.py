"""Fixtures for the tests of the benchmarks."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.servers import engines
from benchmarks.servers.contenders import PLAIN


@pytest.fixture(autouse=True)
def _do_not_settle(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not wait for idle engines before each run. Only the soak tests judge the figures."""
    if not request.node.get_closest_marker("soak"):
        monkeypatch.setattr(engines, "SETTLE_SECONDS", 0.0)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[engines.Engine]:
    """One member of plain raftkv."""
    with engines.running(PLAIN, 1, tmp_path / "plain") as running:
        yield running
