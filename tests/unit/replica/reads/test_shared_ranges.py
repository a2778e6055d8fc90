"""A shared response is what a read of its own would have returned."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import SENT_BYTES_PER_UNIT, SHARED_RANGES, Limits
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.shared import SharedMessage
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.reads import shared_ranges
from raftkv.replica.reads.shared_ranges import IDLE_SECONDS, RangeCall, SharedRanges
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.budgets import read_scheduler, unlimited_budget
from tests.support.builders.store_steps import apply_delete, apply_put

pytestmark = pytest.mark.loop("virtual")

ALL = pb.RangeRequest(key=b"k", range_end=b"l")


def filled(keys: int, value: bytes) -> Store:
    store = Store(Backend(), batch_keys=4)
    for number in range(keys):
        apply_put(store, pb.PutRequest(key=b"k%03d" % number, value=value))
    return store


class SlowStore:
    """A store whose reads take several event loop iterations."""

    def __init__(self, keys: int = 20, value: bytes = b"v") -> None:
        self.store, headers = filled(keys, value), HeaderEncoder(1, 1)
        self.memory = unlimited_budget()
        self.shared = SharedRanges(
            self.store, read_scheduler(30, memory=self.memory), lambda: headers.encode(self.store.revision, 1), float
        )

    def call(
        self,
        request: pb.RangeRequest = ALL,
        authorize: Callable[[], None] = lambda: None,
        allocation: ResponseAllocation | None = None,
    ) -> asyncio.Future[Any]:
        future = asyncio.get_running_loop().create_future()
        if allocation is None:
            own = allocation = self.allocation()
            future.add_done_callback(lambda _: own.release())
        self.shared.serve(
            request.SerializeToString(), request, RangeCall(future, authorize, lambda *_: None, allocation)
        )
        return future

    def allocation(self) -> ResponseAllocation:
        return ResponseAllocation(Account(self.memory))

    def put(self, key: bytes) -> None:
        apply_put(self.store, pb.PutRequest(key=key, value=b"new"))

    def compact(self) -> None:
        if self.store.revision > self.store.compacted_revision:
            self.store.compact(self.store.revision)
        while self.store.compaction_step() and not self.store.compaction_blocked:
            pass


def decoded(response: SharedMessage) -> pb.RangeResponse:
    return pb.RangeResponse.FromString(b"".join(response))


async def test_a_range_is_read_once_while_other_keys_are_written() -> None:
    world, responses = SlowStore(), []
    for _ in range(5):
        responses += await asyncio.gather(*[world.call() for _ in range(20)])
        assert decoded(responses[-1]).header.revision == world.store.revision
        world.put(b"j")
        world.put(b"l")
    assert len({response.body for response in responses}) == world.shared.reads == 1
    assert world.store.counts.ranges == 100


REQUESTS = (
    ALL,
    pb.RangeRequest(key=b"k005", range_end=b"\0", limit=2),
    pb.RangeRequest(key=b"k", range_end=b"l", revision=9),
)
STEPS = st.sampled_from([0, 0, 0, 1, 2, "wait", "wait", "finish", "compact", "delete", b"a", b"k", b"k007", b"l"])


@pytest.mark.slow
@given(st.lists(STEPS, min_size=10, max_size=40))
async def test_each_response_is_the_state_at_a_moment_of_its_call(steps: list[Any]) -> None:
    def own_read(store: Store, request: pb.RangeRequest) -> bytes | None:
        try:
            return HeaderEncoder(1, 1).encode(store.revision, 1) + b"".join(store.range(request))
        except errors.Compacted:
            return None

    world = SlowStore()
    calls: list[tuple[asyncio.Future[Any], list[bytes | None]]] = []
    for step in steps:
        if isinstance(step, int):
            # The moment of the permission check must be the one whose state is returned.
            seen: list[bytes | None] = []
            request = REQUESTS[step]
            future = world.call(request, lambda s=seen, r=request: s.append(own_read(world.store, r)))  # type: ignore[misc]
            calls.append((future, seen))
        elif isinstance(step, bytes):
            world.put(step)
        elif step == "delete":
            apply_delete(world.store, pb.DeleteRangeRequest(key=b"k005", range_end=b"k008"))
        elif step == "compact":
            world.compact()
        else:
            await asyncio.sleep(0 if step == "wait" else 0.001)
    for future, seen in calls:
        try:
            assert [b"".join(await future)] == seen
        except errors.Compacted:
            assert seen == [None]


async def test_each_caller_needs_its_own_permission() -> None:
    def refuse() -> None:
        raise errors.PermissionDenied

    world = SlowStore()
    for _ in range(2):
        first, refused, last = world.call(), world.call(authorize=refuse), world.call()
        assert (await first).body is (await last).body
        with pytest.raises(errors.PermissionDenied):
            await refused


@pytest.mark.parametrize("during_the_read", [False, True])
async def test_a_snapshot_replaces_the_body(during_the_read: bool) -> None:
    world = SlowStore()
    call = world.call()
    if not during_the_read:
        await call
    other = filled(20, b"other")
    apply_put(other, pb.PutRequest(key=b"z"))
    world.store.replace(other)
    response = decoded(await (call if during_the_read else world.call()))
    assert (response.header.revision, response.kvs[0].value) == (other.revision, b"other")


async def test_responses_are_spread_over_iterations_and_ranges_take_turns() -> None:
    world, other = SlowStore(value=bytes(5000)), pb.RangeRequest(key=b"k", range_end=b"l", limit=1)
    size = len(await world.call())
    await world.call(other)
    calls = [world.call() for _ in range(1000)]
    late, done = world.call(other), 0
    for _ in range(5):
        before, done = done, sum(call.done() for call in calls)
        assert (done - before - 1) * size <= SHARED_RANGES.cost * SENT_BYTES_PER_UNIT
        await asyncio.sleep(0)
    assert late.done()
    await asyncio.gather(*calls)


async def test_kept_bodies_are_bounded_and_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_ranges, "MAX_KEPT_BYTES", 50_000)
    world = SlowStore(value=bytes(1000))
    requests = [pb.RangeRequest(key=b"k", range_end=b"l", limit=100 + number) for number in range(5)]
    for request in requests * 2:
        await world.call(request)
    assert world.shared.reads == 5 + 3
    for _ in range(2):
        await asyncio.sleep(IDLE_SECONDS + 0.1)
        world.shared.tick()
    for request in requests[3:] * 2:
        await world.call(request)
    assert world.shared.reads == 5 + 3 + 2


async def test_only_repeated_requests_are_shared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_ranges, "MAX_RANGES", 1)
    world = SlowStore()
    assert [world.shared.is_repeated(request) for request in (b"a", b"b", b"a")] == [False, False, True]
    await world.call()
    assert not world.shared.is_repeated(b"a")


async def test_a_read_ends_only_when_all_its_calls_are_cancelled() -> None:
    world = SlowStore(keys=200)
    first, *others = [world.call() for _ in range(4)]
    first.cancel()
    for _ in range(5):
        await asyncio.sleep(0)
    assert world.shared.reads == 2
    others[0].cancel()
    others[2].cancel()
    assert decoded(await others[1]).count == 200
    assert world.shared.reads == 2


async def test_calls_end_when_the_member_stops() -> None:
    world = SlowStore()
    calls = [world.call(), world.call()]
    world.shared.close()
    assert all(isinstance(call.exception(), errors.Stopped) for call in calls)


async def test_a_body_counts_until_its_last_response_is_sent() -> None:
    world = SlowStore(value=bytes(10_000))
    world.memory.limits.max_bytes = 300_000
    allocations = [world.allocation() for _ in range(3)]
    await asyncio.gather(*[world.call(allocation=allocation) for allocation in allocations])
    other = world.call(pb.RangeRequest(key=b"k", range_end=b"m"))
    for allocation in allocations:
        await asyncio.sleep(1)
        assert not other.done()
        allocation.release()
    assert decoded(await other).count == 20
    assert world.memory.used_bytes == 0


async def test_a_body_is_kept_despite_the_reservation_for_its_first_response() -> None:
    world = SlowStore(keys=20, value=bytes(10_000))
    world.memory.limits.max_bytes = 500_000
    for _ in range(2):
        await world.call()
    assert world.shared.reads == 1


async def test_rounds_in_a_row_leave_no_callbacks_behind() -> None:
    class Counting(asyncio.Future[Any]):
        callbacks = 0

        def add_done_callback(self, *arguments: Any, **options: Any) -> None:
            self.callbacks += 1
            super().add_done_callback(*arguments, **options)

    world, calls = SlowStore(keys=200), list[Counting]()
    while world.shared.reads < 10:
        world.put(b"k")
        calls.append(Counting())
        world.shared.serve(b"", ALL, RangeCall(calls[-1], lambda: None, lambda *_: None, world.allocation()))
        await asyncio.sleep(0)
    assert max(call.callbacks for call in calls) == 1
    await asyncio.gather(*calls)


async def test_kept_bodies_give_way_to_any_other_use() -> None:
    world = SlowStore(value=bytes(1000))
    await world.call(pb.RangeRequest(key=b"k", range_end=b"l"))
    assert world.memory.used_bytes
    assert world.memory.has_room(world.memory.limits.max_bytes)


async def test_popular_pages_take_turns_in_the_reserve() -> None:
    world = SlowStore(keys=2, value=bytes(100_000))
    world.memory.limits = Limits(0, 600_000)
    requests = [pb.RangeRequest(key=b"k", range_end=b"l", limit=100 + number) for number in range(5)]
    responses = await asyncio.wait_for(asyncio.gather(*[world.call(request) for request in requests * 100]), 1)
    assert {decoded(response).count for response in responses} == {2}
    assert (world.shared.reads, world.memory.used_bytes) == (2 * len(requests), 0)


async def test_only_its_own_calls_wait_for_the_cap_of_a_connection() -> None:
    world = SlowStore(value=bytes(10_000))
    greedy = Account(world.memory)
    greedy.response_bytes = world.memory.limits.max_bytes * 7 // 8
    world.memory.reserve(greedy.response_bytes)
    capped = world.call(allocation=ResponseAllocation(greedy))
    await asyncio.sleep(1)
    world.shared.tick()
    await asyncio.sleep(1)
    assert not capped.done()
    other = world.call(allocation=world.allocation())
    world.shared.tick()
    async with asyncio.timeout(1):
        assert decoded(await other).count == decoded(await capped).count == 20


async def test_another_connection_does_not_restart_a_read_while_memory_is_free() -> None:
    world = SlowStore(keys=200)
    calls = [world.call(allocation=world.allocation()), world.call(allocation=world.allocation())]
    world.shared.tick()
    await asyncio.gather(*calls)
    assert world.shared.reads == 1
