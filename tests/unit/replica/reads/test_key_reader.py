"""Serializable and linearizable reads of keys."""

import asyncio

import pytest

from raftkv.load.allocations import ResponseAllocation
from raftkv.pb import rpc_pb2
from raftkv.raft import (
    ReadState,
)
from raftkv.replica.reads.key_reader import KeyReader
from raftkv.replica.runtime.timings import Timings
from tests.support.budgets import read_scheduler, unlimited_account
from tests.support.replica.alone import apply, settle
from tests.support.replica.follower import (
    PUT,
    Follower,
    new_consensus,
    new_status,
)


@pytest.mark.parametrize("range_end", [b"", b"z"], ids=["key", "range"])
@pytest.mark.loop("virtual")
async def test_only_a_serializable_read_is_served_before_the_leader_confirms(range_end: bytes) -> None:
    one, request = Follower(), rpc_pb2.RangeRequest(key=b"a", range_end=range_end)
    reader = KeyReader(
        one.state,
        new_consensus(one),
        new_status(one),
        read_scheduler(),
        timings=Timings(),
        clock=float,
    )

    async def count(*, serializable: bool) -> int:
        response = await reader.read(request, None, serializable, ResponseAllocation(unlimited_account()))
        return rpc_pb2.RangeResponse.FromString(b"".join(response)).count

    linearizable = asyncio.create_task(count(serializable=False))
    await settle()
    assert await count(serializable=True) == 0
    apply(one.state, put=PUT)
    (context,) = one.start_round()
    one.reads.confirmed([ReadState(context, 1)], 1)
    assert await linearizable == 1
