"""A test that is marked `alone` does not overlap with tests of other workers."""

import fcntl
import threading
import time
from pathlib import Path

from tests.support.run_lock import run_lock

BOUND_SECONDS = 90.0


def test_a_test_that_runs_alone_waits_for_the_others_and_is_not_overtaken(tmp_path: Path) -> None:
    entry, shared = tmp_path / "entry", tmp_path / "shared"
    entry.touch()
    shared.touch()
    inside: list[str] = []
    seen: list[list[str]] = []

    def enter(name: str, alone: bool) -> None:
        with run_lock(entry, shared, alone=alone):
            inside.append(name)
            seen.append(inside.copy())
            inside.remove(name)

    alone = threading.Thread(target=enter, args=("alone", True))
    late = threading.Thread(target=enter, args=("late", False))
    with run_lock(entry, shared, alone=False):
        inside.append("early")
        enter("second", False)
        alone.start()
        wait_until_locked(entry)
        late.start()
        assert seen == [["early", "second"]]
        inside.remove("early")
    for thread in (alone, late):
        thread.join(BOUND_SECONDS)
    assert seen == [["early", "second"], ["alone"], ["late"]]


def wait_until_locked(entry: Path) -> None:
    """Wait until a thread holds the lock."""
    deadline = time.monotonic() + BOUND_SECONDS
    with entry.open() as file:
        while time.monotonic() < deadline:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return
            fcntl.flock(file, fcntl.LOCK_UN)
            time.sleep(0.01)
    raise AssertionError("no thread took the lock")
