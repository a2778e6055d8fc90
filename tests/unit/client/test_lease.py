"""Renewals and the loss of leases in the client, in virtual time."""

import asyncio
import contextlib
import gc
import pickle
import tracemalloc
from collections import defaultdict, deque
from contextlib import AbstractAsyncContextManager
from typing import Any, cast

import pytest

from raftkv import errors
from raftkv.client import AsyncClient, AsyncLease, LeaseLost, Refused, Unavailable
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from tests.unit.client.fakes import ENDPOINTS, FakeStream, FakeTransport, as_ann, client_of, now, settle

pytestmark = pytest.mark.loop("virtual")

TTL = 9
DENIED = (errors.PermissionDenied.CODE, errors.PermissionDenied.TEXT)
EXPIRED_TOKEN = (errors.InvalidAuthToken.CODE, errors.InvalidAuthToken.TEXT)


class Leases(FakeTransport):
    """Members that grant and renew leases, and answer in order."""

    def __init__(self) -> None:
        super().__init__()
        self.ttls: dict[int, int] = {}
        self.delay = 0.0
        """Seconds until each response."""
        self.renewals: list[float] = []
        """Time of each renewal on a stream."""
        self.denied: set[int] = set()
        self.stalled: set[int] = set()
        """Leases whose renewals get no response."""
        self.oldest_token = ""
        self.lost_grants = 0
        """Number of further grants whose response is lost."""
        self.hides_status = False
        """Whether a refusal is reported as INTERNAL if further requests were sent, as `grpc.aio` may."""
        self._queues: defaultdict[FakeStream, deque[int]] = defaultdict(deque)

    async def answer(self, request: Any) -> Any:
        await asyncio.sleep(self.delay)
        if isinstance(request, pb.LeaseGrantRequest):
            if request.ID in self.ttls:
                raise StatusError(errors.LeaseExist.CODE, errors.LeaseExist.TEXT)
            self.ttls[request.ID] = max(request.TTL, 2)
            if self.lost_grants:
                self.lost_grants -= 1
                raise StatusError(Code.UNAVAILABLE, "Socket closed")
            return pb.LeaseGrantResponse(ID=request.ID, TTL=self.ttls[request.ID])
        if isinstance(request, pb.LeaseKeepAliveRequest):
            return pb.LeaseKeepAliveResponse(ID=request.ID, TTL=self.ttls.get(request.ID, 0))
        if isinstance(request, pb.LeaseRevokeRequest):
            self.ttls.pop(request.ID, None)
        return None

    def serve(self, stream: FakeStream, request: Any) -> None:
        self.renewals.append(now())
        if request.ID in self.stalled:
            return
        self._queues[stream].append(request.ID)
        if stream.target not in self.frozen:
            asyncio.get_running_loop().call_later(self.delay, self._renew, stream)

    def _renew(self, stream: FakeStream) -> None:
        lease_id = self._queues[stream].popleft()
        if stream.token >= self.oldest_token and lease_id not in self.denied:
            stream.respond(pb.LeaseKeepAliveResponse(ID=lease_id, TTL=self.ttls.get(lease_id, 0)))
        elif self.hides_status and self._queues[stream]:
            stream.end(Code.INTERNAL, "Internal error from Core")
        else:
            stream.end(*(EXPIRED_TOKEN if stream.token < self.oldest_token else DENIED))


async def kept_alive(client: AsyncClient, count: int) -> list[AsyncLease]:
    return [await (await client.lease(TTL)).__aenter__() for _ in range(count)]


@pytest.fixture
def server() -> Leases:
    return Leases()


@pytest.fixture
def options() -> dict[str, str]:
    return {}


@pytest.fixture
def client(server: Leases, options: dict[str, str]) -> AbstractAsyncContextManager[AsyncClient]:
    return client_of(server, **options)


