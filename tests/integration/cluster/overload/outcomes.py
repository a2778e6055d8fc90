"""What can happen to the call of a row, and to its load."""

import asyncio
import re
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

import pytest
from grpc import StatusCode

from tests.integration.cluster.overload.connections import CallFailed
from tests.integration.cluster.overload.scenes import Scene, Step, step, until

type Outcome = Callable[[Scene, Step], Coroutine[Any, Any, None]]
"""A function that makes a call, and checks what happens to it."""

NO_EFFECT = "^raftkv: too many |^REFUSED_STREAM$"
"""The pattern of the refusals that promise that a request has had no effect: raftkv's, and that of HTTP/2."""
_OBSERVED_SECONDS = 0.5
"""Time for which a waiting call must stay unanswered. A slow machine can only make that more likely."""


@dataclass(frozen=True)
class Served:
    """The call succeeds at its first attempt. It may wait, and the member may evict the load."""

    async def __call__(self, scene: Scene, call: Step) -> None:
        await call(scene)


@dataclass(frozen=True)
class Overtakes:
    """The call is served before half of the load's calls have ended."""

    async def __call__(self, scene: Scene, call: Step) -> None:
        await call(scene)
        for connection in scene.load:
            await connection.ping()
        assert 2 * sum(one.ended for one in scene.load_calls()) < len(scene.load_calls())


@dataclass(frozen=True)
class Evicts:
    """The call is served, and the load loses a connection, or a stream whose response has begun."""

    async def __call__(self, scene: Scene, call: Step) -> None:
        await call(scene)
        # The status of an evicted stream follows its unread data.
        for one in scene.load_calls():
            await one.read()
        await until(lambda: _is_evicted(scene), "a part of the load is evicted")


@dataclass(frozen=True)
class FindsRoom:
    """The call is served, and no part of the load is evicted."""

    async def __call__(self, scene: Scene, call: Step) -> None:
        await call(scene)
        for connection in scene.load:
            await connection.ping()
        assert not _is_evicted(scene), "a part of the load was evicted"


def _is_evicted(scene: Scene) -> bool:
    return any(one.closed for one in scene.load) or any(one.interrupted for one in scene.load_calls())


@dataclass(frozen=True)
class Waits:
    """The call is unanswered for `seconds`. It has the outcome `then` after the step `until`."""

    until: Step
    then: Outcome = Served()
    seconds: float = _OBSERVED_SECONDS

    async def __call__(self, scene: Scene, call: Step) -> None:
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(self.then(scene, call))
            await asyncio.wait([waiting], timeout=self.seconds)
            await scene.client.ping()
            assert not waiting.done(), "the call has not waited"
            await self.until(scene)


@dataclass(frozen=True)
class Refused:
    """The call fails with a code and a message that matches `pattern`, but not before `after_seconds`."""

    code: StatusCode
    pattern: str = ""
    after_seconds: float = 0

    async def __call__(self, scene: Scene, call: Step) -> None:
        began = time.monotonic()
        with pytest.raises(CallFailed) as caught:
            await call(scene)
        assert caught.value.code is self.code, caught.value
        assert re.search(self.pattern, caught.value.text), caught.value
        # Timers can fire slightly early.
        assert time.monotonic() - began >= 0.95 * self.after_seconds


@step
async def load_is_refused(scene: Scene, *, all_but: int) -> None:
    """Wait until the load's calls have been refused without effect, except for at most `all_but`."""
    calls = scene.load_calls()
    await until(lambda: sum(not call.failure for call in calls) <= all_but, "the excess calls are refused")
    for failure in filter(None, (call.failure for call in calls)):
        assert failure.code is StatusCode.UNAVAILABLE, failure
        assert re.search(NO_EFFECT, failure.text), failure


@step
async def load_is_served(scene: Scene, *, at_least: int) -> None:
    """Wait until the load's calls have ended, and count those that have succeeded."""
    calls = scene.load_calls()
    await until(lambda: all(call.ended for call in calls), "the calls have ended")
    assert sum(not call.failure for call in calls) >= at_least, {str(call.failure) for call in calls}


@step
async def metric_is(scene: Scene, name: str, *, at_least: int = 0, at_most: float = float("inf")) -> None:
    """Wait until a metric is within bounds."""
    await until(lambda: at_least <= scene.metrics().total(name) <= at_most, f"{at_least} <= {name} <= {at_most}")


@step
async def load_is_dropped(scene: Scene, *, all_but: int) -> None:
    """Wait until the load's calls have been refused or evicted, except for at most `all_but`."""

    def is_kept(failure: CallFailed | None) -> bool:
        return failure is None or failure.code is not StatusCode.UNAVAILABLE

    await until(lambda: sum(is_kept(call.failure) for call in scene.load_calls()) <= all_but, "the excess has ended")
