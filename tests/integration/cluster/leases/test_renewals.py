"""Which renewals need the log, and that the others do not wait for it."""

import asyncio
import contextlib
import time
from collections.abc import Iterable

import pytest

from raftkv.pb import rpc_pb2
from raftkv.testing import until
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import STABLE_LEADER
from tests.unit.transport.grpc.wire import connect, message

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
FRESH, CHECKPOINTED = 1, 2
STALL_SECONDS = 12


def renewals(lease_ids: Iterable[int]) -> bytes:
    return b"".join(message(rpc_pb2.LeaseKeepAliveRequest(ID=one).SerializeToString()) for one in lease_ids)


async def renew_in_stall(endpoint: str) -> None:
    async with asyncio.timeout(90), connect(endpoint) as wire:
        slow = []
        for _ in range(10):
            slow.append(await wire.open(KEEP_ALIVE, body=renewals([CHECKPOINTED]), end=True))
            await asyncio.sleep(0.02)
        shared = await wire.open(KEEP_ALIVE, body=renewals([CHECKPOINTED] * 1100 + [FRESH]), end=True)
        assert (await wire.call(KEEP_ALIVE, renewals([FRESH]))).messages
        await wire.until(lambda: bool(wire.answers[shared].body) or wire.answers[shared].ended)
        assert [rpc_pb2.LeaseKeepAliveResponse.FromString(one).ID for one in wire.answers[shared].messages] == [FRESH]
        assert not any(wire.answers[stream].ended for stream in slow)
        # The others are confirmed after the stall.
        responses = [one for stream in (*slow, shared) for one in (await wire.end_of(stream)).messages]
        assert [rpc_pb2.LeaseKeepAliveResponse.FromString(one).TTL > 0 for one in responses] == [True] * 1111


@pytest.mark.soak
async def test_a_renewal_that_waits_for_stalled_disks_delays_no_other() -> None:
    with (
        ForkingCluster(3, flags=STABLE_LEADER) as three,
        three.leader().client() as client,
        contextlib.ExitStack() as stalls,
    ):
        client.lease(3600, lease_id=FRESH)
        client.lease(24, lease_id=CHECKPOINTED)
        granted = client.admin.status().raft_index
        until(lambda: client.admin.status().raft_index > granted, "the shorter lease has a checkpoint")
        client.renew_lease(FRESH)
        for member in three.members:
            stalls.enter_context(three.failpoint(member, "wal-sync", f"delay({STALL_SECONDS})"))
        calls = asyncio.gather(*(renew_in_stall(member.endpoint) for member in three.members))
        await asyncio.wait([calls], timeout=STALL_SECONDS / 2)
        # The syncs in progress still take their time.
        await asyncio.to_thread(stalls.close)
        await calls


def test_a_renewal_after_half_of_the_ttl_writes_nothing() -> None:
    with ForkingCluster(1) as one, one.client() as client:
        requested_at = time.monotonic()
        lease = client.lease(12)
        granted = client.admin.status().raft_index
        time.sleep(6.5)
        client.renew_lease(lease.id)
        if time.monotonic() - requested_at > 9:
            pytest.skip("the machine is too busy to renew in time")
        assert client.admin.status().raft_index == granted
