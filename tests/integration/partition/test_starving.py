"""Each method of limiting CPU time slows a busy process, lets it continue afterwards, and leaves nothing behind."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.integration.partition import starving
from tests.integration.partition.disks import PREFIX
from tests.support.syncs import NotPermitted

SECONDS = 2.0


@dataclass
class Busy:
    """A process that uses a whole processor."""

    process: "subprocess.Popen[bytes]"

    @property
    def pid(self) -> int:
        return self.process.pid

    def running(self) -> bool:
        """Return whether the process is running."""
        return self.process.poll() is None

    def used(self) -> float:
        """Return the CPU time used so far, in seconds."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def share(self) -> float:
        """Return the fraction of the next `SECONDS` in which the process runs."""
        began, before = time.monotonic(), self.used()
        time.sleep(SECONDS)
        return (self.used() - before) / (time.monotonic() - began)


@pytest.fixture
def busy() -> Iterator[Busy]:
    made = Busy(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
    try:
        yield made
    finally:
        made.process.kill()
        made.process.wait()


@pytest.mark.parametrize("name", starving.METHODS)
def test_a_starved_process_gets_only_a_part_of_the_cpu_time(
    name: str, busy: Busy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTKV_PARTITION_STARVING", name)
    until(lambda: busy.used() > 0.1, "it runs")
    done, outcomes = threading.Event(), list[str]()

    def work() -> None:
        try:
            outcomes.append(starving.starve(busy, done))
        except NotPermitted as error:
            outcomes.append(f"not permitted here: {error}")

    thread = threading.Thread(target=work)
    thread.start()
    try:
        # The limit starts late, or lapses, while this process does not run. Other work can only reduce the share.
        until(lambda: busy.share() < 0.4 or outcomes, "the process gets only a part of the CPU time")
    finally:
        done.set()
        thread.join()
    (outcome,) = outcomes
    if outcome.startswith("not permitted"):
        pytest.skip(outcome)
    assert outcome.startswith("starved by")
    before = busy.used()
    until(lambda: busy.used() > before + 0.2, "it runs again")
    assert os.sched_getaffinity(busy.pid) == os.sched_getaffinity(0)
    assert not list(Path("/sys/fs/cgroup").glob(f"*/{PREFIX}{os.getpid()}"))
