"""Locks of both clients on one member.

Guarantees: exclusive-locks.
"""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Callable

import pytest

from raftkv.client import AsyncClient, Client, HeldLock, LockLost, Namespace, Put, codecs
from raftkv.testing import until
from tests.integration.client.streams import (
    ALSO_ON_ETCD,
    background,
    compact,
    compacting_before_the_next_watch,
    queued,
    wait_for_watchers,
)
from tests.support.programs.processes import CALL_SECONDS

type Keys = Namespace[bytes]


def take_away(keys: Keys, what: str, key: str, lease: int) -> None:
    if what == "lease":
        keys.revoke_lease(lease)
    else:
        keys.delete(key)


def test_a_lock_uses_the_keys_of_etcds_clients(keys: Keys) -> None:
    with keys.lock("plain") as held:
        item = keys.get(held.key)
        assert item is not None
        assert (held.key, item.lease) == (f"plain/{held.lease.id:x}", held.lease.id)
        assert item.value.decode() == f"raftkv lock of {socket.gethostname()}:{os.getpid()}"
        assert held.token == item.create_revision == held.revision
        held.check()
    assert keys.get(held.key) is None
    assert held.lease.id not in keys.lease_ids()


@ALSO_ON_ETCD
def test_locks_are_granted_in_order_with_increasing_tokens(keys: Keys) -> None:
    order: list[int] = []

    def hold(number: int) -> int:
        with keys.lock("order", ttl=60) as held:
            order.append(number)
            # Lets another thread run, which would enter if the lock were not exclusive.
            keys.get("order")
            assert order[-1] == number
            return held.token

    waiters = []
    with keys.lock("order", ttl=60):
        for number in range(5):
            waiters.append(background(hold, number))
            queued(keys, "order", number + 2)
        assert not order
    tokens = [waiter.result(CALL_SECONDS) for waiter in waiters]
    assert order == list(range(5))
    assert tokens == sorted(set(tokens))


def test_fenced_increments_are_never_lost_while_locks_are_taken_away(
    connect: Callable[..., Client], live: str, keys: Keys, prefix: str
) -> None:
    def count(own: Keys) -> list[int]:
        tokens: list[int] = []
        while len(tokens) < 5:
            with contextlib.suppress(LockLost), own.lock("counter", ttl=60) as held:
                value = own.get("count")
                if held.lease.id % 3 == 0:
                    # The next holder overtakes this one, which has not noticed its loss.
                    own.revoke_lease(held.lease.id)
                own.put("count", (value.value if value else b"") + b"%d " % held.token, fence=held)
                tokens.append(held.token)
        return tokens

    workers = [background(count, connect(live).namespace(prefix)) for _ in range(4)]
    tokens = sorted(token for worker in workers for token in worker.result(CALL_SECONDS))
    item = keys.get("count")
    assert item is not None
    assert list(map(int, item.value.split())) == tokens


def test_a_released_lock_cannot_be_used(keys: Keys) -> None:
    with keys.lock("guard") as held:
        assert keys.txn(then=[Put("k", "1")], fence=held)
    assert held.lost is True
    for use in (held.check, held.__enter__, lambda: keys.put("k", "2", fence=held)):
        with pytest.raises(LockLost, match="'guard' is not held: it was released"):
            use()
    held.release()


@pytest.mark.parametrize("what", ["lease", "key"])
def test_a_block_whose_lock_was_lost_raises(keys: Keys, what: str) -> None:
    with pytest.raises(LockLost, match="'job' is not held"), keys.lock("job", ttl=60) as held:
        take_away(keys, what, held.key, held.lease.id)
    assert keys.lease_info(held.lease.id) is None


def test_a_loss_does_not_hide_the_exception_of_the_block(keys: Keys) -> None:
    def fail() -> None:
        with keys.lock("job") as held:
            keys.delete(held.key)
            raise KeyError

    with pytest.raises(KeyError):
        fail()


def test_threads_that_share_a_lock_have_their_own_fences(live: str, prefix: str) -> None:
    with Client(live, timeout=CALL_SECONDS) as client, contextlib.ExitStack() as first_block:
        keys = client.namespace(prefix)
        lock, entered, leave = keys.lock("shared", ttl=60), list[HeldLock](), list[bool]()

        def second() -> None:
            with lock as held:
                entered.append(held)
                until(lambda: leave)

        first = first_block.enter_context(lock)
        with pytest.raises(RuntimeError, match="not reentrant"):
            lock.__enter__()
        waiting = background(second)
        queued(keys, "shared", 2)
        keys.revoke_lease(first.lease.id)
        until(lambda: entered)
        with pytest.raises(LockLost):
            keys.put("k", "first", fence=first)
        with pytest.raises(LockLost):
            first_block.close()
        with pytest.raises(TimeoutError):
            keys.lock("shared").acquire(timeout=0)
        keys.put("k", "second", fence=entered[0])
        leave.append(True)
        waiting.result(CALL_SECONDS)


