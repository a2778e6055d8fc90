"""Fixtures of the watch tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.store.watch.world import World


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "store")
    yield world
    world.close()
