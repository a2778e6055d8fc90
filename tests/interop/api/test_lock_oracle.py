"""The Lock and Election services compared with etcd, step by step: both return the same responses and errors, and wait
at the same points.

Guarantees: etcd-responses.
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager

import grpc
import grpc.aio
import pytest
from google.protobuf.message import Message

from raftkv.client import AsyncClient
from raftkv.pb import v3election_pb2 as election
from raftkv.pb import v3lock_pb2 as lock
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import cluster
from tests.support.programs.servers import KINDS, serve

LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
TIMEOUT_SECONDS = 120.0
NAME, A, B, C = b"name", 0xA1, 0xB2, 0xC3
ANSWERS = {
    "Lock": lock.LockResponse,
    "Unlock": lock.UnlockResponse,
    "Campaign": election.CampaignResponse,
    "Proclaim": election.ProclaimResponse,
    "Leader": election.LeaderResponse,
    "Observe": election.LeaderResponse,
    "Resign": election.ResignResponse,
}


class Caller:
    """Calls the methods of a server, and records the responses."""

    def __init__(self, channel: grpc.aio.Channel, client: AsyncClient) -> None:
        self.channel = channel
        self.client = client
        self.recorded_calls: list[str] = []

    def call(self, path: str, request: Message) -> asyncio.Task[Message]:
        """Start a call. IDs are removed from the response, because they differ between servers."""
        method = self.channel.unary_unary(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=ANSWERS[path.rpartition("/")[2]].FromString,
        )

        async def run() -> Message:
            answer: Message = await method(request, timeout=TIMEOUT_SECONDS)
            return without_ids(answer)

        return asyncio.ensure_future(run())

    async def record(self, answer: Awaitable[Message]) -> None:
        """Record a response or an error."""
        try:
            self.recorded_calls.append(str(await answer))
        except grpc.aio.AioRpcError as error:
            self.recorded_calls.append(f"{error.code().name}: {error.details()}")

    async def wait_queued(self, key: bytes) -> None:
        """Wait until a key is in the queue."""
        while await self.client.get(key) is None:
            await asyncio.sleep(0.02)

    def lock(self, lease: int, name: bytes = NAME) -> asyncio.Task[Message]:
        return self.call(LOCK + "Lock", lock.LockRequest(name=name, lease=lease))

    def unlock(self, key: bytes) -> asyncio.Task[Message]:
        return self.call(LOCK + "Unlock", lock.UnlockRequest(key=key))

    def campaign(self, lease: int, value: bytes) -> asyncio.Task[Message]:
        return self.call(ELECTION + "Campaign", election.CampaignRequest(name=NAME, lease=lease, value=value))

    def proclaim(self, key: election.LeaderKey, value: bytes) -> asyncio.Task[Message]:
        return self.call(ELECTION + "Proclaim", election.ProclaimRequest(leader=key, value=value))

    def resign(self, key: election.LeaderKey) -> asyncio.Task[Message]:
        return self.call(ELECTION + "Resign", election.ResignRequest(leader=key))

    def leader(self, name: bytes = NAME) -> asyncio.Task[Message]:
        return self.call(ELECTION + "Leader", election.LeaderRequest(name=name))


def without_ids(answer: Message) -> Message:
    header = answer.header  # type: ignore[attr-defined]
    header.cluster_id = header.member_id = header.raft_term = 0
    return answer


@asynccontextmanager
async def connect(endpoint: str) -> AsyncIterator[Caller]:
    async with grpc.aio.insecure_channel(endpoint) as channel, AsyncClient(endpoint) as client:
        for lease in (A, B, C):
            await client.lease(600, lease_id=lease)
        yield Caller(channel, client)


async def use_locks(caller: Caller) -> None:
    await caller.record(caller.lock(99))
    await caller.record(caller.lock(A))
    await caller.record(caller.lock(A))
    second = caller.lock(B)
    await caller.wait_queued(b"name/b2")
    third = caller.lock(C)
    await caller.wait_queued(b"name/c3")
    assert not second.done()
    await caller.record(caller.unlock(b"name/a1"))
    await caller.record(second)
    assert not third.done()
    # Revoking its lease removes the second key from the queue.
    await caller.client.revoke_lease(B)
    await caller.record(third)
    await caller.record(caller.unlock(b"name/b2"))
    await caller.record(caller.unlock(b"name/c3"))
    await caller.record(caller.lock(C, b""))
    await caller.record(caller.unlock(b""))


async def use_elections(caller: Caller) -> None:
    await caller.record(caller.leader())
    await caller.record(caller.campaign(99, b"nobody"))
    await caller.record(caller.campaign(A, b"first"))
    await caller.record(caller.leader())
    second = caller.campaign(B, b"second")
    await caller.wait_queued(b"name/b2")
    kv = await caller.client.get("name/a1")
    assert kv is not None
    key = election.LeaderKey(name=NAME, key=kv.key.encode(), rev=kv.create_revision, lease=A)
    await caller.record(caller.proclaim(key, b"again"))
    await caller.record(caller.leader())
    await caller.record(caller.campaign(A, b"a third time"))
    await caller.record(caller.leader())
    assert not second.done()
    await caller.record(caller.resign(key))
    await caller.record(second)
    await caller.record(caller.leader())
    await caller.record(caller.proclaim(key, b"too late"))
    await caller.record(caller.resign(key))
    await caller.record(caller.call(ELECTION + "Proclaim", election.ProclaimRequest(value=b"x")))
    await caller.record(caller.call(ELECTION + "Resign", election.ResignRequest()))
    without_key = election.LeaderKey(name=NAME, lease=A)
    await caller.record(caller.proclaim(without_key, b"x"))
    await caller.record(caller.resign(without_key))
    await caller.record(caller.leader(b"other"))


async def recorded_calls(endpoint: str, scenario: Callable[[Caller], Awaitable[None]]) -> list[str]:
    async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
        await scenario(caller)
        return caller.recorded_calls


@required
@pytest.mark.parametrize("scenario", [use_locks, use_elections])
def test_responses_match_etcd(
    scenario: Callable[[Caller], Awaitable[None]], tmp_path_factory: pytest.TempPathFactory
) -> None:
    responses = []
    for kind in ("etcd", "raftkv"):
        with serve(kind, tmp_path_factory.mktemp(kind)) as endpoint:
            responses.append(asyncio.run(recorded_calls(endpoint, scenario)))
    assert responses[1] == responses[0]


@pytest.fixture(params=KINDS)
def endpoint(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve(request.param, tmp_path_factory.mktemp("lock")) as live:
        yield live


async def test_observers_see_every_leader(endpoint: str) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
        method = caller.channel.unary_stream(
            ELECTION + "Observe",
            request_serializer=election.LeaderRequest.SerializeToString,
            response_deserializer=election.LeaderResponse.FromString,
        )
        leaders = aiter(method(election.LeaderRequest(name=NAME)))
        await caller.campaign(A, b"first")
        assert (await anext(leaders)).kv.value == b"first"
        second = caller.campaign(B, b"second")
        await caller.wait_queued(b"name/b2")
        kv = await caller.client.get("name/a1")
        assert kv is not None
        key = election.LeaderKey(name=NAME, key=kv.key.encode(), rev=kv.create_revision, lease=A)
        await caller.proclaim(key, b"again")
        assert (await anext(leaders)).kv.value == b"again"
        await caller.resign(key)
        await second
        assert (await anext(leaders)).kv.value == b"second"
        # After the last leader has gone, the observer must still see the next one.
        await caller.client.revoke_lease(B)
        await caller.campaign(C, b"third")
        assert (await anext(leaders)).kv.value == b"third"


async def test_observers_see_every_proclaimed_value(endpoint: str) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
        await caller.campaign(A, b"first")
        kv = await caller.client.get("name/a1")
        assert kv is not None
        key = election.LeaderKey(name=NAME, key=kv.key.encode(), rev=kv.create_revision, lease=A)
        method = caller.channel.unary_stream(
            ELECTION + "Observe",
            request_serializer=election.LeaderRequest.SerializeToString,
            response_deserializer=election.LeaderResponse.FromString,
        )
        leaders = aiter(method(election.LeaderRequest(name=NAME)))
        versions = [(await anext(leaders)).kv.version]
        # The calls are concurrent, so that many are applied together.
        await asyncio.gather(*(caller.proclaim(key, b"%d" % number) for number in range(50)))
        versions += [(await anext(leaders)).kv.version for _ in range(50)]
        assert versions == list(range(1, 52))


@pytest.mark.parametrize("kind", ["lock", "campaign"])
async def test_an_expired_lease_never_gets_the_lock(kind: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    """etcd 3.4 grants the lock."""

    with serve("raftkv", tmp_path_factory.mktemp("lock")) as endpoint:
        async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
            await (caller.lock(A) if kind == "lock" else caller.campaign(A, b"first"))
            second = caller.lock(B) if kind == "lock" else caller.campaign(B, b"second")
            await caller.wait_queued(b"name/b2")
            await caller.client.revoke_lease(B)
            await caller.client.delete("name/a1")
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await second
            expected = {"lock": "mutex: session is expired", "campaign": "election: not leader"}[kind]
            assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.UNKNOWN, expected)


async def test_waiting_calls_end_when_the_server_stops(tmp_path_factory: pytest.TempPathFactory) -> None:
    with cluster(tmp_path_factory.mktemp("lock"), 1) as running:
        [member] = running.members
        async with asyncio.timeout(TIMEOUT_SECONDS), connect(member.endpoint) as caller:
            await caller.lock(A)
            second = caller.lock(B)
            await caller.wait_queued(b"name/b2")
            member.signal(signal.SIGTERM)
            with pytest.raises(grpc.aio.AioRpcError) as ended:
                await second
            assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
        assert member.wait() == 0


async def test_a_cancelled_call_leaves_the_queue(endpoint: str) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
        await caller.lock(A)
        second = caller.lock(B)
        await caller.wait_queued(b"name/b2")
        second.cancel()
        while await caller.client.get("name/b2") is not None:
            await asyncio.sleep(0.05)
        third = caller.lock(C)
        await caller.wait_queued(b"name/c3")
        await caller.unlock(b"name/a1")
        await third


async def test_a_call_without_a_lease_gets_one_of_60_seconds(endpoint: str) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS), connect(endpoint) as caller:
        answer = await caller.lock(0)
        assert isinstance(answer, lock.LockResponse)
        kv = await caller.client.get(answer.key)
        assert kv is not None
        assert answer.key == b"name/%x" % kv.lease
        assert (await caller.client.lease_info(kv.lease)).ttl == 60
