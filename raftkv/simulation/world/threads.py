"""The threads of a simulated process. A job is an event that takes virtual time, so a crash can interrupt it."""

from collections import deque
from collections.abc import Callable

from raftkv.replica.runtime.background import Done, Work
from raftkv.simulation.world.disk import PowerCut
from raftkv.simulation.world.hardware import Hardware
from raftkv.simulation.world.scheduler import SECOND, ProcessLoop, ScheduledEvent

HELD_SECONDS = 0.02
"""Interval at which a held thread checks whether it may continue."""
THREADS = {"wal": 5, "flush": 12, "background": 12, "reclaim": 5, "read": 1, "auth": 1, "repair": 25}
"""The threads of a process, each with the number of disk operations within which a crash may interrupt its job."""


class SimulatedThread:
    """Runs jobs one after another, each of which takes virtual time."""

    def __init__(self, hardware: Hardware, loop: ProcessLoop, name: str, on_job: Callable[[str], None]) -> None:
        """Create an idle thread.

        Args:
            hardware: the machine, whose disk determines how long a job takes.
            name: the purpose of the thread, such as `wal`.
            on_job: called with `name` whenever a job begins.
        """
        self._hardware = hardware
        self._loop = loop
        self.name = name
        self._on_job = on_job
        self.held_until = 0
        """Time (ns) before which no job ends."""
        self.jobs: deque[tuple[Work, Done]] = deque()

    def run(self, work: Work, done: Done) -> None:
        """Run `work` after earlier jobs, and then call `done` in the event loop."""
        self.jobs.append((work, done))
        if len(self.jobs) == 1:
            self._begin()

    def _begin(self) -> None:
        if not self._loop.dead:
            when = self._loop.scheduler.now + int(self._hardware.disk_seconds() * SECOND)
            self._loop.scheduler.plan(when, ScheduledEvent(self._loop, self._finish, ()))
            self._on_job(self.name)

    def _finish(self) -> None:
        if self._loop.scheduler.now < self.held_until:
            self._loop.call_later(HELD_SECONDS, self._finish)
            return
        work, done = self.jobs.popleft()
        error: BaseException | None = None
        try:
            work()
        except PowerCut:
            self._hardware.on_power_cut()
            return
        except Exception as raised:
            error = raised
        if self.jobs:
            self._begin()
        done(error)