@pytest.mark.deadline(CALL_SECONDS)
async def test_tasks_that_share_a_lock_have_their_own_fences(live: str, prefix: str) -> None:
    async with AsyncClient(live, timeout=CALL_SECONDS) as client, contextlib.AsyncExitStack() as first_block:
        keys = client.namespace(prefix)
        lock, entered, leave = keys.lock("shared", ttl=60), asyncio.Event(), asyncio.Event()

        async def second() -> None:
            async with lock as held:
                entered.set()
                await leave.wait()
                await keys.put("k", "second", fence=held)

        first = await first_block.enter_async_context(lock)
        waiting = asyncio.create_task(second())
        await keys.revoke_lease(first.lease.id)
        await entered.wait()
        with pytest.raises(LockLost):
            await keys.put("k", "first", fence=first)
        with pytest.raises(LockLost):
            await first_block.aclose()
        leave.set()
        await waiting


def test_a_waiter_that_times_out_leaves_the_queue(keys: Keys) -> None:
    with keys.lock("give-up", ttl=600, timeout=0):
        for seconds in (0, 0.3):
            with (
                pytest.raises(TimeoutError, match=f"lock 'give-up' was not acquired within {seconds} s"),
                keys.lock("give-up", ttl=600, timeout=seconds),
            ):
                pytest.fail("the lock was held twice")
            queued(keys, "give-up", 1)


@pytest.mark.deadline(CALL_SECONDS)
async def test_a_waiter_that_is_cancelled_leaves_the_queue(live: str) -> None:
    async with AsyncClient(live, timeout=CALL_SECONDS) as client, client.lock("cancelled", ttl=600):
        waiting = asyncio.create_task(client.lock("cancelled", ttl=600).acquire())
        while await client.count("cancelled/") != 2:
            await asyncio.sleep(0.02)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert await client.count("cancelled/") == 1


@pytest.mark.parametrize("what", ["lease", "key"])
def test_a_waiter_that_loses_its_place_never_holds_the_lock(keys: Keys, what: str) -> None:
    lock = keys.lock("loser", ttl=60)
    with lock.acquire():
        second = background(lock.acquire)
        _, own = queued(keys, "loser", 2)
        third = background(lock.acquire)
        queued(keys, "loser", 3)
        take_away(keys, what, own.key, own.lease)
    with pytest.raises(LockLost):
        second.result(CALL_SECONDS)
    third.result(CALL_SECONDS).release()


def test_losing_the_lease_ends_the_wait(keys: Keys) -> None:
    with keys.lock("long", ttl=60):
        waiting = background(keys.lock("long", ttl=3).acquire)
        _, own = queued(keys, "long", 2)
        keys.revoke_lease(own.lease)
        with pytest.raises(LockLost):
            waiting.result(CALL_SECONDS)


@pytest.mark.parametrize("what", ["lease", "key"])
def test_a_holder_notices_its_loss_before_the_next_renewal(client: Client, keys: Keys, live: str, what: str) -> None:
    held = keys.lock("reported", ttl=600).acquire()
    # The watch would begin in the history that is compacted here.
    compact(client)
    assert not held.wait_lost(0.2)
    take_away(keys, what, held.key, held.lease.id)
    until(lambda: held.wait_lost(0), "waits without a timeout notice the loss")
    with pytest.raises(LockLost, match="its key was deleted"):
        held.check()
    held.release()
    wait_for_watchers(live, 0)


def test_a_release_ends_the_waits_of_other_threads(keys: Keys) -> None:
    with keys.lock("released", ttl=600) as held:
        waits = [background(held.wait_lost) for _ in range(2)]
        assert not held.wait_lost(0.05)
    assert all(wait.result(CALL_SECONDS) for wait in waits)


def test_waiting_for_a_lock_survives_compaction(keys: Keys, live: str) -> None:
    with compacting_before_the_next_watch(live) as watches, keys.lock("old", ttl=60):
        waiting = background(keys.lock("old", ttl=60).acquire)
        until(lambda: watches() == 2, "the waiter watches again")
        assert not waiting.done()
    waiting.result(CALL_SECONDS).release()


class Interrupted(BaseException):
    """Raised by the signal handler."""


def test_an_interrupted_wait_leaves_no_key_behind(live: str) -> None:
    def interrupt(*_: object) -> None:
        raise Interrupted

    def signal_when_queued() -> None:
        queued(other, "interrupted", 2)
        os.kill(os.getpid(), signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with Client(live, timeout=CALL_SECONDS) as other, other.lock("interrupted"):
            sender = background(signal_when_queued)
            with pytest.raises(Interrupted), Client(live, timeout=CALL_SECONDS) as client, client.lock("interrupted"):
                pytest.fail("the lock was held twice")
            sender.result(CALL_SECONDS)
            assert other.count("interrupted/") == 1
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_lock_shows_its_owner_without_becoming_data(keys):
    lock = keys.lock("named", ttl=600)
    assert lock.owner() is None
    with lock:
        assert lock.owner() == f"{socket.gethostname()}:{os.getpid()}"
    with keys.lock("named", ttl=600, owner="billing"):
        assert lock.owner() == "billing"
        assert list(keys.namespace(codec=codecs.TEXT).scan()) == []
