"""Measures the CPU time and the memory of members that may be killed and restarted meanwhile."""

import contextlib
import threading
from collections.abc import Sequence
from typing import Self

from raftkv.testing import MemberProcess
from tests.support.load import usage
from tests.support.load.cpu_time import process_cpu_seconds

SAMPLE_SECONDS = 0.2


class Meter:
    """Samples members during a `with` block. A process that exits counts up to its last sample."""

    def __init__(self, members: Sequence[MemberProcess]) -> None:
        self.anonymous_bytes = 0
        """Anonymous memory of the largest member, in the last sample."""
        self.peak_anonymous_bytes = 0
        self._members = members
        self._cpu_seconds: dict[int, float] = {}
        """CPU time by process ID."""
        self._cpu_seconds_before = 0.0
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._keep_sampling)

    def __enter__(self) -> Self:
        self._sample()
        self._cpu_seconds_before = self.cpu_seconds
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._thread.join()
        self._sample()

    @property
    def cpu_seconds(self) -> float:
        """The CPU time of all threads of all members."""
        return sum(self._cpu_seconds.values()) - self._cpu_seconds_before

    def _keep_sampling(self) -> None:
        while not self._done.wait(SAMPLE_SECONDS):
            self._sample()

    def _sample(self) -> None:
        processes = [member.pid for member in self._members]
        for process in processes:
            with contextlib.suppress(OSError):
                self._cpu_seconds[process] = process_cpu_seconds(process)
        self.anonymous_bytes = max(map(usage.anonymous_bytes, processes))
        self.peak_anonymous_bytes = max(self.peak_anonymous_bytes, self.anonymous_bytes)
