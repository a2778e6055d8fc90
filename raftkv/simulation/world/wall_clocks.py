"""The wall clocks of the machines. Only the backup reads them, and they keep their errors across restarts."""

from collections.abc import Collection

from raftkv.backup.archive.names import MICROSECONDS
from raftkv.simulation.options import generator
from raftkv.simulation.world.scheduler import Scheduler

EPOCH_US = 1_800_000_000 * MICROSECONDS
"""Unix time at which a run begins."""
SKEW_US = (0, 200_000)
"""Choices for the largest error of a clock that counts as right."""


class WallClocks:
    """The true time, and the error of each machine's clock. All values are microseconds."""

    def __init__(self, seed: int, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._rng = generator(seed, "wall-clocks")
        self._skew_us = self._rng.choice(SKEW_US)
        self._errors: dict[int, list[int]] = {}

    def true_us(self) -> int:
        """Return the true Unix time."""
        return EPOCH_US + self._scheduler.now // 1000

    def now_us(self, number: int) -> int:
        """Return the Unix time that the clock of a machine shows."""
        return self.true_us() + self.errors_us(number)[-1]

    def errors_us(self, number: int) -> list[int]:
        """Return every error that the clock of a machine has had, ending with the current one."""
        if number not in self._errors:
            self._errors[number] = [self._rng.randint(-self._skew_us, self._skew_us)]
        return self._errors[number]

    def step(self, numbers: Collection[int], by_us: int) -> None:
        """Set the clocks of some machines forward, or back if `by_us` is negative."""
        for errors in map(self.errors_us, numbers):
            errors.append(errors[-1] + by_us)

    def have_stepped(self) -> bool:
        """Return whether any clock has ever been set."""
        return any(len(errors) > 1 for errors in self._errors.values())

    def are_right(self) -> bool:
        """Return whether every step has been undone."""
        return all(errors[0] == errors[-1] for errors in self._errors.values())

    def sharing(self, error_us: int, tolerance_us: int) -> int:
        """Return the number of machines whose clocks have ever had about this error."""
        return sum(any(abs(one - error_us) <= tolerance_us for one in errors) for errors in self._errors.values())
