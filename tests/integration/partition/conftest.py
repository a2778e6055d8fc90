"""The directory of a cluster that is exposed to faults."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.partition.disks import PREFIX, remove_leftovers


@pytest.fixture
def directory() -> Iterator[Path]:
    """A temporary directory that is removed after each test, because the logs are large."""
    remove_leftovers()
    path = Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-"))
    yield path
    shutil.rmtree(path, ignore_errors=True)
