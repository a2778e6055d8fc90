"""Services that run the guide's loop over `terms`, and are stopped in different ways.

SIGUSR1 ends the loop from within its body. The leases outlast any test, so no key disappears by expiring.
"""

import asyncio
import contextlib
import signal
import sys
import threading
from collections.abc import AsyncIterable, Iterable
from typing import Any

from raftkv.client import AsyncClient, AsyncTerm, Client, ClientError, Term
from tests.integration.client.programs import WAIT_SECONDS, eventually
from tests.integration.client.programs.forks import in_child

TTL = 600
_asked_to_end: list[object] = []


def _prepare() -> None:
    signal.signal(signal.SIGUSR1, lambda *_: _asked_to_end.append(True))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())


def _should_break(way: str) -> bool:
    if _asked_to_end and way.endswith("exception"):
        raise ArithmeticError
    return bool(_asked_to_end)


def _lead(terms: Iterable[Term[bytes]], way: str) -> None:
    for term in terms:
        print("leading", flush=True)
        with contextlib.suppress(ClientError):
            while not term.wait_lost(timeout=0.1) and not _asked_to_end:
                pass
        if _should_break(way):
            break


def with_threads(endpoint: str, prefix: str, name: str, way: str) -> None:
    """Campaign with `Client`."""
    _prepare()
    client = Client(endpoint, timeout=WAIT_SECONDS)
    election = client.election(prefix + "job", ttl=TTL)

    def lead_until_closed() -> None:
        with contextlib.suppress(ClientError):
            _lead(election.terms(name), way)

    def close_and_exit(*_: Any) -> None:
        client.close()
        sys.exit()

    with contextlib.suppress(KeyboardInterrupt, ArithmeticError), client:
        if way == "daemon-thread":
            threading.Thread(target=lead_until_closed, daemon=True).start()
            while True:
                threading.Event().wait(0.1)
        elif way == "handler-closes":
            signal.signal(signal.SIGTERM, close_and_exit)
        if way.startswith("variable"):
            terms = election.terms(name)
            _lead(terms, way)
            return
        for term in election.terms(name):
            _lead([term], way)
            if _asked_to_end:
                break


async def _lead_async(terms: AsyncIterable[AsyncTerm[bytes]], way: str) -> None:
    async for term in terms:
        await _work(term)
        if _should_break(way):
            break


async def _work(term: AsyncTerm[bytes]) -> None:
    print("leading", flush=True)
    with contextlib.suppress(ClientError):
        while not await term.wait_lost(timeout=0.1) and not _asked_to_end:
            pass


async def _serve(endpoint: str, prefix: str, name: str, way: str) -> None:
    async with AsyncClient(endpoint, timeout=WAIT_SECONDS) as client:
        election = client.election(prefix + "job", ttl=TTL)

        async def lead() -> None:
            async for term in election.terms(name):
                await _work(term)
                if _should_break(way):
                    break

        if way.startswith("variable"):
            terms = election.terms(name)
            await _lead_async(terms, way)
        elif way.startswith("task"):
            stopped, job = asyncio.Event(), asyncio.create_task(lead())
            job.add_done_callback(lambda _: job.cancelled() or job.exception())
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
            await stopped.wait()
            if "cancelled" in way:
                job.cancel()
            if "awaited" in way:
                await asyncio.wait([job])
        else:
            await lead()


def with_asyncio(endpoint: str, prefix: str, name: str, way: str) -> None:
    """Campaign with `AsyncClient`."""
    _prepare()
    with contextlib.suppress(KeyboardInterrupt, ArithmeticError):
        asyncio.run(_serve(endpoint, prefix, name, way))


def closing_in_a_child(endpoint: str, prefix: str) -> None:
    """Fork with a waiter and a loop that has ended, both before and after the parent has closed the client."""
    client, other = Client(endpoint, timeout=WAIT_SECONDS), Client(endpoint, timeout=WAIT_SECONDS)
    terms, held = client.election(prefix + "job", ttl=TTL).terms(""), client.lock(prefix + "lock", ttl=TTL).acquire()
    for _ in terms:
        break

    def wait() -> None:
        with contextlib.suppress(ClientError):
            client.lock(prefix + "lock", ttl=TTL).acquire()

    def close() -> None:
        client.close()
        terms.close()
        with contextlib.suppress(ClientError):
            held.release()

    (waiter := threading.Thread(target=wait, daemon=True)).start()
    eventually(lambda: other.count(prefix) == 3, lambda: list(other.keys(prefix)))
    assert (in_child(close), other.count(prefix)) == (0, 3)
    client.close()
    waiter.join()
    assert (in_child(close), list(other.keys(prefix))) == (0, [held.key])
    other.close()
