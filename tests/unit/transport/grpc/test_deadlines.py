"""Calls that are ended from outside."""

import asyncio

import pytest

from raftkv.load.policy import END_COST, ENDINGS
from raftkv.load.scheduler import Scheduler
from raftkv.transport.grpc.cancellation import Deadlines, TaskCancelScope
from tests.support import virtual


@pytest.mark.loop("virtual")
async def test_many_calls_with_one_deadline_end_over_several_iterations() -> None:
    deadlines = Deadlines(Scheduler())

    async def call() -> None:
        with TaskCancelScope() as scope:
            deadlines.add(1.0, scope)
            await asyncio.Event().wait()

    calls = [asyncio.create_task(call()) for _ in range(6 * ENDINGS.cost // END_COST)]
    _, pending = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert pending
    assert all("deadline exceeded" in str(error) for error in errors)


def test_an_abandoned_call_can_be_closed_after_its_loop() -> None:
    async def call() -> None:
        with TaskCancelScope():
            await asyncio.sleep(0)

    abandoned = call()

    async def begin() -> None:
        abandoned.send(None)

    with asyncio.Runner(loop_factory=virtual.VirtualLoop) as runner:
        runner.run(begin())
    abandoned.close()
