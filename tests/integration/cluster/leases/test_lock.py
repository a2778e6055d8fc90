"""A lock is never held twice, even if the leader is killed.

Guarantees: exclusive-locks.
"""

import asyncio
import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import grpc.aio
import pytest

from raftkv.client import AsyncClient, ClientError, HeldLock, Key, LockLost, OutcomeUnknown, Put
from raftkv.pb import v3lock_pb2
from tests.support.programs.processes import Cluster, cluster

TIMEOUT_SECONDS = 300.0


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("lock"), 3) as running:
        yield running


class Holder:
    """Records whether the lock is held, and all fencing tokens in order."""

    def __init__(self) -> None:
        self.held = False
        self.tokens: list[int] = []

    @contextlib.contextmanager
    def holding(self, token: int) -> Iterator[None]:
        assert not self.held, "the lock is held twice"
        assert not self.tokens or token > self.tokens[-1], "the fencing token did not increase"
        self.tokens.append(token)
        self.held = True
        try:
            yield
        finally:
            self.held = False


async def fenced_work(client: AsyncClient, key: str | bytes, token: int) -> None:
    """Write a key, on condition that the caller's lock key still has this fencing token."""
    with contextlib.suppress(OutcomeUnknown):
        assert await client.txn(when=[Key(key).create_revision == token], then=[Put("work", "done")])
    await asyncio.sleep(0.05)


async def hold_by_service(client: AsyncClient, endpoint: str, holder: Holder) -> None:
    """Acquire the lock through the Lock service of one member."""
    async with grpc.aio.insecure_channel(endpoint) as channel, client.lease(8) as lease:
        lock = channel.unary_unary(
            "/v3lockpb.Lock/Lock",
            request_serializer=v3lock_pb2.LockRequest.SerializeToString,
            response_deserializer=v3lock_pb2.LockResponse.FromString,
        )
        granted = await lock(v3lock_pb2.LockRequest(name=b"served", lease=lease.id), timeout=TIMEOUT_SECONDS)
        kv = await client.get(granted.key)
        assert kv is not None
        with holder.holding(kv.create_revision):
            await fenced_work(client, granted.key, kv.create_revision)
            lease.check()


async def hold_by_client(client: AsyncClient, endpoint: str, holder: Holder) -> None:
    """Acquire the lock with the client, through any member."""
    async with client.lock("lock", ttl=8) as lock:
        with holder.holding(lock.token):
            await fenced_work(client, lock.key, lock.token)
            lock.check()


type Hold = Callable[[AsyncClient, str, Holder], Awaitable[None]]


async def work(hold: Hold, endpoints: list[str], place: int, holder: Holder) -> None:
    """Hold the lock four times. After an error, use the next member."""
    async with AsyncClient([*endpoints[place:], *endpoints[:place]], timeout=20.0) as client:
        held = 0
        while held < 4:
            try:
                await hold(client, endpoints[place % len(endpoints)], holder)
                held += 1
            except grpc.aio.AioRpcError, ClientError:
                place += 1
                await asyncio.sleep(0.1)


@pytest.mark.parametrize("hold", [hold_by_service, hold_by_client])
async def test_a_lock_is_never_held_twice(hold: Hold, three: Cluster) -> None:
    holder = Holder()
    endpoints = [member.endpoint for member in three.members]
    workers = [asyncio.create_task(work(hold, endpoints, place % 3, holder)) for place in range(4)]
    while len(holder.tokens) < 6:
        await asyncio.sleep(0.05)
        for worker in workers:
            # A failed worker reports its error here.
            assert not worker.done() or worker.exception() is None
    leader = await asyncio.to_thread(three.leader)
    leader.kill()
    leader.start()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await asyncio.gather(*workers)
    assert len(holder.tokens) >= 16
    await asyncio.to_thread(three.wait_ready, leader)


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_a_lock_of_etcdctl_is_never_held_twice(three: Cluster, tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    journal.touch()
    script = f"echo in >> {journal}; sleep 0.3; echo out >> {journal}"
    command = ["etcdctl", "--endpoints", three.endpoints, "lock", "etcdctl-lock", "--", "sh", "-c", script]
    environment = {**os.environ, "ETCDCTL_API": "3"}
    running = [
        subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        for _ in range(8)
    ]
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while journal.read_text().count("out") < 2 and time.monotonic() < deadline:
            time.sleep(0.05)
        leader = three.leader()
        leader.kill()
        leader.start()
        three.wait_ready(leader)
        for process in running:
            process.wait(max(1.0, deadline - time.monotonic()))
    finally:
        for process in running:
            process.kill()
            process.wait()
    lines = journal.read_text().split()
    assert lines == ["in", "out"] * (len(lines) // 2)
    assert len(lines) == 16


def check_for(held: HeldLock, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        held.check()
        time.sleep(0.05)


def test_a_lock_has_a_timeout_and_reports_its_loss(three: Cluster) -> None:
    with three.client() as first, three.client() as second:
        held = first.lock("waited", ttl=6).acquire()
        with pytest.raises(TimeoutError), second.lock("waited", timeout=0.5):
            raise AssertionError("the lock is held twice")
        assert second.range(prefix="waited/").count == 1
        kv = second.get(held.key)
        assert kv is not None
        assert kv.create_revision == held.token
        held.check()
        second.revoke_lease(kv.lease)
        with second.lock("waited", timeout=TIMEOUT_SECONDS) as next_held:
            assert next_held.token > held.token
        with pytest.raises(LockLost):
            check_for(held, seconds=TIMEOUT_SECONDS)
