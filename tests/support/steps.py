"""Checks how a cost grows, in steps: the lines, calls and returns that Python executes.

Steps inside compiled code are invisible, so a test must be marked `plain_python`. A built-in such as `list.remove` or
`sorted` counts as one step; `python -m benchmarks pairs` measures those too.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from tests.support.line_counts import counting_lines

GROWTH = 4
"""Factor by which both sizes grow. Their sum then grows 4 times, and their product 16 times."""
MAX_COST_GROWTH = 5
"""Factor by which the cost may grow meanwhile. It leaves room for a logarithm."""


class LoopSteps(NamedTuple):
    """The steps of an event loop: in all iterations together, and in the longest one."""

    total: int
    longest: int


def count_steps(action: Callable[[], object]) -> int:
    """Return the steps of a call."""
    with counting_lines() as lines:
        action()
    return lines[0]


async def count_loop_steps(work: Awaitable[object]) -> LoopSteps:
    """Return the steps of the running event loop until `work` is done. Virtual time does not advance meanwhile."""
    done = asyncio.ensure_future(work)
    total = longest = 0
    with counting_lines() as lines:
        while not done.done():
            await asyncio.sleep(0)
            longest, total = max(longest, lines[0] - total), lines[0]
    done.result()
    return LoopSteps(total, longest)


def assert_grows_with_sum(cost: Callable[[int, int], int], first: int, second: int) -> None:
    """Fail if `cost(first, second)`, in steps, grows faster than the sum of the two sizes.

    It is called with these sizes, and with `GROWTH` times both. Choose them so that a product would outweigh the rest.
    """
    small, large = cost(first, second), cost(GROWTH * first, GROWTH * second)
    assert large <= MAX_COST_GROWTH * small, (
        f"sizes of {first} and {second} cost {small} steps, but {GROWTH} times both cost {large / small:.1f} times that"
    )
