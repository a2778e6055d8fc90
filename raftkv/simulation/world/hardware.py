"""The hardware of a simulated machine: its volumes, their speed, and their faults."""

import random
from collections.abc import Callable

from raftkv.replica.runtime.background import Work
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.volume import DataVolume
from raftkv.simulation.options import Options
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.simulation.world.scheduler import SECOND, Scheduler
from raftkv.system import failpoints

SYNC_SECONDS = 0.0008
"""Mean duration of a thread's job on a healthy disk."""


class Hardware:
    """The base of `Machine` that does not depend on the process that runs on it."""

    def __init__(
        self, number: int, data_dir: DataDir, options: Options, scheduler: Scheduler, on_power_cut: Callable[[], None]
    ) -> None:
        """Create an empty disk.

        Args:
            number: the machine's index in its cluster.
            options: the seed and the limits of the run.
            on_power_cut: called by a thread if the power fails during its job.
        """
        self.number = number
        self.data_dir = data_dir
        self.options = options
        self.scheduler = scheduler
        self.on_power_cut = on_power_cut
        self.rng = random.Random(f"{options.seed}/machine/{number}")
        self.disk = FaultyDisk(f"{options.seed}/{number}")
        self.disk.cold = self.rng.choice((0.0, 0.3, 1.0))
        self._damaged_before: set[str] = set()
        """Paths that faults have damaged on this machine's earlier volumes."""
        self.unmounted: FaultyDisk | None = None
        """The volume with the member's current data, while the machine has another one."""
        self._sync_seconds = SYNC_SECONDS
        self._stall_until = 0
        self.repairs: list[Callable[[], None]] = []
        """Functions that undo the temporary damage to the store."""
        self.flipped: Callable[[], None] | None = None
        """A function that restores the flipped bit in the log; None if no bit is flipped."""

    def volume(self) -> DataVolume | None:
        """Return the volume whose free space replicas and repairs watch, or None if they do not in this run."""
        reserve = self.options.reserve_bytes
        return None if reserve is None else DataVolume(self.disk, self.data_dir.path, reserve)

    def mount(self, disk: FaultyDisk) -> None:
        """Give a stopped machine another volume, and keep its own in `unmounted`."""
        self._damaged_before |= self.disk.damaged | self.disk.briefly_unreadable
        self.disk.outage, disk.cold = None, self.disk.cold
        self.disk, self.unmounted = disk, self.disk

    def remount(self) -> None:
        """Undo `mount`."""
        self._damaged_before |= self.disk.damaged | self.disk.briefly_unreadable
        self.disk, self.unmounted = self.unmounted or self.disk, None

    def stall(self, seconds: float) -> None:
        """Stall the disk for `seconds`. Jobs that begin during the stall finish after it."""
        self._stall_until = self.scheduler.now + int(seconds * SECOND)

    def set_sync_seconds(self, seconds: float) -> None:
        """Set the mean duration of a thread's job."""
        self._sync_seconds = seconds

    def disk_seconds(self) -> float:
        """Draw the duration of a thread's next job."""
        seconds = self._sync_seconds * (0.5 + self.rng.random())
        return seconds + max(0, self._stall_until - self.scheduler.now) / SECOND

    def flip_bit(self, rng: random.Random) -> None:
        """Flip a random bit in the log."""
        self.flipped = self.disk.flip_somewhere(rng, self.data_dir.wal)

    def repair_store(self) -> None:
        """Undo all damage to the files of the store."""
        while self.repairs:
            self.repairs.pop()()

    def names_damage(self, message: str) -> bool:
        """Return whether a message names a file of this machine that a fault has damaged."""
        paths = self.disk.damaged | self.disk.briefly_unreadable | self._damaged_before
        return any(f"{path} " in message for path in paths)

    def calm(self) -> None:
        """End all faults of the disk, except a flipped bit."""
        self._sync_seconds = SYNC_SECONDS
        self._stall_until = 0
        self.disk.calm()
        self.disk.outage = None
        self.repair_store()

    def _interrupt(self, work: Work, operations: int) -> None:
        """Run all, none or a part of a job of a dying process.

        A partial job ends at a failpoint, or within `operations` disk operations.
        """
        chance = self.rng.random()
        if chance < 0.3:
            return
        if chance < 0.8:
            self.disk.cut_power(after=self.rng.randrange(operations))
            countdown = iter(range(self.rng.randrange(4)))

            def reached(failpoint: str) -> None:
                if next(countdown, None) is None:
                    raise PowerCut(failpoint)

            failpoints.on_reached = reached
        try:
            work()
        except PowerCut, Exception:
            # Ignore the error, because the process that would handle it is dead.
            pass
        finally:
            failpoints.on_reached = None
