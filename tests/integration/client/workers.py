"""A clock and functions for the workers of both clients."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any, Self

import pytest

from raftkv.client import Client


def for_client(client: object, function: Callable[[Any], object]) -> Callable[[Any], object]:
    """Return a function that does not wait, in the form that the workers of a client take."""

    async def asynchronous(job: Any) -> None:
        function(job)

    return function if isinstance(client, Client) else asynchronous


class Clock:
    """A wall clock for queues and schedules, which stands still until a test changes `now`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, now: float) -> None:
        self.now = now
        monkeypatch.setattr("raftkv.client._core.jobs.time", self)
        for side in ("_sync", "_async"):
            monkeypatch.setattr(f"raftkv.client.{side}.recipes.worker.CLOCK_CHECK_SECONDS", 0.02)

    def time(self) -> float:
        return self.now


class Hang:
    """A `function` that does not return until `end`, or the end of a `with` block. It records its jobs."""

    def __init__(self, client: object) -> None:
        self.jobs: list[Any] = []
        self.cancelled = 0
        self.function = self._block if isinstance(client, Client) else self._wait
        self._ended = threading.Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Let all calls return."""
        self._ended.set()

    def _block(self, job: Any) -> None:
        self.jobs.append(job)
        self._ended.wait()

    async def _wait(self, job: Any) -> None:
        self.jobs.append(job)
        try:
            while not self._ended.is_set():
                await asyncio.sleep(0.01)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
