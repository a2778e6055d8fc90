"""Fixtures that several areas of the unit tests use."""

import asyncio
from collections.abc import Callable, Coroutine

import pytest
import uvloop

Scenario = Callable[[], Coroutine[object, object, object]]


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Callable[[Scenario], None]:
    """Return a function that runs a scenario on asyncio's event loop or on uvloop. Members support both."""

    def run_scenario(scenario: Scenario) -> None:
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(scenario())

    return run_scenario
