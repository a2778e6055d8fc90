import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.embed.observing import is_supervised, supervisor_pid, wait_until_ended


@pytest.fixture
def root() -> Iterator[Path]:
    """A parent for data directories, whose path is short enough for any client. No member outlives it."""
    with tempfile.TemporaryDirectory(prefix="raftkv-") as directory:
        yield Path(directory)
        for data in Path(directory).iterdir():
            if is_supervised(data):
                os.kill(supervisor_pid(data), signal.SIGKILL)
                wait_until_ended(data)
