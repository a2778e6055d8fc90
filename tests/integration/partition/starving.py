"""Limits the CPU time of a member, with a control group if that is permitted, and otherwise with competing processes.

The first permitted method is used, unless RAFTKV_PARTITION_STARVING names one of them:

- `quota`: the member's control group (version 1 or 2) may use 20 ms of every 200 ms for all threads together, and is
  suspended for the rest. The quota is halved whenever it has been sufficient for `ADJUST_SECONDS`.
- `neighbours`: the member is bound to one processor, on which other processes run without pause.
- `slices`: the member is stopped and continued with signals. This does not really limit its CPU time, but needs no
  permissions.

Each method finally reports how long the member could not run, which the tests verify.
"""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

from tests.integration.partition.disks import PREFIX
from tests.support.syncs import NotPermitted, Target

RUN_MS, OF_MS = 20, 200
ADJUST_SECONDS = 0.4
"""Time without throttling after which the quota is halved. Some scenarios last only five seconds."""
MIN_QUOTA_US = 2500
"""Minimum quota: with less, a member makes no progress."""
NEIGHBOURS = 5
POLL_SECONDS = 0.05
"""Maximum delay until a restarted member is limited again."""
_SPIN = f"""
import os
while os.getppid() == {os.getpid()}:
    for _ in range(10**6):
        pass
"""


class Method(Protocol):
    """A method of limiting the CPU time of processes."""

    def take(self, pid: int) -> None:
        """Limit this process."""
        ...

    def adjust(self) -> None:
        """Adjust the limit if necessary. Called periodically."""
        ...

    def close(self) -> None:
        """Remove the limit from all processes."""
        ...

    def outcome(self) -> str:
        """Describe the effect. Call it before `close`.

        Raises:
            AssertionError: there was no effect.
        """
        ...


class Quota:
    """A control group with a CPU quota."""

    def __init__(self) -> None:
        """Create the control group.

        Raises:
            NotPermitted: the system does not allow it.
        """
        self._parent, self._second = _own_group()
        self._group = self._parent / f"{PREFIX}{os.getpid()}"
        try:
            if self._second:
                (self._parent / "cgroup.subtree_control").write_text("+cpu")
            self._group.mkdir(exist_ok=True)
            self._run_us = RUN_MS * 1000
            self._set()
        except OSError as error:
            self.close()
            raise NotPermitted(f"control group: {error}") from error
        self._held, self._looked = 0, time.monotonic()

    def _set(self) -> None:
        if self._second:
            (self._group / "cpu.max").write_text(f"{self._run_us} {OF_MS * 1000}")
        else:
            (self._group / "cpu.cfs_period_us").write_text(str(OF_MS * 1000))
            (self._group / "cpu.cfs_quota_us").write_text(str(self._run_us))

    def take(self, pid: int) -> None:
        # Start with the full quota again. With the reduced one, a member might never finish starting.
        self._run_us = RUN_MS * 1000
        self._set()
        # The process may have exited.
        with contextlib.suppress(ProcessLookupError):
            (self._group / "cgroup.procs").write_text(str(pid))

    def adjust(self) -> None:
        if time.monotonic() < self._looked + ADJUST_SECONDS:
            return
        held, self._looked = self._stat()[0], time.monotonic()
        if held == self._held and self._run_us > MIN_QUOTA_US:
            self._run_us //= 2
            self._set()
        self._held = held

    def _stat(self) -> tuple[int, int]:
        """Return the number of periods in which the group was throttled, and of all periods in which it ran."""
        stat = dict(line.split() for line in (self._group / "cpu.stat").read_text().splitlines())
        return int(stat["nr_throttled"]), int(stat["nr_periods"])

    def close(self) -> None:
        _remove(self._group)

    def outcome(self) -> str:
        held, periods = self._stat()
        assert held, f"the control group was not throttled in {periods} periods"
        given = f"{self._run_us / 1000:g} ms of {OF_MS}"
        return (
            f"starved by a control group ({'v2' if self._second else 'v1'}): {given}, throttled in {held} of {periods}"
        )


def _own_group() -> tuple[Path, bool]:
    """Return the directory of this process's control group for CPU time, and whether it is version 2."""
    groups = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    for _, place, kind, options, *_ in mounts:
        if kind == "cgroup" and "cpu" in options.split(","):
            for _, controllers, path in groups:
                if "cpu" in controllers.split(","):
                    return Path(place) / path.lstrip("/"), False
        if kind == "cgroup2":
            for number, _, path in groups:
                directory = Path(place) / path.lstrip("/")
                with contextlib.suppress(OSError):
                    if number == "0" and "cpu" in (directory / "cgroup.controllers").read_text().split():
                        return directory, True
    raise NotPermitted("no control group for CPU time")


