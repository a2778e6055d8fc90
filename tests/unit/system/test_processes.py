"""Which processes count as stopped, and which as computing."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest

from raftkv.system import processes
from raftkv.system.processes import cpu_mark, is_stopped
from raftkv.testing import until
from tests.support.skips import needs_proc


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


@pytest.fixture(params=[sys.platform, "darwin"], ids=["native", "psutil"])
def system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "sys", SimpleNamespace(platform=request.param))
    monkeypatch.setattr(processes, "psutil", psutil, raising=False)


@needs_proc
@pytest.mark.usefixtures("system")
def test_a_process_counts_as_stopped_after_sigstop_and_after_its_end(child: subprocess.Popen[bytes]) -> None:
    assert not is_stopped(child.pid)
    child.send_signal(signal.SIGSTOP)
    until(lambda: is_stopped(child.pid), "the child has stopped")
    child.kill()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert is_stopped(child.pid), "a zombie"
    child.wait()
    assert is_stopped(child.pid)


@needs_proc
def test_a_running_process_does_not_count_as_stopped_if_its_state_is_hidden(
    child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(processes, "psutil", psutil, raising=False)
    monkeypatch.setattr(psutil.Process, "status", Mock(side_effect=psutil.AccessDenied))
    assert not is_stopped(child.pid)


@needs_proc
@pytest.mark.usefixtures("system")
def test_the_cpu_mark_changes_while_a_process_computes_and_is_empty_after_its_end(
    child: subprocess.Popen[bytes],
) -> None:
    before = cpu_mark(os.getpid())
    until(lambda: cpu_mark(os.getpid()) != before, "the mark changes", pause=0)
    child.kill()
    child.wait()
    assert cpu_mark(child.pid) == ""
