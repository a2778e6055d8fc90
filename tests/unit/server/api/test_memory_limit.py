"""With a memory limit, a write is refused before it is proposed or not at all."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftkv.load.accounts import Account
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import WAIT_SECONDS, Limits
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.replica import Replica
from raftkv.server.api.kv import KVService
from raftkv.server.api.maintenance import MaintenanceService
from raftkv.server.api.messages import RequestLimits
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.grpc.responses import close_stream
from tests.support.builders.store_steps import apply_put
from tests.support.replica.idle import idle_replica, leading_replica
from tests.support.serving import call_context

pytestmark = pytest.mark.loop("virtual")

VALUE = bytes(20_000)
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}


def get(**fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(**fields))


def put(key: bytes = b"new", **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **fields))


class LimitedKV:
    """A cluster of one with ten values, of which four fit into a response."""

    def __init__(self, replica: Replica) -> None:
        self.store = replica.state.store
        self.memory = replica.api.memory
        self._service = KVService(replica.api, RequestLimits())

    async def txn(self, request: pb.TxnRequest) -> pb.TxnResponse:
        context = call_context(account=Account(self.memory))
        try:
            chunks: Any = await self._service.txn(request.SerializeToString(), context)
        finally:
            context.allocation.release()
        assert context.writes
        return pb.TxnResponse.FromString(b"".join(chunks))


@asynccontextmanager
async def limited_world(directory: Path) -> AsyncIterator[LimitedKV]:
    store = Store(Backend())
    for number in range(10):
        apply_put(store, pb.PutRequest(key=b"k%d" % number, value=VALUE))
    memory = MemoryBudget(Limits(130_000, 30_000, limited=True))
    # This store cannot be flushed.
    memory.limits.window_bytes = memory.limits.log_bytes = memory.limits.submitted_bytes = 1 << 30
    world = LimitedKV(await leading_replica(directory, store, memory))
    yield world
    assert world.memory.client_bytes == 0


TOO_LARGE = {
    "a list": pb.TxnRequest(success=[put(), get(**ALL)]),
    "pages": pb.TxnRequest(success=[put(), *[get(**ALL, limit=3)] * 2]),
    "gets": pb.TxnRequest(success=[put(), *[get(key=b"k0")] * 5]),
    "its own put": pb.TxnRequest(success=[put(value=VALUE), *[get(key=b"new")] * 5]),
    "previous values": pb.TxnRequest(success=[put(b"k%d" % number, prev_kv=True) for number in range(5)]),
    "a deletion": pb.TxnRequest(
        success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(**ALL, prev_kv=True))]
    ),
    "nested": pb.TxnRequest(success=[put(), pb.RequestOp(request_txn=pb.TxnRequest(success=[get(**ALL)]))]),
    "a conflict": pb.TxnRequest(compare=[pb.Compare(key=b"k0", target="MOD")], success=[put()], failure=[get(**ALL)]),
}
FITTING = {
    "a page": pb.TxnRequest(success=[put(), get(**ALL, limit=4, sort_target="MOD", sort_order="DESCEND")]),
    "keys": pb.TxnRequest(success=[put(), get(**ALL, keys_only=True), get(**ALL, count_only=True)]),
    "a filter": pb.TxnRequest(success=[put(), get(**ALL, max_mod_revision=3)]),
    "the past": pb.TxnRequest(success=[put(), get(**ALL, revision=3)], failure=[get(**ALL, revision=99)]),
    "either branch": pb.TxnRequest(success=[put(), get(**ALL, limit=4)], failure=[get(**ALL, limit=4)]),
}


@pytest.mark.parametrize("name", TOO_LARGE)
async def test_a_write_with_too_large_a_response_has_no_effect(tmp_path: Path, name: str) -> None:
    async with limited_world(tmp_path) as world:
        with pytest.raises(StatusError, match="has had no effect") as caught:
            await world.txn(TOO_LARGE[name])
        assert (caught.value.code, world.store.revision) == (Code.RESOURCE_EXHAUSTED, 11)


@pytest.mark.parametrize("name", FITTING)
async def test_a_write_that_returns_a_part_of_a_large_range_succeeds(tmp_path: Path, name: str) -> None:
    async with limited_world(tmp_path) as world:
        assert (await world.txn(FITTING[name])).header.revision == 12


async def test_a_write_waits_for_memory_before_it_is_proposed(tmp_path: Path) -> None:
    async with limited_world(tmp_path) as world:
        world.memory.reserve(100_000)
        with pytest.raises(Overloaded):
            await world.txn(FITTING["a page"])
        assert world.store.revision == 11
        world.memory.release(100_000)


async def test_large_writes_take_turns_on_a_full_member(tmp_path: Path) -> None:
    async with limited_world(tmp_path) as world:
        world.memory.limits.window_bytes = 30_000
        world.memory.reserve(130_000)
        await asyncio.gather(*[world.txn(pb.TxnRequest(success=[put(value=VALUE)])) for _ in range(5)])
        assert world.store.revision == 16
        world.memory.release(130_000)


async def test_a_response_that_has_grown_since_its_check_is_sent(tmp_path: Path) -> None:
    async with limited_world(tmp_path) as world:
        earlier = pb.TxnRequest(success=[put(b"m%d" % number, value=VALUE) for number in range(10)])
        later = pb.TxnRequest(success=[put(), get(key=b"m", range_end=b"n")])
        _, response = await asyncio.gather(world.txn(earlier), world.txn(later))
        assert len(response.responses[1].response_range.kvs) == 10


async def test_a_cancelled_snapshot_makes_room_for_another(monkeypatch: pytest.MonkeyPatch) -> None:
    api = (await idle_replica()).api
    api.memory.limits.max_bytes = 1
    service = MaintenanceService(api)
    monkeypatch.setattr(service, "_catch_up", asyncio.Event().wait)
    for _ in range(2):
        first, second = [service.snapshot(b"", call_context(account=Account(api.memory))) for _ in range(2)]
        waiting = asyncio.ensure_future(anext(first))
        await asyncio.sleep(0)
        started = asyncio.get_running_loop().time()
        with pytest.raises(Overloaded, match="too many snapshots"):
            await anext(second)
        assert asyncio.get_running_loop().time() - started == pytest.approx(WAIT_SECONDS, abs=0.1)
        assert waiting.cancel()
        await asyncio.wait([waiting])
        await close_stream(first)
