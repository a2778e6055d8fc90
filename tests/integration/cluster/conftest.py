"""Fixtures that several folders below this one share."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.programs.processes import Cluster


@pytest.fixture
def new_one(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of one member that has not started yet."""
    with Cluster(tmp_path, 1) as members:
        yield members


@pytest.fixture
def new_three(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of three members that have not started yet."""
    with Cluster(tmp_path, 3) as members:
        yield members
