"""A child process and its descendants, which can be ended together although they share the caller's process group.

On Linux this process adopts orphans (PR_SET_CHILD_SUBREAPER in prctl(2)), so no descendant leaves the tree. Elsewhere a
process leaves it if its parent exits before the first signal. On Windows, every signal kills.

A new process can miss SIGTERM. Between fork and exec it still has its parent's handlers, such as a script's `trap`,
which can consume the signal. A fork in progress can also outlast the search for processes: on Linux, the signal is
delayed by up to a second in total for such forks, and on macOS the new process can escape.
"""

import contextlib
import functools
import os
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple
lazy import ctypes

from raftkv.system.processes import is_stopped
from raftkv.system.signals import SIGCONT, SIGKILL, SIGSTOP

if sys.platform != "linux":
    lazy import psutil

if sys.platform == "win32":
    from raftkv.system import windows

_PR_SET_CHILD_SUBREAPER = 36
_MAX_SCANS = 20
"""Maximum searches for new processes before a signal. A process of another user cannot be stopped from forking."""
_STOP_SECONDS = 1.0
"""Maximum wait for all processes to stop. A process cannot stop while it is blocked in the kernel."""


class _Process(NamedTuple):
    pid: int
    parent: int
    start: tuple[int, int] = (0, 0)
    """On Linux, the clock tick of its start and its ID. This orders processes by age."""


class ProcessTree:
    """A running command. On Linux, it reaps all children of this process, so nothing else may wait for one."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], stdin: int | None, on_exit: Callable[[], None]
    ) -> None:
        """Start a command, which gets all files that this process has inherited. Call `adopt_orphans` before.

        Args:
            command, environment, stdin: as for `subprocess.Popen`.
            on_exit: called in another thread when `status` is set.

        Raises:
            OSError: the command could not be started.
        """
        if sys.platform == "win32":
            command = windows.command_line(command)
        # Python and gRPC open their own files with close-on-exec.
        self._child = subprocess.Popen(command, env=environment, stdin=stdin, close_fds=False)
        self._first = _read_process(self._child.pid) if sys.platform == "linux" else None
        self._known: list[int] = []
        """The result of the latest search. Without adoption, nothing else leads to an orphan."""
        self.status: int | None = None
        """The child's exit status, or the negative number of the signal that killed it; None: it is running."""
        threading.Thread(target=self._wait, args=(on_exit,), daemon=True).start()

    def _wait(self, on_exit: Callable[[], None]) -> None:
        if sys.platform == "linux":
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)) and ended.si_pid != self._child.pid:
                os.waitpid(ended.si_pid, 0)
        self.status = self._child.wait()
        on_exit()

    def terminate(self) -> None:
        """Send SIGTERM to all processes, but not to those that they start in response, such as a script's cleanup."""
        self._signal_all(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL to all processes. One that is being forked can escape, so repeat the call while any remains."""
        self._signal_all(SIGKILL)

    def remains(self) -> bool:
        """Return whether any of the processes has not ended yet."""
        if self.status is None:
            return True
        if sys.platform == "linux":
            # Reap only before the search. A process that forks and exits during it is then still found, as a zombie.
            with contextlib.suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
        return sys.platform != "win32" and bool(self._search())

    def _signal_all(self, number: int) -> None:
        if sys.platform == "win32":
            # The child of a batch file is only cmd.exe, whose programs would go on without it.
            if self.status is None:
                windows.kill_tree(self._child.pid)
            self._child.terminate()
        else:
            # Stop the processes first, because one that is forked after the search would miss the signal.
            stopped: dict[int, None] = {}
            deadline = time.monotonic() + _STOP_SECONDS
            for _ in range(_MAX_SCANS):
                before = len(stopped)
                # Parents go first: a shell must not see a stopped job, and vfork(2) would wait for a stopped child.
                for generation in self._search():
                    reached = _send([pid for pid in generation if pid not in stopped], SIGSTOP)
                    stopped |= dict.fromkeys(generation)
                    # A fork in progress completes before its process stops. The caller of `kill` retries instead.
                    if sys.platform == "linux" and number != SIGKILL:
                        _wait_until_stopped(reached, deadline)
                if len(stopped) == before:
                    break
            _send(stopped, number)
            # Continue children first, so that a shell with job control sees no stopped job.
            _send(reversed(stopped), SIGCONT)

    def _search(self) -> list[list[int]]:
        """Return the IDs of the processes by generation, parents first."""
        table = _all_processes()
        if self._first is not None:
            # Older children are not the command's: an earlier command or the caller of `exec` has left them.
            found = [one.pid for one in table if one.parent == os.getpid() and one.start >= self._first.start]
        else:
            found = [self._child.pid] if self.status is None else []
            existing = {one.pid for one in table}
            found += [pid for pid in self._known if pid in existing and pid != self._child.pid]
        children = defaultdict(list)
        for one in table:
            children[one.parent].append(one.pid)
        generations = []
        while found:
            generations.append(found)
            found = [child for pid in found for child in children.pop(pid, ())]
        self._known = list(dict.fromkeys(pid for generation in generations for pid in generation))
        return generations


def _send(pids: Iterable[int], number: int) -> list[int]:
    """Send a signal, and return the IDs of the processes that have received it."""
    reached = []
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def _wait_until_stopped(pids: Iterable[int], deadline: float) -> None:
    for pid in pids:
        while time.monotonic() < deadline and not is_stopped(pid):
            time.sleep(0.001)


@functools.cache
def adopt_orphans() -> None:
    """Become the parent of descendants whose own parent exits. Only Linux can do that."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _all_processes() -> list[_Process]:
    """Return the processes of the system. Only Linux includes zombies."""
    if sys.platform == "linux":
        try:
            names = os.listdir("/proc")
        except OSError:
            names = []
        return [one for name in names if name.isdigit() and (one := _read_process(int(name)))]
    else:
        # An entry of its cache would hide a new process that has the same ID.
        psutil.process_iter.cache_clear()
        rows = (one.info for one in psutil.process_iter(["pid", "ppid", "status"]))
        return [_Process(row["pid"], row["ppid"]) for row in rows if row["status"] != psutil.STATUS_ZOMBIE]


def _read_process(pid: int) -> _Process | None:
    """Return a process as proc_pid_stat(5) describes it; None: it is gone or hidden.

    psutil takes six times as long, and its start times change when the clock is set.
    """
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            fields = stat.read().rpartition(b")")[2].split()
        return _Process(pid, int(fields[1]), (int(fields[19]), pid))
    except OSError, IndexError:
        return None
