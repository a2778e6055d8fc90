"""A proposal records its phases, and a slow batch is counted."""

import asyncio
import random
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.protocol.phases import Phases
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.runtime.timings import Timings
from tests.support.budgets import unlimited_budget


class Clock:
    """Replaces the event loop where only its time matters."""

    def __init__(self) -> None:
        self.now = 100.0

    def time(self) -> float:
        return self.now

    def create_future(self) -> Any:
        return asyncio.Future()


@pytest.mark.parametrize(("threshold", "slow_batches"), [(3.5, 1), (4.0, 0)])
async def test_a_batch_is_slow_if_its_oldest_proposal_is(threshold: float, slow_batches: int) -> None:
    clock: Any = Clock()
    timings = Timings()
    proposals = Proposals(clock, 1, random.Random(1), timings=timings, timeout_seconds=7.0, memory=unlimited_budget())
    batch = [proposals.prepare("put", rpc_pb2.PutRequest(key=key).SerializeToString()) for key in (b"a", b"b")]
    phases = batch[1].phases = Phases()
    for proposal in batch:
        proposals.add(proposal)
        clock.now += 1
    proposals.submit_batch(1, 1 << 20, lambda _: None)
    clock.now += 1
    proposals.applying(clock.now)
    for proposal in batch:
        proposals.resolve(proposal.id, [b""])
    clock.now += 1
    proposals.report(clock.time, threshold)
    proposals.report(clock.time, threshold)
    assert (timings.slow_applies, phases.submitted, phases.applying) == (slow_batches, 102.0, 103.0)
