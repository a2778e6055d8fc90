"""A request to run a step soon, which any number of callers may make in one event loop iteration.

The Ready loop calls most other components, and they give it new work. They share a `Wakeup` with it, so that they need
not know it, and can be built before it.
"""

import asyncio
from collections.abc import Callable

from raftkv.replica.runtime.fail_stop import FailStop


class Wakeup:
    """Runs its subscribers once for all requests since their last run. An error in one stops the member."""

    def __init__(self, fail_stop: FailStop) -> None:
        self._loop = asyncio.get_running_loop()
        self._fail_stop = fail_stop
        self._steps: list[Callable[[], None]] = []
        self._due = False

    def subscribe(self, step: Callable[[], None]) -> None:
        """Call `step` in every later run."""
        self._steps.append(step)

    def set(self) -> None:
        """Schedule a run for the end of this event loop iteration."""
        if not self._due:
            self._due = True
            self._loop.call_soon(self._run_if_due)

    def _run_if_due(self) -> None:
        if self._due:
            self.run()

    def run(self) -> None:
        """Run now instead of later, unless the member has stopped."""
        if not self._fail_stop.stopped:
            self._due = False
            try:
                for step in self._steps:
                    step()
            except Exception as error:
                self._fail_stop.fail(error)
