"""Fixtures that several areas of the unit tests use."""

import os
from collections.abc import Iterator

import pytest

from raftkv.system import files


@pytest.fixture(autouse=True)
def _skip_syncs() -> Iterator[None]:
    """Let a sync only check that its file is open.

    Waiting for the real disk proves nothing, because its power never fails. Tests of durability use a simulated disk.
    """
    with pytest.MonkeyPatch.context() as patch:
        for name in ("sync", "sync_data"):
            patch.setattr(files, name, _check_open)
        yield


def _check_open(fd: int) -> None:
    os.fstat(fd)
