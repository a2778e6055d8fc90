"""The helpers that count steps tell a sum from a product, and find the longest iteration."""

import asyncio

import pytest

from tests.support.steps import assert_grows_with_sum, count_loop_steps, count_steps


def repeat(times: int) -> None:
    for _ in range(times):
        pass


def test_a_sum_passes_and_a_product_fails() -> None:
    assert_grows_with_sum(lambda first, second: count_steps(lambda: repeat(first + second)), 20, 30)
    with pytest.raises(AssertionError, match="sizes of 20 and 30"):
        assert_grows_with_sum(lambda first, second: count_steps(lambda: repeat(first * second)), 20, 30)


@pytest.mark.loop("virtual")
async def test_the_longest_iteration() -> None:
    async def work() -> None:
        for times in (1000, 5000, 1000):
            repeat(times)
            await asyncio.sleep(0)

    steps = await count_loop_steps(work())
    assert steps.longest == pytest.approx(count_steps(lambda: repeat(5000)), rel=0.1)
    assert steps.total == pytest.approx(count_steps(lambda: repeat(7000)), rel=0.1)
