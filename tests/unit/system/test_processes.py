"""Which processes count as stopped."""

import os
import signal
import subprocess
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from raftkv.system import processes
from raftkv.system.processes import is_stopped
from raftkv.testing import until
from tests.support.skips import needs_proc


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


@needs_proc
def test_a_process_counts_as_stopped_after_sigstop_and_after_its_end(child: subprocess.Popen[bytes]) -> None:
    assert not is_stopped(child.pid)
    child.send_signal(signal.SIGSTOP)
    until(lambda: is_stopped(child.pid), "the child has stopped")
    child.kill()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert is_stopped(child.pid), "a zombie"
    child.wait()
    assert is_stopped(child.pid)


def test_a_running_process_does_not_count_as_stopped_if_ps_fails(
    child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(processes, "output_of", lambda *command: "")
    assert not is_stopped(child.pid)
