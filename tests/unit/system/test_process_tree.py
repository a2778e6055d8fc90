"""The steps that end a command, with a simulated clock. `test_shell.py` checks their effect on real jobs."""

import signal
import sys
from types import SimpleNamespace

import pytest

from raftkv.system import process_tree

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only on Linux does raftctl wait for a stop")


class Family(process_tree.ProcessTree):
    """A process, its child and its grandchild. Each needs `seconds` to stop."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
        self.now = 0.0
        self.sent: dict[tuple[int, int], float] = {}
        monkeypatch.setattr(process_tree, "os", SimpleNamespace(kill=self._kill))
        monkeypatch.setattr(process_tree, "time", SimpleNamespace(monotonic=lambda: self.now, sleep=self._sleep))
        monkeypatch.setattr(
            process_tree, "is_stopped", lambda pid: self.now >= self.sent[pid, signal.SIGSTOP] + seconds
        )

    def _search(self) -> list[list[int]]:
        return [[1], [2], [3]]

    def _kill(self, pid: int, number: int) -> None:
        self.sent[pid, number] = self.now

    def _sleep(self, seconds: float) -> None:
        self.now += seconds

    def times(self, number: int) -> list[float]:
        return [round(self.sent[pid, number], 2) for pid in (1, 2, 3)]


def test_a_parent_has_stopped_before_its_child_gets_sigstop(monkeypatch: pytest.MonkeyPatch) -> None:
    family = Family(monkeypatch, seconds=0.1)
    family.terminate()
    assert (family.times(signal.SIGSTOP), family.times(signal.SIGTERM)) == ([0, 0.1, 0.2], [0.3] * 3)


def test_blocked_processes_delay_sigterm_by_one_second_in_total(monkeypatch: pytest.MonkeyPatch) -> None:
    family = Family(monkeypatch, seconds=60)
    family.terminate()
    assert family.times(signal.SIGTERM) == [1.0] * 3
