"""Large reads share the event loop with each other, with small reads and with writes.

Guarantees: overload.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.policy import MAX_LARGE_READS
from raftkv.load.tasks import LARGE, Task
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.replica import Replica
from raftkv.server.api.kv import KVService
from raftkv.server.api.messages import RequestLimits
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.ranges import FIRST_PART_KEYS
from tests.support.budgets import read_scheduler
from tests.support.builders.store_steps import apply_delete, apply_put
from tests.support.replica.idle import leading_replica
from tests.support.serving import call_context

pytestmark = pytest.mark.loop("virtual")

KEYS = 6000
ALL = pb.RangeRequest(key=b"k", range_end=b"l")
NEWEST = pb.RangeRequest(key=b"k", range_end=b"l", limit=1, sort_target="MOD", sort_order="DESCEND")
UNCHANGED = pb.Compare(key=b"k", range_end=b"l", target="VERSION", version=1)


def filled(value: bytes = b"v") -> Store:
    store = Store(Backend(), batch_keys=100)
    for number in range(KEYS):
        apply_put(store, pb.PutRequest(key=b"k%06d" % number, value=value))
    return store


def distinct(number: int) -> pb.RangeRequest:
    """Return a request for all keys that shares no read with those for other numbers."""
    return pb.RangeRequest(key=b"k", range_end=b"l", limit=KEYS + number)


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


class SoleKV:
    """The KV service of a cluster of one."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.service = KVService(replica.api, RequestLimits())

    def range(self, request: pb.RangeRequest) -> asyncio.Task[pb.RangeResponse]:
        async def call() -> pb.RangeResponse:
            return pb.RangeResponse.FromString(
                joined(await self.service.range(request.SerializeToString(), call_context()))
            )

        return asyncio.create_task(call())

    def txn(self, request: pb.TxnRequest) -> asyncio.Task[pb.TxnResponse]:
        async def call() -> pb.TxnResponse:
            return pb.TxnResponse.FromString(
                joined(await self.service.txn(request.SerializeToString(), call_context()))
            )

        return asyncio.create_task(call())


def joined(response: object) -> bytes:
    return b"".join(response)  # type: ignore[arg-type]


@pytest.fixture
@asynccontextmanager
async def world(tmp_path: Path) -> AsyncIterator[SoleKV]:
    replica = await leading_replica(tmp_path, filled(), read_budget=100, apply_budget=10)
    yield SoleKV(replica)
    assert not replica.state.store._readers


async def test_small_reads_do_not_wait_for_large_ones(world: SoleKV) -> None:
    large = [world.range(request) for request in [ALL, NEWEST] * 5]
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    small = world.range(pb.RangeRequest(key=b"k", range_end=b"l", limit=10))
    await asyncio.sleep(0)
    assert small.done()
    assert not any(read.done() for read in large)
    assert [len(response.kvs) for response in await asyncio.gather(*large)] == [KEYS, 1] * 5


