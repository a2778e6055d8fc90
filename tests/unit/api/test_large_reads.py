"""Large reads run in slices. However many there are, lease renewals and messages of peers only wait for one slice."""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv.api import large_reads
from raftkv.api.kv import MAX_CONCURRENT_SCANS, KVService
from raftkv.api.large_reads import ReadScheduler
from raftkv.api.messages import RequestLimits
from raftkv.backup.memory import MemoryBackend
from raftkv.mvcc import Store
from raftkv.mvcc.ranges import RangePart
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.proposals import Proposals
from raftkv.replica.replica import Replica
from raftkv.replica.timings import Timings
from raftkv.rpc import ChunkedMessage, Context

pytestmark = pytest.mark.plain_python("replaces the store to count its slices")

KEYS = 3000
SLICE_BYTES = 1 << 14
ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


class World:
    """A KV service whose store counts the slices read."""

    def __init__(self) -> None:
        store = Store(MemoryBackend())
        for number in range(KEYS):
            store.put(pb.PutRequest(key=b"k%06d" % number, value=b"v" * 100))
        self._store = store
        self.pieces = 0
        self.most = 0
        slow = SimpleNamespace(clock=lambda: 0.0, ranged=lambda *_: None)
        counting: Any = SimpleNamespace(
            revision=store.revision,
            scan_range=self._scan_range,
            range_stream=self._range_stream,
            txn=self._read_txn,
            count=store.count,
        )
        replica: Any = SimpleNamespace(
            store=counting,
            auth=SimpleNamespace(enabled=False),
            linearizable=self._linearizable,
            header=lambda: b"\x0a\x00",
            slow_requests=slow,
            timings=Timings(),
            proposals=Proposals(cast(Any, None), 1, random.Random(1), timeout_seconds=1.0),
        )
        self.service = KVService(cast(Replica, replica), RequestLimits(max_request_bytes=SLICE_BYTES))

    async def _linearizable(self) -> None:
        """Return immediately."""

    def _scan_range(self, request: pb.RangeRequest, max_keys: int) -> Iterator[tuple[list[bytes], bool]]:
        for found in self._store.scan_range(request, max_keys):
            self.pieces += 1
            yield found

    def _range_stream(self, request: pb.RangeRequest, max_bytes: int) -> Iterator[RangePart]:
        for part in self._store.range_stream(request, max_bytes):
            self.pieces += 1
            yield part

    def _read_txn(self, request: pb.TxnRequest) -> bytes:
        self.pieces += 1
        return self._store.txn(request)

    async def stream(self) -> int:
        return len([part async for part in self.service.range_stream(ALL.SerializeToString(), context())])

    async def whole(self) -> int:
        answer = await self.service.range(ALL.SerializeToString(), context())
        assert isinstance(answer, ChunkedMessage)
        body = b"".join(answer)
        assert len(body) == answer.bytes
        return len(pb.RangeResponse.FromString(body).kvs)

    async def in_a_transaction(self) -> int:
        nested = pb.TxnRequest(success=[pb.RequestOp(request_range=ALL)])
        request = pb.TxnRequest(failure=[pb.RequestOp(request_txn=nested)])
        return len(await self.service.txn(request.SerializeToString(), context()))

    async def slices_during(self, work: "asyncio.Future[Any]") -> list[int]:
        """Return the number of slices read before each event loop iteration. Other requests are served in between."""
        seen = [self.pieces]
        while not work.done():
            await asyncio.sleep(0)
            seen.append(self.pieces)
        return seen


def context() -> Context:
    return Context([], None, None)


@pytest.mark.parametrize("readers", [1, 20])
def test_streamed_ranges_read_at_most_one_slice_per_iteration(readers: int) -> None:
    async def scenario() -> None:
        world = World()
        work = asyncio.gather(*[world.stream() for _ in range(readers)])
        seen = await world.slices_during(work)
        parts = (await work)[0]
        assert parts > 10, "the range must take several slices"
        assert world.pieces == readers * parts
        assert max(after - before for before, after in pairwise(seen)) == 1

    asyncio.run(scenario())


@pytest.mark.parametrize(("ask", "pieces"), [(World.whole, 2), (World.in_a_transaction, 1)])
def test_concurrent_large_reads_run_at_most_one_slice_per_iteration(
    ask: Callable[[World], Coroutine[Any, Any, int]], pieces: int
) -> None:
    async def scenario() -> None:
        world = World()
        work = asyncio.gather(*[ask(world) for _ in range(20)])
        seen = await world.slices_during(work)
        assert world.pieces == 20 * pieces
        assert max(after - before for before, after in pairwise(seen)) == 1

    asyncio.run(scenario())


def test_the_number_of_concurrent_scans_is_limited() -> None:
    """Incomplete scans do not count as in-flight bytes, and every write notifies all of them."""

    async def scenario() -> None:
        world = World()
        work = asyncio.gather(*[world.whole() for _ in range(20)])
        concurrent = []
        while not work.done():
            await asyncio.sleep(0)
            concurrent.append(len(world._store._scans))
        assert max(concurrent) == MAX_CONCURRENT_SCANS
        assert await work == [KEYS] * 20

    asyncio.run(scenario())


def test_a_waiting_read_returns_its_revision_after_later_writes() -> None:
    async def scenario() -> None:
        world = World()
        store = world._store
        world.service._store = store
        request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=store.revision)
        expected = pb.RangeResponse.FromString(b"".join(store.range(request)))
        before = [asyncio.create_task(world.whole()) for _ in range(2 * MAX_CONCURRENT_SCANS)]
        waiting = asyncio.ensure_future(world.service.range(request.SerializeToString(), context()))
        await asyncio.sleep(0)
        store.put(pb.PutRequest(key=b"later"))
        store.delete_range(pb.DeleteRangeRequest(key=b"k000000"))
        answer = pb.RangeResponse.FromString(b"".join(await waiting))
        assert (answer.kvs, answer.count) == (expected.kvs, expected.count)
        await asyncio.gather(*before)

    asyncio.run(scenario())


def test_small_ranges_do_not_wait_for_large_ones() -> None:
    world = World()
    for request, large in (
        (ALL, True),
        (pb.RangeRequest(key=b"\0", range_end=b"\0", limit=large_reads.LARGE_KEYS + 1), True),
        (pb.RangeRequest(key=b"\0", range_end=b"\0", limit=10), False),
        (pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True), False),
        (pb.RangeRequest(key=b"k000001", range_end=b"k000099"), False),
        (pb.RangeRequest(key=b"k000001", range_end=b"k000099", revision=2), True),
        (pb.RangeRequest(key=b"k000001", range_end=b"k000099", revision=2, limit=500), False),
        (pb.RangeRequest(key=b"k000001", revision=2), False),
    ):
        assert world.service._is_large(request) == large
    page = pb.RangeRequest(key=b"\0", range_end=b"\0", limit=500)
    assert world.service._is_large(*[page] * 5)
    assert not world.service._is_large(*[page] * 4)


def test_cancelled_reads_use_no_slot() -> None:
    async def scenario() -> None:
        scheduler = ReadScheduler()
        order: list[int] = []

        async def worker(number: int) -> None:
            await scheduler.slot()
            order.append(number)

        workers = [asyncio.create_task(worker(number)) for number in range(5)]
        await asyncio.sleep(0)
        for number in (0, 2, 4):
            workers[number].cancel()
        await asyncio.gather(*workers, return_exceptions=True)
        assert order == [1, 3]
        await scheduler.slot()

    asyncio.run(asyncio.wait_for(scenario(), 90))
