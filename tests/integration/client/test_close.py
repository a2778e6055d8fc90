"""`close` withdraws what only waits and what has ended, but nothing that may be in use."""

import asyncio
import contextlib
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, Closed, LockLost, Lost, Namespace
from raftkv.client._async import claims as async_claims
from raftkv.client._sync import claims as sync_claims
from tests.integration.client import programs
from tests.integration.client.programs import WAIT_SECONDS, run, services, started
from tests.integration.client.streams import background, queued
from tests.support.programs import stand_in
from tests.support.programs.processes import cluster

PATIENT = """
from raftkv.client._async import claims as asynchronous
from raftkv.client._sync import claims as blocking
for claims in (asynchronous, blocking):
    claims.CLOSE_SECONDS, claims.GRACE_SECONDS = 60, 30
"""
"""Code that lets `close` succeed on a loaded machine."""


@pytest.fixture
def others(live: str, prefix: str) -> Iterator[Namespace[bytes]]:
    """The test's namespace, as another client sees it."""
    with Client(live, timeout=WAIT_SECONDS) as client:
        yield client.namespace(prefix)


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `close` succeed on a loaded machine. tests/unit/client/test_close.py checks its time limit."""
    for claims in (async_claims, sync_claims):
        monkeypatch.setattr(claims, "CLOSE_SECONDS", WAIT_SECONDS)


def candidates(keys: Namespace[bytes]) -> list[bytes]:
    return [item.value for item in keys.range(prefix="job/", sort_by="create_revision")]


WAYS = [
    ("plain", signal.SIGINT),
    ("plain", signal.SIGTERM),
    ("break", signal.SIGUSR1),
    ("exception", signal.SIGUSR1),
    ("variable", signal.SIGINT),
    ("variable-break", signal.SIGUSR1),
]


@pytest.mark.parametrize(
    ("program", "way", "number"),
    [
        *(("with_threads", *way) for way in WAYS),
        ("with_threads", "daemon-thread", signal.SIGTERM),
        ("with_threads", "handler-closes", signal.SIGTERM),
        *(("with_asyncio", *way) for way in WAYS),
        ("with_asyncio", "task", signal.SIGTERM),
        ("with_asyncio", "task-cancelled", signal.SIGTERM),
        ("with_asyncio", "task-cancelled-awaited", signal.SIGTERM),
    ],
)
def test_a_service_that_stops_is_neither_leader_nor_candidate(
    live: str, prefix: str, others: Namespace[bytes], program: str, way: str, number: int
) -> None:
    def stop(process: subprocess.Popen[str], number: int) -> list[bytes]:
        process.send_signal(number)
        process.wait(WAIT_SECONDS)
        return candidates(others)

    forked = stand_in.program(programs.__name__, (services.__name__,))
    with contextlib.ExitStack() as stack:
        copies = []
        for name in "abc":
            code = f"{PATIENT}\nfrom {services.__name__} import *\n{program}(*{(live, prefix, name, way)!r})"
            copies.append(stack.enter_context(started("-IS", str(forked), code)))
            queued(others, "job", len(copies))
        first, second, third = copies
        assert first.stdout.readline() == "leading\n"
        assert stop(second, signal.SIGINT if number == signal.SIGUSR1 else number) == [b"a", b"c"]
        assert stop(first, number) == [b"c"]
        assert third.stdout.readline() == "leading\n"
        assert stop(third, number) == []


def test_waiters_are_withdrawn_and_holders_stay(
    connect: Callable[..., Client], live: str, prefix: str, others: Namespace[bytes]
) -> None:
    client = connect(live)
    keys, waiters = client.namespace(prefix), sync_claims.MAX_REVOCATIONS + 3
    held, term = keys.lock("lock", ttl=600).acquire(), keys.election("job", ttl=600).campaign("leader")
    terms = keys.election("stepped", ttl=600).terms("leader")
    next(terms)
    keys.put("leased", "", ttl=600)
    waits = [background(keys.lock("lock", ttl=600).acquire) for _ in range(waiters)]
    waits.append(background(keys.election("job", ttl=600).campaign, "candidate"))
    queued(others, "lock", 1 + waiters)
    queued(others, "job", 2)
    client.close()
    assert [item.lease for item in others.scan("lock/")] == [held.lease.id]
    assert (candidates(others), others.count("stepped/"), others.count("leased")) == ([b"leader"], 1, 1)
    assert all(isinstance(wait.exception(WAIT_SECONDS), Closed | Lost) for wait in waits)
    held.release()
    term.release()
    terms.close()
    assert list(others.keys()) == ["leased"]


@pytest.mark.parametrize("block", ["loop", "lock", "term-after-its-loop"])
def test_a_block_in_another_thread_keeps_its_key_until_it_ends(
    live: str, prefix: str, others: Namespace[bytes], block: str
) -> None:
    client, entered, finished = Client(live, timeout=WAIT_SECONDS), threading.Event(), threading.Event()
    terms = client.election(prefix + "job", ttl=600).terms("")

    def work() -> None:
        entered.set()
        finished.wait(WAIT_SECONDS)

    def run_block() -> None:
        if block == "loop":
            for _ in terms:
                work()
        with client.lock(prefix + "job", ttl=600) if block == "lock" else next(iter(terms)):
            work()

    running = background(run_block)
    assert entered.wait(WAIT_SECONDS)
    client.close()
    client.close()
    assert len(candidates(others)) == 1
    finished.set()
    assert isinstance(running.exception(WAIT_SECONDS), Closed | Lost)
    assert candidates(others) == []


def test_closing_inside_a_block_keeps_its_key_until_it_ends(live: str, prefix: str, others: Namespace[bytes]) -> None:
    client = Client(live, timeout=WAIT_SECONDS)
    with pytest.raises(LockLost), client.lock(prefix + "lock", ttl=600):  # noqa: PT012
        for _ in client.election(prefix + "job", ttl=600).terms(""):
            client.close()
            assert others.count() == 2
            break
        assert others.count() == 1
    assert others.count() == 0


@pytest.mark.parametrize("closing", [False, True])
async def test_a_cancelled_loop_keeps_its_term_while_it_cleans_up(
    live: str, prefix: str, others: Namespace[bytes], closing: bool
) -> None:
    client, entered, finished = AsyncClient(live, timeout=WAIT_SECONDS), asyncio.Event(), asyncio.Event()

    async def lead() -> None:
        terms = client.election(prefix + "job", ttl=600).terms("")
        async with contextlib.aclosing(terms) if closing else contextlib.nullcontext():
            async for _ in terms:
                try:
                    entered.set()
                    await asyncio.Event().wait()
                finally:
                    await finished.wait()

    job = asyncio.create_task(lead())
    await entered.wait()
    job.cancel()
    await client.close()
    assert len(candidates(others)) == 1
    finished.set()
    await asyncio.wait([job])
    if not closing:
        await client.close()
    assert candidates(others) == []


def test_a_child_withdraws_nothing_that_it_inherited(live: str, prefix: str) -> None:
    run(services.closing_in_a_child, live, prefix, first=PATIENT)


@pytest.mark.parametrize("fault", ["none", "frozen", "killed"])
def test_closing_logs_in_again_and_outlasts_an_outage(
    connect: Callable[..., Client], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    with cluster(tmp_path, 1, "--bcrypt-cost", "4") as running:
        password, auth = "s3cret", connect(running.endpoints).auth
        auth.add_user("root", password)
        auth.add_role("root")
        auth.grant_role("root", "root")
        auth.enable()
        client, other = (connect(running.endpoints, user="root", password=password) for _ in range(2))
        other.election("job", ttl=600).campaign("leader")
        waiting = background(client.election("job", ttl=600).campaign, "candidate")
        queued(other, "job", 2)
        if fault != "none":
            # Restore the time limit, which must expire.
            monkeypatch.undo()
            running.members[0].signal(signal.SIGSTOP if fault == "frozen" else signal.SIGKILL)
        client.close()
        assert isinstance(waiting.exception(WAIT_SECONDS), Closed | Lost)
        assert fault != "none" or candidates(other) == [b"leader"]