async def test_a_read_returns_its_revision_after_later_writes_and_a_compaction(world: SoleKV) -> None:
    store = world.replica.state.store
    revision, expected = store.revision, pb.RangeResponse.FromString(b"".join(store.range(ALL)))
    reads = [world.range(distinct(number)) for number in range(2 * MAX_LARGE_READS)]
    await asyncio.sleep(0)
    apply_delete(store, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    apply_put(store, pb.PutRequest(key=b"k-later"))
    await world.service.compact(pb.CompactionRequest(revision=store.revision).SerializeToString(), call_context())
    for response in await asyncio.gather(*reads):
        assert (response.header.revision, response.kvs, response.count) == (revision, expected.kvs, KEYS)
    await world.replica.components.compaction.wait()
    assert store.counts.compacted == 2 * KEYS


async def test_a_streamed_range_names_the_revision_that_it_has_read(tmp_path: Path) -> None:
    """A client watches from that revision, so with a later one it would miss the writes in between."""
    store = Store(Backend())
    for number in range(2 * FIRST_PART_KEYS):
        apply_put(store, pb.PutRequest(key=b"k%06d" % number))
    kv = SoleKV(await leading_replica(tmp_path, store))
    expected, parts = await kv.range(ALL), []
    async for part in kv.service.range_stream(ALL.SerializeToString(), call_context()):
        parts.append(part)
        await kv.txn(pb.TxnRequest(success=[put(b"k-later")]))
    assert len(parts) > 1
    assert pb.RangeStreamResponse.FromString(b"".join(parts)).range_response == expected


async def test_equal_ranges_share_a_read(world: SoleKV) -> None:
    responses = await asyncio.gather(*[world.range(ALL) for _ in range(10)])
    assert [response.count for response in responses] == [KEYS] * 10
    assert (world.replica.api.reader.shared.reads, world.replica.api.reader.shared.responses) == (1, 9)


async def test_the_check_of_a_large_write_does_not_wait_for_reads(world: SoleKV) -> None:
    reads = [world.range(pb.RangeRequest(key=b"k", range_end=b"l", limit=500 + number)) for number in range(200)]
    write = world.txn(pb.TxnRequest(success=[put(b"a" * 1000)]))
    for _ in range(50):
        await asyncio.sleep(0)
    assert write.done()
    for read in reads:
        read.cancel()
    await asyncio.sleep(0.001)


async def test_a_read_starts_again_after_a_snapshot(world: SoleKV) -> None:
    read = world.range(ALL)
    await asyncio.sleep(0)
    other = filled(b"other")
    apply_put(other, pb.PutRequest(key=b"z"))
    world.replica.state.store.replace(other)
    response = await read
    assert response.header.revision == other.revision
    assert [kv.value for kv in response.kvs] == [b"other"] * KEYS


async def test_cancelled_reads_end(world: SoleKV) -> None:
    reads = [world.range(distinct(number)) for number in range(5)]
    while not world.replica.api.scheduler._waiting:
        await asyncio.sleep(0)
    for read in reads[:-1]:
        read.cancel()
    assert len((await reads[-1]).kvs) == KEYS


async def test_reads_end_when_the_member_fails(world: SoleKV) -> None:
    read = world.range(ALL)
    await asyncio.sleep(0)
    world.replica.fail_stop.fail(OSError("the log cannot be written"))
    with pytest.raises(errors.Stopped):
        await read


async def test_no_flush_begins_while_a_compare_pauses(world: SoleKV) -> None:
    """It would store writes of an entry that is applied again after a crash."""
    state, store = world.replica.state, world.replica.state.store
    requests = [[put(b"before")], [put(b"guarded")], [put(b"k000001")]]
    calls = [world.txn(pb.TxnRequest(compare=[UNCHANGED] * (n == 1), success=ops)) for n, ops in enumerate(requests)]
    flushable: list[tuple[int, int]] = []
    iterations = pauses = 0
    while not all(call.done() for call in calls):
        state.between_entries(lambda: flushable.append((state.index, store.revision)))
        iterations += 1
        pauses += len(flushable) < iterations
        await asyncio.sleep(0)
    assert pauses > 10
    assert len(set(flushable)) == len(dict(flushable)) == 2
    assert [(call.result().succeeded, call.result().header.revision - KEYS) for call in calls] == [
        (True, 2),
        (True, 3),
        (True, 4),
    ]


async def test_the_ranges_of_a_write_do_not_delay_later_writes(world: SoleKV) -> None:
    listing = pb.RequestOp(request_range=ALL)
    call = world.txn(pb.TxnRequest(success=[listing, put(b"k-first"), listing, put(b"k-second")]))
    await asyncio.sleep(0)
    await world.txn(pb.TxnRequest(success=[put(b"k-later")]))
    assert not call.done()
    assert not world.replica.components.proposals, "an applied proposal must not be proposed again in a later term"
    before, _, between, _ = (await call).responses
    assert (len(before.response_range.kvs), len(between.response_range.kvs)) == (KEYS, KEYS + 1)


async def test_the_number_of_large_responses_in_progress_is_limited() -> None:
    """They do not count as in-flight bytes yet."""
    collecting = most = 0

    def read() -> Task[None]:
        nonlocal collecting, most
        yield LARGE
        collecting += 1
        most = max(most, collecting)
        yield from [10] * 5
        collecting -= 1

    scheduler = read_scheduler(10)
    await asyncio.gather(*[scheduler.run(read, Account(scheduler.memory)) for _ in range(20)])
    assert most == MAX_LARGE_READS


async def test_the_compares_of_concurrent_writes_do_not_add_up_in_one_iteration(world: SoleKV) -> None:
    """Each compare decodes a value that may have a megabyte, and an entry may hold a thousand transactions."""
    request = pb.TxnRequest(compare=[pb.Compare(key=b"a")] * 60, success=[put(b"b")])
    calls, counts = [world.txn(request) for _ in range(50)], world.replica.state.store.counts
    while not all(call.done() for call in calls):
        before = counts.ranges
        await asyncio.sleep(0)
        assert counts.ranges - before <= 60
    assert all(call.result().succeeded for call in calls)


async def test_the_filtered_gets_of_a_write_are_read_in_steps(world: SoleKV) -> None:
    """Unlike a plain get, each decodes its key and counts the changes that follow it."""
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"k000000", min_mod_revision=1))
    call = world.txn(pb.TxnRequest(success=[*[get] * 120, put(b"a")]))
    while not world.replica.state.store.newest(b"a"):
        await asyncio.sleep(0)
    for _ in range(10):
        await asyncio.sleep(0)
    assert not call.done()
    assert [response.response_range.count for response in (await call).responses[:-1]] == [1] * 120
