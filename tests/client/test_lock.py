"""Locks and elections of the clients, on etcd and raftkv."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import pytest

from raftkv.client import AsyncClient, Client, LeaseLost, QueuePlaceLost
from raftkv.client.election import Candidates
from raftkv.client.requests import RANGE, READ_TXN, Rpc
from raftkv.pb import kv_pb2, rpc_pb2
from tests.support.servers import KINDS, serve

BOUND_SECONDS = 90.0
T = TypeVar("T")


@pytest.fixture(scope="module", params=KINDS)
def live(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve(request.param, tmp_path_factory.mktemp("server")) as endpoint:
        yield endpoint


def run(main: Coroutine[Any, Any, T]) -> T:
    async def bounded() -> T:
        async with asyncio.timeout(BOUND_SECONDS):
            return await main

    return asyncio.run(bounded())


@asynccontextmanager
async def background(coroutine: Coroutine[Any, Any, T]) -> AsyncIterator["asyncio.Task[T]"]:
    """Run a task that is cancelled at the end."""
    task = asyncio.create_task(coroutine)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def queued(client: AsyncClient, name: str, count: int) -> list[kv_pb2.KeyValue]:
    """Wait until the queue has `count` keys; return them, the oldest first."""
    while len(kvs := (await client.range(f"{name}/", prefix=True)).kvs) != count:
        await asyncio.sleep(0.02)
    return sorted(kvs, key=lambda kv: kv.create_revision)


def test_a_lock_uses_the_keys_of_etcds_clients(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client:
            async with client.lock("plain") as lock:
                kv = await client.get(lock.key)
                assert kv is not None
                assert (lock.key, kv.lease, kv.value) == (b"plain/%x" % lock.lease.id, lock.lease.id, b"")
                assert lock.token == kv.create_revision == lock.revision
                lock.check()
            assert await client.get(lock.key) is None
            assert lock.lease.id not in {lease.ID for lease in (await client.leases()).leases}

    run(main())


def test_locks_are_granted_in_order_with_increasing_tokens(live: str) -> None:
    async def main() -> None:
        order: list[int] = []
        tokens: list[int] = []

        async def hold(number: int) -> None:
            async with client.lock("order") as lock:
                order.append(number)
                tokens.append(lock.token)
                # Lets another task run, which would enter if the lock were not exclusive.
                await client.get("order")
                assert order[-1] == number

        async with AsyncClient(live) as client:
            tasks = []
            async with client.lock("order"):
                for number in range(5):
                    tasks.append(asyncio.create_task(hold(number)))
                    await queued(client, "order", number + 2)
                assert not order
            await asyncio.gather(*tasks)
        assert order == list(range(5))
        assert tokens == sorted(set(tokens))

    run(main())


def test_a_transaction_that_compares_held_fails_after_the_release(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client:
            async with client.lock("guard") as lock:
                request = rpc_pb2.TxnRequest(compare=[lock.held()])
                assert (await client.txn(request)).succeeded
            assert not (await client.txn(request)).succeeded

    run(main())


def test_a_waiter_that_times_out_or_is_cancelled_leaves_the_queue(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client, client.lock("give-up"):
            for seconds in (0, 0.3):
                with pytest.raises(TimeoutError):
                    async with client.lock("give-up", timeout=seconds):
                        pytest.fail("the lock was held twice")
                assert len(await queued(client, "give-up", 1)) == 1
            async with background(client.lock("give-up").__aenter__()) as waiting:
                await queued(client, "give-up", 2)
                waiting.cancel()
                await queued(client, "give-up", 1)

    run(main())


def test_a_free_lock_is_acquired_with_a_timeout_of_0(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client, client.lock("free", timeout=0) as lock:
            lock.check()

    run(main())


@pytest.mark.parametrize("what", ["lease", "key"])
def test_a_waiter_that_loses_its_place_never_holds_the_lock(what: str, live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client:
            first = await client.lock("loser").__aenter__()
            second, third = client.lock("loser"), client.lock("loser")
            async with background(second.__aenter__()) as second_wait:
                _, own = await queued(client, "loser", 2)
                async with background(third.__aenter__()) as third_wait:
                    await queued(client, "loser", 3)
                    await (client.lease_revoke(own.lease) if what == "lease" else client.delete(own.key))
                    await queued(client, "loser", 2)
                    await first.__aexit__()
                    with pytest.raises((LeaseLost, QueuePlaceLost)):
                        await second_wait
                    await third_wait
                    await third.__aexit__()

    run(main())


def test_losing_the_lease_ends_the_wait(live: str) -> None:
    async def main() -> None:
        async with (
            AsyncClient(live) as client,
            client.lock("long"),
            background(client.lock("long", ttl=2).__aenter__()) as waiting,
        ):
            _, own = await queued(client, "long", 2)
            await client.lease_revoke(own.lease)
            # The second error is possible if the lease is revoked before the client first looks for its predecessor.
            with pytest.raises((LeaseLost, QueuePlaceLost)):
                await waiting

    run(main())


def test_on_lost_is_called_when_the_lease_is_lost(live: str) -> None:
    async def main() -> None:
        reported: list[int] = []
        async with (
            AsyncClient(live) as client,
            client.lock("reported", ttl=2, on_lost=lambda lock: reported.append(lock.token)) as lock,
        ):
            await client.lease_revoke(lock.lease.id)
            await lock.lost.wait()
            with pytest.raises(LeaseLost):
                lock.check()
            assert reported == [lock.token]

    run(main())


class CompactingClient(AsyncClient):
    """Compacts the history after its first read of a queue, before it can watch the queue starting at that revision."""

    reads = 0

    async def call(self, rpc: Rpc[Any, Any], request: Any, **options: Any) -> Any:
        response = await super().call(rpc, request, **options)
        if rpc is READ_TXN or (rpc is RANGE and request.range_end):
            self.reads += 1
            if self.reads == 1:
                await self.put("filler", "1")
                await self.compact((await self.put("filler", "2")).header.revision)
        return response


def test_waiting_for_a_lock_survives_compaction(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client, CompactingClient(live) as compacting, client.lock("old"):
            waiter = compacting.lock("old")
            async with background(waiter.__aenter__()) as waiting:
                while compacting.reads < 2:
                    await asyncio.sleep(0.02)
                first, _ = await queued(client, "old", 2)
                assert not waiting.done()
                await client.delete(first.key)
                await waiting
                await waiter.__aexit__()

    run(main())


def test_observing_an_election_survives_compaction(live: str) -> None:
    async def main() -> None:
        async with CompactingClient(live) as client, client.election("kept") as election:
            await election.campaign("a")
            observed = client.election("kept").observe()
            assert (await anext(observed)).kv.value == b"a"
            async with background(anext(observed)) as next_leader:
                while client.reads < 2:
                    await asyncio.sleep(0.02)
                await election.proclaim("b")
                assert (await next_leader).kv.value == b"b"
            await observed.aclose()

    run(main())


def test_a_leader_campaigns_proclaims_and_resigns(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client, client.election("post") as first, client.election("post") as second:
            assert await first.leader() is None
            await first.campaign("a")
            with pytest.raises(TimeoutError):
                await second.campaign("b", timeout=0)
            leader = await second.leader()
            assert leader is not None
            assert (leader.key, leader.value, leader.create_revision) == (first.key, b"a", first.token)
            await first.proclaim("a2")
            await first.campaign("a3")
            leader = await second.leader()
            assert leader is not None
            assert (leader.value, leader.create_revision) == (b"a3", first.token)
            async with background(second.campaign("b")) as campaigning:
                await queued(client, "post", 2)
                held = first.held()
                await first.resign()
                await campaigning
            assert second.token > leader.create_revision
            assert not (await client.txn(rpc_pb2.TxnRequest(compare=[held]))).succeeded
            await client.delete(second.key)
            with pytest.raises(QueuePlaceLost):
                await second.proclaim("too late")

    run(main())


def test_an_observer_gets_every_leader_in_order(live: str) -> None:
    async def main() -> None:
        async with AsyncClient(live) as client:
            observed = client.election("seen").observe()
            expected = []
            for number in range(5):
                async with client.election("seen") as election:
                    await election.campaign(f"{number}")
                    if not number:
                        # The observer has started; it reads the later responses only at the end.
                        assert (await anext(observed)).kv.value == b"0"
                    await election.proclaim(f"{number} again")
                    expected += [b"%d" % number, b"%d again" % number]
            observed_values = [b"0"] + [(await anext(observed)).kv.value for _ in expected[1:]]
            assert observed_values == expected
            await observed.aclose()

    run(main())


def event(key: str, revision: int, created: int = 0) -> kv_pb2.Event:
    kv = kv_pb2.KeyValue(key=key.encode(), create_revision=created, mod_revision=revision)
    return kv_pb2.Event(type=kv_pb2.Event.PUT if created else kv_pb2.Event.DELETE, kv=kv)


def test_only_the_result_of_a_revision_counts() -> None:
    candidates = Candidates()
    assert not list(candidates.reset([]))
    reported = [
        (kv.key, kv.mod_revision)
        for kv in candidates.apply(
            [
                *(event("a", 5, created=5), event("b", 6, created=6)),
                *(event("a", 7), event("b", 7), event("c", 7, created=7)),
                *(event("c", 8, created=7), event("c", 9), event("d", 10, created=10)),
            ]
        )
    ]
    assert reported == [(b"a", 5), (b"c", 7), (b"c", 8), (b"d", 10)]


def test_a_leader_is_not_reported_again_after_a_compaction() -> None:
    candidates = Candidates()
    first = event("a", 5, created=5).kv
    assert list(candidates.reset([first])) == [first]
    assert not list(candidates.reset([first, event("b", 6, created=6).kv]))
    assert [kv.key for kv in candidates.apply([event("a", 7)])] == [b"b"]


def test_threads_exclude_each_other(live: str) -> None:
    inside: list[int] = []
    tokens: list[int] = []

    def hold(number: int) -> None:
        with Client(live) as client:
            for _ in range(3):
                with client.lock("threads") as lock:
                    inside.append(number)
                    tokens.append(lock.token)
                    lock.check()
                    assert inside == [number]
                    inside.remove(number)

    threads = [threading.Thread(target=hold, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(BOUND_SECONDS)
    assert len(tokens) == 12
    assert tokens == sorted(set(tokens))


def test_an_election_with_the_synchronous_client(live: str) -> None:
    with Client(live) as client, client.election("sync") as election:
        observed = election.observe()
        election.campaign("me")
        assert next(observed).kv.value == b"me"
        election.proclaim("still me")
        assert next(observed).kv.value == b"still me"
        leader = election.leader()
        assert leader is not None
        assert (leader.key, leader.create_revision) == (election.key, election.token)
        assert client.txn(rpc_pb2.TxnRequest(compare=[election.held()])).succeeded
        assert not election.lost
        election.check()
        with pytest.raises(TimeoutError):
            client.election("sync").campaign("you", timeout=0)
        observed.close()


def test_the_synchronous_client_reports_a_lost_lock(live: str) -> None:
    reported = threading.Event()
    with Client(live) as client, client.lock("thread-loss", ttl=2, on_lost=lambda _: reported.set()) as lock:
        kv = client.get(lock.key)
        assert kv is not None
        client.lease_revoke(kv.lease)
        assert lock.wait_lost(BOUND_SECONDS)
        assert lock.lost
        assert reported.wait(BOUND_SECONDS)
        with pytest.raises(LeaseLost):
            lock.check()


class Interrupted(BaseException):
    """Raised by the signal handler."""


def test_an_interrupted_wait_leaves_no_key_behind(live: str) -> None:
    def interrupt(*_: object) -> None:
        raise Interrupted

    def signal_when_queued() -> None:
        while other.range("interrupted/", prefix=True).count != 2:
            time.sleep(0.02)
        os.kill(os.getpid(), signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with Client(live) as other, other.lock("interrupted"):
            thread = threading.Thread(target=signal_when_queued)
            thread.start()
            with pytest.raises(Interrupted), Client(live) as client, client.lock("interrupted"):
                pytest.fail("the lock was held twice")
            thread.join(BOUND_SECONDS)
            assert other.range("interrupted/", prefix=True).count == 1
    finally:
        signal.signal(signal.SIGUSR1, before)