async def test_a_lease_is_renewed_each_third_of_its_ttl_and_revoked(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        assert server.ttls == {lease.id: TTL}
        await asyncio.sleep(10)
        lease.check()
        assert server.renewals == [3.0, 6.0, 9.0]
    assert not server.ttls
    await asyncio.sleep(20)
    assert len(server.renewals) == 3
    assert server.stream.closed


async def test_a_lease_is_lost_when_the_server_no_longer_has_it(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        server.ttls.clear()
        assert await lease.wait_lost()
        assert (now(), lease.remaining) == (3.0, 0)
        with pytest.raises(LeaseLost, match=f"{lease.id:016x} is lost: it has expired or was revoked") as lost:
            lease.check()
    assert str(pickle.loads(pickle.dumps(lost.value))) == str(lost.value)


async def test_a_lease_without_responses_is_lost_after_its_ttl_for_good(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        assert not await lease.wait_lost(4)
        server.frozen.update(ENDPOINTS)
        assert await lease.wait_lost()
        # The last renewal with a response was sent at 3 s.
        assert now() == pytest.approx(3 + TTL)
        assert "not renewed in time (no response from a:1" in lease.loss
        server.frozen.clear()
        await asyncio.sleep(20)
        assert lease.lost
        assert len(server.renewals) <= 3


async def test_the_ttl_counts_from_the_request_not_from_the_response(client: AsyncClient, server: Leases) -> None:
    await client.lease_ids()
    server.delay = 2.5
    async with client.lease(TTL) as lease:
        assert now() == 2.5
        assert lease.remaining == pytest.approx(TTL - 2.5)
        await asyncio.sleep(4)
        # The renewal was sent at 3 s, and the response arrived at 5.5 s.
        assert lease.remaining == pytest.approx(3 + TTL - 6.5)


async def test_check_raises_before_the_task_notices_the_expiry(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        # The process is paused until long after the expiry.
        cast(Any, asyncio.get_running_loop())._virtual.now += 100
        with pytest.raises(LeaseLost):
            lease.check()


async def test_a_lease_survives_interruptions_of_the_network(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        for _ in range(5):
            server.frozen.update(ENDPOINTS)
            await asyncio.sleep(3.5)
            server.frozen.clear()
            await asyncio.sleep(4)
        lease.check()


async def test_renewals_leave_a_frozen_member_in_time_for_the_shortest(client: AsyncClient, server: Leases) -> None:
    async with client.lease(60), client.lease(60):
        await asyncio.sleep(39)
        async with client.lease(3) as short, client.lease(4):
            server.frozen.add("a:1")
            assert not await short.wait_lost(30)
            assert server.stream.target == "b:1"


async def test_a_long_lease_survives_if_all_members_are_slow(client: AsyncClient, server: Leases) -> None:
    async with client.lease(120) as lease:
        server.delay = 4.0
        assert not await lease.wait_lost(600)


async def test_all_leases_share_one_stream(client: AsyncClient, server: Leases) -> None:
    leases = await kept_alive(client, 200)
    await asyncio.sleep(10)
    assert (len(server.streams), len(server.renewals)) == (1, 600)
    assert not any(lease.lost for lease in leases)


@pytest.mark.slow
async def test_denied_renewals_do_not_starve_the_others(client: AsyncClient, server: Leases) -> None:
    leases = await kept_alive(client, 300)
    for hidden in (False, True):
        server.hides_status = hidden
        server.denied |= {lease.id for lease in leases[hidden::3]}
        await asyncio.sleep(2 * TTL)
        assert {lease.id for lease in leases if lease.lost} == server.denied


async def test_a_denied_renewal_is_tried_again(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL) as lease:
        server.denied.add(lease.id)
        await asyncio.sleep(4)
        server.denied.clear()
        assert not await lease.wait_lost(30)
        server.denied.add(lease.id)
        assert await lease.wait_lost(30)
        assert "permission denied" in lease.loss


@as_ann
async def test_renewals_go_on_with_a_new_token(client: AsyncClient, server: Leases) -> None:
    server.hides_status = True
    leases = await kept_alive(client, 100)
    for token in "234567":
        server.oldest_token = token
        await asyncio.sleep(TTL)
        assert server.stream.token == token
    assert not any(lease.lost for lease in leases)


@as_ann
async def test_renewals_go_on_after_many_tokens_were_rejected(client: AsyncClient, server: Leases) -> None:
    async with client.lease(60) as lease:
        server.oldest_token = "7"
        assert not await lease.wait_lost(120)


async def test_a_grant_without_a_response_yields_one_lease(client: AsyncClient, server: Leases) -> None:
    server.lost_grants = 1
    lease = await client.lease(TTL)
    assert (server.ttls, lease.remaining) == ({lease.id: TTL}, TTL)


async def test_a_lease_outside_a_block_is_renewed_only_on_request(client: AsyncClient, server: Leases) -> None:
    lease = await client.lease(TTL)
    await asyncio.sleep(5)
    await lease.renew()
    assert await lease.wait_lost()
    assert (now(), server.streams) == (pytest.approx(5 + TTL), [])
    with pytest.raises(LeaseLost):
        await lease.renew()
    with pytest.raises(LeaseLost):
        await lease.__aenter__()


async def test_a_single_renewal_moves_on_from_a_frozen_member(client: AsyncClient, server: Leases) -> None:
    lease = await client.lease(TTL)
    server.frozen.add("a:1")
    assert await client.renew_lease(lease.id) == TTL
    server.ttls.clear()
    with pytest.raises(errors.LeaseNotFound) as missing:
        await client.renew_lease(lease.id)
    assert isinstance(missing.value, Refused)
    server.frozen.update(ENDPOINTS)
    began = now()
    with pytest.raises(Unavailable):
        await client.renew_lease(lease.id)
    assert now() - began <= client.timeout


async def test_a_revocation_is_tried_for_a_limited_time(client: AsyncClient, server: Leases) -> None:
    async with client.lease(TTL):
        server.frozen.add("a:1")
    assert not server.ttls
    async with client.lease(TTL):
        server.frozen.update(ENDPOINTS)
        began = now()
    assert now() - began <= client.timeout


async def test_a_lease_whose_block_never_ends_expires_once_it_is_dropped(client: AsyncClient, server: Leases) -> None:
    await kept_alive(client, 1)
    gc.collect()
    await asyncio.sleep(TTL)
    assert not server.renewals


async def test_closing_the_client_ends_all_waits_for_a_loss(client: AsyncClient, server: Leases) -> None:
    leases = [await client.lease(600), *await kept_alive(client, 1)]
    waits = asyncio.gather(*(lease.wait_lost() for lease in leases))
    await settle()
    await client.close()
    assert await waits == [True, True]
    assert now() < 2


@pytest.mark.slow
async def test_leases_that_have_ended_take_no_memory(client: AsyncClient, server: Leases) -> None:
    async def churn(*, enter: bool) -> int:
        for _ in range(300):
            lease = await client.lease(10**6)
            async with lease if enter else contextlib.nullcontext():
                await lease.revoke()
        server.calls.clear()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = await churn(enter=False)
        assert await churn(enter=False) - before < 20_000
        async with client.lease(10**6):
            assert await churn(enter=True) - before < 40_000
    finally:
        tracemalloc.stop()


async def test_renewals_that_wait_for_the_log_do_not_starve_the_others(client: AsyncClient, server: Leases) -> None:
    server.delay = 0.01
    stalled = [await (await client.lease(300)).__aenter__() for _ in range(20)]
    server.stalled = {lease.id for lease in stalled}
    await asyncio.sleep(100)
    for ttl in (2, 5, 15):
        async with client.lease(ttl) as lease:
            assert not await lease.wait_lost(50)
