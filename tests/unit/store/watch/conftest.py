"""Fixtures of the watch tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.store.watch.world import WatchedStore


@pytest.fixture
def world(tmp_path: Path) -> Iterator[WatchedStore]:
    world = WatchedStore(tmp_path / "store")
    yield world
    world.close()
