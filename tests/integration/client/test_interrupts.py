"""Exceptions from signal handlers, cancellation and `close` leave nothing held, and end nothing silently.

Guarantees: safe-client.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, Closed, Lost, Put, rpcs
from tests.integration.client.programs import WAIT_SECONDS, eventually, interrupts, lifetime, run
from tests.support.programs.servers import serve


@pytest.mark.parametrize("count", [100, pytest.param(5000, marks=pytest.mark.soak)])
def test_nothing_stays_held_after_exceptions_at_random_moments(live: str, prefix: str, count: int) -> None:
    # grpcio logs that it is running during the final fork.
    run(interrupts.at_random, live, prefix, count, quiet=False, seconds=800)


def test_nothing_stays_held_after_an_exception_anywhere_in_the_client(prefix: str, tmp_path: Path) -> None:
    # In a store that other tests have filled, each snapshot would take longer, and have more places to interrupt.
    with serve("raftkv", tmp_path) as endpoint:
        run(interrupts.in_client, endpoint, prefix, str(tmp_path / "snapshot"))


def test_an_exception_anywhere_in_a_call_arrives_and_blocks_no_other_thread(live: str, prefix: str) -> None:
    run(interrupts.in_grpc, live, prefix)


def test_an_interrupted_reader_of_a_watch_loses_no_event(live: str, prefix: str) -> None:
    run(interrupts.in_watch, live, prefix)


def test_nothing_stays_held_after_a_cancellation_at_any_await(live: str, prefix: str) -> None:
    run(interrupts.cancelled, live, prefix)


@pytest.mark.parametrize("program", [lifetime.dropped, lifetime.dropped_in_loop, lifetime.dropped_after_loop])
def test_clients_that_are_not_closed_leave_no_threads_or_descriptors(live: str, prefix: str, program: Callable) -> None:
    # `grpc.aio` may log that a call has ended after its event loop.
    run(program, live, prefix, quiet=program is not lifetime.dropped_after_loop)


def test_a_process_with_open_clients_exits_silently(live: str, prefix: str) -> None:
    run(lifetime.exits, live, prefix, seconds=WAIT_SECONDS)


def test_an_async_client_serves_event_loops_in_turn_and_at_once(live: str, prefix: str) -> None:
    client = AsyncClient(live, timeout=WAIT_SECONDS)

    async def request(key: str) -> None:
        async with client.watch(key) as watch, client.lock(prefix + "lock", ttl=60) as held:
            assert await client.put(key, "", fence=held) == (await watch.next(WAIT_SECONDS)).revision

    def in_new_loop(number: int) -> None:
        """Run a request as Django does under WSGI."""
        with asyncio.Runner() as runner:
            runner.run(request(f"{prefix}{number}"))

    in_new_loop(0)
    with asyncio.Runner() as lasting, ThreadPoolExecutor(4) as pool:
        kept = lasting.run(client.lock(prefix + "kept", ttl=600).acquire())
        list(pool.map(in_new_loop, range(12)))
        lasting.run(client.put(prefix, "", fence=kept))
        lasting.run(client.close())
    with pytest.raises(Closed):
        in_new_loop(0)


def test_closing_a_client_makes_all_waits_and_iterations_raise(
    connect: Callable[..., Client], live: str, prefix: str
) -> None:
    client, other = connect(live), connect(live).namespace(prefix)
    keys = client.namespace(prefix)
    for batch in range(30):
        other.txn(then=[Put(f"many/{batch}-{number}", bytes(1000)) for number in range(100)])
    other.lock("lock", ttl=60).acquire()
    other.election("election", ttl=60).campaign("other")
    watch, mirror, lease = keys.watch("quiet"), keys.mirror("quiet/"), keys.lease(600)
    held = keys.lock("own", ttl=60).acquire()
    iterations = [
        keys.scan("many/"),
        keys.keys("many/"),
        keys.pages(prefix="many/"),
        client.call_stream(rpcs.SNAPSHOT, rpcs.SNAPSHOT.request()),
    ]
    endless = [keys.election("election").observe(), mirror.views()]
    for iteration in iterations + endless:
        next(iteration)
    waits = [
        lambda: list(watch),
        keys.lock("lock", ttl=60).acquire,
        lambda: keys.election("election", ttl=60).campaign("me"),
        lambda: list(keys.election("election", ttl=60).terms("me")),
        mirror.wait_changed,
        *(lambda iteration=iteration: list(iteration) for iteration in endless),
    ]
    with ThreadPoolExecutor(len(waits) + 2) as threads:
        waiting = [threads.submit(wait) for wait in waits]
        losses = [threads.submit(handle.wait_lost) for handle in (lease, held)]
        try:
            eventually(lambda: other.count("lock/") + other.count("election/") == 5, lambda: "not all are waiting")
        finally:
            client.close()
        for future in waiting:
            assert isinstance(future.exception(WAIT_SECONDS), Closed | Lost), future
        assert [future.result(WAIT_SECONDS) for future in losses] == [True, True]
    for iteration in iterations:
        with pytest.raises(Closed):
            list(iteration)
