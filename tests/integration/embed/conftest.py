import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.supervision import daemon
from tests.integration.embed.observing import is_supervised, supervisor_pid, wait_until_ended
from tests.support.programs.processes import START_SECONDS, Process
from tests.support.programs.zygote import Forked


@pytest.fixture
def root() -> Iterator[Path]:
    """A parent for data directories, whose path is short enough for any client. No member outlives it."""
    with tempfile.TemporaryDirectory(prefix="raftkv-") as directory:
        yield Path(directory)
        for data in Path(directory).iterdir():
            if is_supervised(data):
                os.kill(supervisor_pid(data), signal.SIGKILL)
                wait_until_ended(data)


@pytest.fixture
def forking(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fork the supervisors that this process starts, and their members, whose imports would take most of the time.

    Tests of how these processes start, and of what they inherit, do without it.
    """

    def start(directory, _):
        command = ["tests.integration.embed.forking_supervisor", directory.path]
        with open(os.devnull, "rb") as empty, directory.log.open("ab") as log:
            assert Forked(command, os.environ, (empty, log, log), Process.preload).wait(START_SECONDS) == 0

    # Coverage needs new interpreters.
    if "COVERAGE_PROCESS_START" not in os.environ:
        monkeypatch.setattr(daemon, "start", start)