def _remove(group: Path) -> None:
    """Remove a control group after moving its processes to the parent. This may take a while after they have exited."""
    deadline = time.monotonic() + 20.0
    while group.exists():
        with contextlib.suppress(OSError):
            for pid in (group / "cgroup.procs").read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    (group.parent / "cgroup.procs").write_text(pid)
            group.rmdir()
        assert time.monotonic() < deadline, f"{group} could not be removed"
        if group.exists():
            time.sleep(0.02)


def remove_left_groups() -> None:
    """Remove the control groups of runs whose process no longer exists."""
    with contextlib.suppress(NotPermitted):
        for left in _own_group()[0].glob(f"{PREFIX}*"):
            pid = left.name.removeprefix(PREFIX)
            if pid.isdecimal() and not Path(f"/proc/{pid}").exists():
                _remove(left)


class Neighbours:
    """Busy processes that share one processor with the limited process."""

    def __init__(self) -> None:
        """Start the busy processes.

        Raises:
            NotPermitted: there is only one processor.
        """
        self._all = os.sched_getaffinity(0)
        if len(self._all) < 2:
            # The other members need a processor without busy processes.
            raise NotPermitted("there is only one processor")
        self._processor = max(self._all)
        self._taken: list[int] = []
        self._began = time.monotonic()
        self._waited: dict[int, int] = {}
        self._spinning = [subprocess.Popen([sys.executable, "-c", _SPIN]) for _ in range(NEIGHBOURS)]
        for one in self._spinning:
            os.sched_setaffinity(one.pid, {self._processor})

    def take(self, pid: int) -> None:
        self._taken.append(pid)
        self._bind(pid, {self._processor})
        self._waited[pid] = -_waited_ns(pid)

    def adjust(self) -> None:
        pass

    @staticmethod
    def _bind(pid: int, processors: set[int]) -> None:
        with contextlib.suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                os.sched_setaffinity(int(thread), processors)

    def close(self) -> None:
        for one in self._spinning:
            one.kill()
            one.wait()
        for pid in self._taken:
            self._bind(pid, self._all)

    def outcome(self) -> str:
        waited = sum(before + _waited_ns(pid) for pid, before in self._waited.items() if _waited_ns(pid)) / 1e9
        assert waited > 0, "the neighbours did not delay the process"
        seconds = time.monotonic() - self._began
        return f"starved by {NEIGHBOURS} neighbours: waited for {waited:.1f} s of {seconds:.1f}"


def _waited_ns(pid: int) -> int:
    """Return how long the threads of a process were ready to run but did not (ns); 0 if it has exited."""
    waited = 0
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            waited += int(Path(f"/proc/{pid}/task/{thread}/schedstat").read_text().split()[1])
    return waited


class Slices:
    """Stops and continues a process with signals."""

    def __init__(self) -> None:
        self._pid = 0
        self._stops = 0
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def take(self, pid: int) -> None:
        self._pid = pid

    def adjust(self) -> None:
        pass

    def _work(self) -> None:
        while not self._done.wait(RUN_MS / 1000):
            pid = self._pid
            if pid:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
                    self._stops += 1
                    self._done.wait((OF_MS - RUN_MS) / 1000)
                    os.kill(pid, signal.SIGCONT)

    def close(self) -> None:
        self._done.set()
        self._thread.join()

    def outcome(self) -> str:
        assert self._stops, "no process was stopped"
        return f"starved by signals, because no other method is permitted: stopped {self._stops} times"


METHODS: dict[str, Callable[[], Method]] = {"quota": Quota, "neighbours": Neighbours, "slices": Slices}


@contextlib.contextmanager
def starving_method() -> Iterator[Method]:
    """Return the first permitted method.

    Raises:
        NotPermitted: the requested method is not permitted.
    """
    wanted = os.environ.get("RAFTKV_PARTITION_STARVING")
    made: Method | None = None
    for name, make in METHODS.items():
        if wanted in (None, "", name):
            try:
                made = make()
                break
            except NotPermitted:
                if wanted:
                    raise
    if made is None:
        raise NotPermitted(f"RAFTKV_PARTITION_STARVING must be one of {', '.join(METHODS)}")
    try:
        yield made
    finally:
        made.close()


def starve(target: Target, done: threading.Event) -> str:
    """Limit the CPU time of a member until `done` is set, even if it is restarted, and describe the effect."""
    starved = 0
    with starving_method() as used:
        while not done.wait(POLL_SECONDS):
            if target.running() and target.pid != starved:
                starved = target.pid
                used.take(starved)
            used.adjust()
        return used.outcome()
