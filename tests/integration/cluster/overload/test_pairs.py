"""The workloads of `python -m benchmarks pairs` cost a real member the sum of their sizes, counted in steps."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from unittest.mock import patch

import pytest

from raftkv.system import resources
from raftkv.testing.in_process import InProcessMember
from raftkv.testing.loop_thread import LoopThread
from tests.support.line_counts import counting_lines
from tests.support.pairs import PAIRS, consistent_reads
from tests.support.pairs.world import FLAGS, LeaderClients, Pair
from tests.support.steps import GROWTH, assert_grows_with_sum

pytestmark = pytest.mark.plain_python("counts the lines that are executed")

PATIENT_FLAGS = "--heartbeat-interval=5000", "--election-timeout=50000", "--warning-apply-duration=1h"
"""Flags without which a slow machine would count more steps."""
IDLE_STEPS = 1000
"""Upper bound of the steps of a sleep in an idle event loop."""
FEW, MANY = 10, 300
READ_THE_QUEUE = ("handovers", "cancelled-waiters")
"""Workloads that cost a product, as in etcd: a waiter that wakes up reads the whole queue."""
PACED = [pair.name for pair in consistent_reads.PAIRS]
"""Workloads whose steps depend on the time that passes."""


async def until_idle(lines: list[int]) -> None:
    while True:
        before = lines[0]
        await asyncio.sleep(0.02)
        if lines[0] - before < IDLE_STEPS:
            return


def steps_of(pair: Pair, first: int, second: int) -> int:
    """Return the steps that the event loop of a new member executes for the measured part of a workload."""
    thread, tracing, counts = LoopThread(), ExitStack(), []

    async def begin() -> list[int]:
        lines = tracing.enter_context(counting_lines())
        await until_idle(lines)
        lines[0] = 0
        return lines

    async def end(lines: list[int]) -> int:
        with tracing:
            await until_idle(lines)
        return lines[0]

    @contextmanager
    def measure(_: LeaderClients) -> Iterator[None]:
        lines = thread.run(begin())
        try:
            yield
        finally:
            counts.append(thread.run(end(lines)))

    with (
        patch("raftkv.testing.in_process.LoopThread", return_value=thread),
        # A batch of history that runs out of time is shared by fewer watchers, and counting lines is slow.
        patch("raftkv.store.watch.hub.BATCH_SECONDS", 3600.0),
        patch("raftkv.store.watch.history.BATCH_SECONDS", 3600.0),
        InProcessMember(flags=[*FLAGS, *PATIENT_FLAGS]) as member,
        LeaderClients(f"http://{member.endpoints}", measure) as world,
    ):
        pair.run(world, first, second)
    return counts[0]


@pytest.mark.parametrize("name", [name for name in PAIRS if name not in (*READ_THE_QUEUE, *PACED)])
def test_the_cost_grows_with_the_sum_of_the_sizes(name: str) -> None:
    resources.raise_file_limit()
    pair = PAIRS[name]
    first, second = (FEW, MANY) if pair.first < pair.second else (MANY, FEW)
    check = partial(assert_grows_with_sum, partial(steps_of, pair), first, min(second, pair.second // GROWTH))
    # A timer, such as that of a flush, may add steps to one run. A product adds them to every run.
    for _ in range(2):
        with suppress(AssertionError):
            check()
            return
    check()


@pytest.mark.parametrize("name", PACED)
def test_a_paced_workload_runs(name: str) -> None:
    assert steps_of(PAIRS[name], FEW, FEW)
