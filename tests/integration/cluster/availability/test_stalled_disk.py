"""Real members whose disks stall: leadership moves away from a single one, and stays if all are slow.

Guarantees: slow-disks.
"""

import asyncio
import contextlib
import http.client
from collections.abc import Iterator

import pytest

from raftkv.client import AsyncClient
from raftkv.testing import Cluster, MemberProcess
from raftkv.testing.waiting import until
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import wait_log

TTL_SECONDS = 5


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with ForkingCluster(3) as three:
        yield three


def page(member: MemberProcess, path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(member.direct_endpoint, timeout=60)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.parametrize("seconds", [10.0, pytest.param(30.0, marks=pytest.mark.soak)])
async def test_sessions_survive_a_stall_of_the_leaders_disk(cluster: Cluster, seconds: float) -> None:
    leader = cluster.leader()
    healthy = cluster.others(leader)
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(one.direct_endpoint)) for one in cluster.members]
        leases = [await stack.enter_async_context(client.lease(TTL_SECONDS)) for client in clients * 3]
        writer = clients[cluster.members.index(healthy[0])]
        end = asyncio.get_running_loop().time() + seconds
        # On a network file system, even the query for free space blocks.
        with cluster.slow_disk(leader, seconds), cluster.failpoint(leader, "free-space", f"delay({seconds})"):
            await writer.put("key", "the stall begins")
            await asyncio.to_thread(until, lambda: "the disk is stalled" in leader.log(), "the stall is logged")
            status, body = await asyncio.to_thread(page, leader, "/readyz")
            assert (status, "the disk is stalled: a sync of the log has taken" in body) == (503, True)
            assert "raftkv_disk_stalled 1" in (await asyncio.to_thread(page, leader, "/metrics"))[1]
            assert await asyncio.to_thread(page, leader, "/livez") == (200, "ok\n")
            while asyncio.get_running_loop().time() < end - 1.0:
                await writer.put("key", "the stall continues")
                await asyncio.sleep(0.2)
            assert [await asyncio.to_thread(page, member, "/readyz") for member in healthy] == [(200, "ok\n")] * 2
        for lease in leases:
            lease.check()
    wait_log(leader, "transferring leadership to member")
    until(lambda: page(leader, "/readyz") == (200, "ok\n"), "the member is ready again")
    assert cluster.leader() is not leader
