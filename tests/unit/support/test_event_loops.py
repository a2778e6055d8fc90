"""Asynchronous tests run on the loop that they name, inside their fixtures and within their deadline."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st


@pytest.mark.loop("asyncio", "uvloop", "virtual")
async def test_each_named_loop_is_used(request: pytest.FixtureRequest) -> None:
    assert request.node.callspec.id in type(asyncio.get_running_loop()).__module__


@pytest.mark.loop("virtual")
@pytest.mark.deadline(3600)
async def test_the_deadline_cancels_a_test() -> None:
    with pytest.raises(asyncio.CancelledError):
        await asyncio.sleep(7200)
    assert asyncio.get_running_loop().time() == 3600


@pytest.fixture
@asynccontextmanager
async def task() -> AsyncIterator[object]:
    entered_by = asyncio.current_task()
    yield entered_by
    assert asyncio.current_task() is entered_by


async def test_a_fixture_is_entered_by_the_task_of_the_test(task: object) -> None:
    assert task is asyncio.current_task()


@pytest.mark.loop("virtual")
@given(st.integers(1, 3))
async def test_each_example_has_a_new_loop(seconds: int) -> None:
    await asyncio.sleep(seconds)
    assert asyncio.get_running_loop().time() == seconds
