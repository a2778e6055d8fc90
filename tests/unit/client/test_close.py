"""How long `close` takes in virtual time, and what it reports."""

import asyncio
from typing import Any

import pytest

from raftkv.client import Closed
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from tests.unit.client.fakes import ENDPOINTS, FakeTransport, client_of, now

pytestmark = pytest.mark.loop("virtual")

LOOPS = 100


class Elections(FakeTransport):
    """Members that elect every candidate at once."""

    def __init__(self) -> None:
        super().__init__()
        self.leases: set[int] = set()
        self.revoke_seconds = 0.0
        self.revoke_error: StatusError | None = None

    async def answer(self, request: Any) -> Any:
        if isinstance(request, pb.LeaseGrantRequest):
            self.leases.add(request.ID)
            return pb.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)
        if isinstance(request, pb.TxnRequest):
            own = pb.ResponseOp(response_range=pb.RangeResponse(kvs=[kv_pb2.KeyValue(create_revision=1)]))
            return pb.TxnResponse(succeeded=True, responses=[own, own])
        if isinstance(request, pb.LeaseRevokeRequest):
            await asyncio.sleep(self.revoke_seconds)
            if self.revoke_error:
                raise self.revoke_error
            self.leases.discard(request.ID)
        return None


@pytest.mark.parametrize("fault", ["none", "slow", "one frozen", "all frozen", "no leader", "denied"])
async def test_closing_takes_at_most_two_seconds_and_raises_nothing(fault: str) -> None:
    cluster = Elections()
    async with client_of(cluster, timeout=60) as client:
        loops = [client.election(str(number), ttl=600).terms("") for number in range(LOOPS)]
        for terms in loops:
            async for _ in terms:
                break
        cluster.revoke_seconds = 0.1 if fault == "slow" else 0
        cluster.frozen = set({"one frozen": ENDPOINTS[:1], "all frozen": ENDPOINTS}.get(fault, ()))
        cluster.revoke_error = {
            "no leader": StatusError(Code.UNAVAILABLE, "etcdserver: no leader"),
            "denied": StatusError(Code.PERMISSION_DENIED, "etcdserver: permission denied"),
        }.get(fault)
        begun = now()
        await client.close()
        await client.close()
        for terms in loops:
            await terms.aclose()
        assert now() - begun <= (0 if fault == "none" else 2)
        assert len(cluster.leases) == (LOOPS if fault in ("all frozen", "no leader", "denied") else 0)


@pytest.mark.parametrize(("fault", "cause"), [("none", ""), ("frozen", "no response"), ("denied", "permission denied")])
async def test_failed_revocations_are_logged_in_one_line(fault: str, cause: str, caplog: Any) -> None:
    cluster = Elections()
    async with client_of(cluster, timeout=60) as client:
        loops = [client.election(str(number), ttl=600).terms("") for number in range(LOOPS)]
        for terms in loops:
            async for _ in terms:
                break
        cluster.frozen = set(ENDPOINTS if fault == "frozen" else ())
        if fault == "denied":
            cluster.revoke_error = StatusError(Code.PERMISSION_DENIED, "etcdserver: permission denied")
        await client.close()
        for terms in loops:
            await terms.aclose()
    assert [(one.name, one.levelname) for one in caplog.records] == [("raftkv.client", "WARNING")] * bool(cause)
    assert all(f"left {LOOPS} lock or election key" in line and cause in line for line in caplog.messages)


async def test_a_release_after_closing_raises_unless_it_is_confirmed() -> None:
    cluster = Elections()
    async with client_of(cluster) as client:
        first, second = [await client.lock(name, ttl=600).acquire() for name in "ab"]
        begun = now()
        await client.close()
        assert (now(), len(cluster.leases)) == (begun, 2)
        await first.release()
        cluster.frozen = set(ENDPOINTS)
        with pytest.raises(Closed):
            await second.release()
        assert cluster.leases == {second.lease.id}
