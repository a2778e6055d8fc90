"""Fixtures that several areas of the unit tests use."""

import asyncio
import os
from collections.abc import Callable, Coroutine, Iterator

import pytest
import uvloop

from raftkv.system import files

Scenario = Callable[[], Coroutine[object, object, object]]


@pytest.fixture(autouse=True)
def _skip_syncs() -> Iterator[None]:
    """Let a sync only check that its file is open.

    Waiting for the real disk proves nothing, because its power never fails. Tests of durability use a simulated disk.
    """
    with pytest.MonkeyPatch.context() as patch:
        for name in ("sync", "sync_data"):
            patch.setattr(files, name, _check_open)
        yield


def _check_open(fd: int) -> None:
    os.fstat(fd)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Callable[[Scenario], None]:
    """Return a function that runs a scenario on asyncio's event loop or on uvloop. Members support both."""

    def run_scenario(scenario: Scenario) -> None:
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(scenario())

    return run_scenario
