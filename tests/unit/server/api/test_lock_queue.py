"""Locks and elections on a member whose proposals are applied when the test says so."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Callable, Coroutine
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import LONG_READS, Limits
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2, v3election_pb2, v3lock_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import Entry, EntryKind
from raftkv.replica.api import ReplicaApi
from raftkv.replica.auth.proposal_check import ProposalCheck
from raftkv.replica.driver import proposals as p
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.server.api import lock_queue
from raftkv.server.api.election import ElectionService
from raftkv.server.api.lease import LeaseService
from raftkv.server.api.lock import EXPIRED, LockService
from raftkv.server.api.messages import RequestLimits
from raftkv.store.auth import Caller
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.store.watch import WatchHub, WatchStream
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import read_scheduler, unlimited_account, unlimited_budget
from tests.support.builders.store_steps import apply_put
from tests.support.serving import call_context

BOUND_SECONDS = 90.0

pytestmark = pytest.mark.deadline(BOUND_SECONDS)
A, B = 0xA, 0xB


class Member:
    """The components of a replica that the services use. `commit` applies all proposals in one batch."""

    def __init__(self, max_watch_bytes: int = UNLIMITED) -> None:
        self.headers = HeaderEncoder(1, 1)
        self.rng = random.Random(1)
        loop = asyncio.get_running_loop()
        self.proposals = p.Proposals(loop, 1, random.Random(1), timeout_seconds=7.0, memory=unlimited_budget())
        self.store = Store(Backend())
        self.hub = WatchHub(
            self.store,
            lambda revision: self.headers.encode(revision, 1),
            rng=random.Random(7),
            memory=MemoryBudget(Limits(max_watch_bytes)),
        )
        self.state = ReplicatedState(
            self.store, Membership(self.store), Responder(self.proposals, self.headers, scheduler=read_scheduler())
        )
        self.proposed = asyncio.Event()
        self.quota_bytes = 1 << 30
        self.scheduler = read_scheduler()
        self.leases = SimpleNamespace(min_ttl_seconds=2, unused_id=lambda: 1)
        self.consensus = self.status = self.quota = self
        self.prepare = self.proposals.prepare
        self.proposal_check = ProposalCheck(self.state, self, self, self.scheduler)

    def propose(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        return self.submit(self.prepare(operation, request, caller))

    def submit(self, proposal: p.Proposal) -> asyncio.Future[list[bytes]]:
        self.proposed.set()
        return self.proposals.add(proposal)

    async def admit(self, cost_bytes: int) -> None:
        if cost_bytes > self.quota_bytes:
            raise errors.NoSpace

    def header(self, revision: int) -> bytes:
        return self.headers.encode(revision, 1)

    async def linearizable(self) -> None:
        """Return immediately, because everything committed is applied."""

    def commit(self) -> None:
        batches: list[bytes] = []
        self.proposals.submit_batch(1, 1 << 20, batches.append)
        finish(self.state.apply(Entry(1, self.state.index + 1, EntryKind.NORMAL, batches[0])))
        finish(self.hub.notify())
        self.proposed.clear()

    async def do(self, operation: str, request: Any) -> None:
        future = self.propose(operation, request.SerializeToString())
        self.commit()
        await future

    def install(self, store: Store) -> None:
        """Replace the store, as installing a snapshot does."""
        self.state.restore(store, LeaseStore(store))
        self.hub.store_replaced()

    def use_up_watch_limit(self, most: int) -> None:
        """Create watchers until the limit is reached, then fail if more than `most` others are opened."""
        client = self.hub.open(lambda: None)
        while not self.hub.memory.watchers_full:
            client.create(rpc_pb2.WatchCreateRequest(key=b"k"))
            client.take()
        tries = itertools.count(1)
        open_stream = self.hub.open

        def opened(ready: Callable[[], None]) -> WatchStream:
            assert next(tries) <= most, "it retries without a pause and blocks the event loop"
            return open_stream(ready)

        self.hub.open = opened  # type: ignore[method-assign]

    def replica(self) -> ReplicaApi:
        return cast(ReplicaApi, self)


async def begin(member: Member, call: AsyncIterator[bytes]) -> asyncio.Task[bytes]:
    """Start a call and wait until it proposes something."""

    async def first() -> bytes:
        return await anext(call)

    task = asyncio.ensure_future(first())
    await member.proposed.wait()
    return task


async def begin_unary(member: Member, call: Coroutine[Any, Any, list[bytes]]) -> asyncio.Task[list[bytes]]:
    task = asyncio.create_task(call)
    await member.proposed.wait()
    return task


async def two_participants(member: Member) -> tuple[v3lock_pb2.LockResponse, asyncio.Task[list[bytes]]]:
    """Return the response of A, which holds a lock, and the call of B, which waits for it."""
    service = LockService(member.replica(), RequestLimits())
    for lease_id in (A, B):
        await member.do("lease_grant", rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=60))
    first = await begin(
        member, service.lock(v3lock_pb2.LockRequest(name=b"n", lease=A).SerializeToString(), call_context())
    )
    member.commit()
    held = v3lock_pb2.LockResponse.FromString(await first)
    second = await begin(
        member, service.lock(v3lock_pb2.LockRequest(name=b"n", lease=B).SerializeToString(), call_context())
    )
    return held, second


async def test_a_lock_is_not_granted_to_an_expired_lease() -> None:
    """Both leases expire in the same batch, so when the waiting caller finds no older key, its own key is also gone.

    Known bug (etcd #11456): a lock was granted to an expired lease.
    """
    member = Member()
    _, second = await two_participants(member)
    for lease_id in (A, B):
        member.propose("lease_revoke", rpc_pb2.LeaseRevokeRequest(ID=lease_id).SerializeToString())
    member.commit()
    with pytest.raises(StatusError, match=EXPIRED):
        await second


async def test_a_lagging_member_grants_no_lock_to_an_expired_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """The member has applied the release of the lock, but not the later expiry of the waiting caller's lease."""
    member = Member()
    _, second = await two_participants(member)
    member.commit()
    await run_iterations()

    async def catch_up() -> None:
        await member.do("lease_revoke", rpc_pb2.LeaseRevokeRequest(ID=B))

    monkeypatch.setattr(member, "linearizable", catch_up)
    await member.do("lease_revoke", rpc_pb2.LeaseRevokeRequest(ID=A))
    with pytest.raises(StatusError, match=EXPIRED):
        await second


async def test_a_lock_response_has_the_revision_at_which_the_key_became_the_oldest() -> None:
    """An older key may be deleted after the new one was created, but before the response. The simulation found this."""
    member = Member()
    held, second = await two_participants(member)
    assert held.header.revision == member.store.revision
    member.propose("delete_range", rpc_pb2.DeleteRangeRequest(key=held.key).SerializeToString())
    member.commit()
    assert v3lock_pb2.LockResponse.FromString(await second).header.revision == held.header.revision + 2


@pytest.mark.plain_python("replaces the replica")
async def test_observe_continues_after_a_compaction() -> None:
    member = Member()

    def elect(value: bytes) -> rpc_pb2.PutRequest:
        return rpc_pb2.PutRequest(key=b"n/a", value=value)

    service = ElectionService(member.replica(), RequestLimits())
    await member.do("put", elect(b"first"))
    responses = service.observe(v3election_pb2.LeaderRequest(name=b"n").SerializeToString(), call_context())
    assert b"first" in await anext(responses)
    next_one = asyncio.ensure_future(cast("asyncio.Future[bytes]", anext(responses)))
    await asyncio.sleep(0)
    newer = Store(Backend())
    for number in range(5):
        apply_put(newer, elect(b"second" if number == 4 else b"missed"))
    newer.compact(5)
    member.install(newer)
    finish(member.hub.sync())
    assert b"second" in await next_one
    next_one = asyncio.ensure_future(cast("asyncio.Future[bytes]", anext(responses)))
    await asyncio.sleep(0)
    await member.do("put", elect(b"third"))
    assert b"third" in await next_one
    await responses.aclose()  # type: ignore[attr-defined]
    assert member.hub.count().streams == 0


async def test_a_full_store_refuses_leases_locks_and_campaigns() -> None:
    member = Member()
    await member.do("lease_grant", rpc_pb2.LeaseGrantRequest(ID=A, TTL=60))
    member.quota_bytes = 10
    key = v3election_pb2.LeaderKey(key=b"n/a", rev=1)
    lock, election = LockService(member.replica(), RequestLimits()), ElectionService(member.replica(), RequestLimits())
    with pytest.raises(errors.NoSpace):
        await LeaseService(member.replica()).lease_grant(
            rpc_pb2.LeaseGrantRequest(TTL=60).SerializeToString(), call_context()
        )
    for call in (
        anext(lock.lock(v3lock_pb2.LockRequest(lease=A).SerializeToString(), call_context())),
        anext(election.campaign(v3election_pb2.CampaignRequest(lease=A).SerializeToString(), call_context())),
        election.proclaim(v3election_pb2.ProclaimRequest(leader=key, value=b"v").SerializeToString(), call_context()),
    ):
        with pytest.raises(StatusError, match="database space exceeded"):
            await call
    resigned = await begin_unary(
        member, election.resign(v3election_pb2.ResignRequest(leader=key).SerializeToString(), call_context())
    )
    member.commit()
    assert await resigned


async def test_requests_that_are_too_large_are_refused() -> None:
    member = Member()
    limits = RequestLimits(max_request_bytes=1000)
    large = bytes(1000)
    lock, election = LockService(member.replica(), limits), ElectionService(member.replica(), limits)
    key = v3election_pb2.LeaderKey(key=large)
    for call in (
        anext(lock.lock(v3lock_pb2.LockRequest(name=large, lease=A).SerializeToString(), call_context())),
        lock.unlock(v3lock_pb2.UnlockRequest(key=large).SerializeToString(), call_context()),
        anext(
            election.campaign(v3election_pb2.CampaignRequest(value=large, lease=A).SerializeToString(), call_context())
        ),
        election.proclaim(v3election_pb2.ProclaimRequest(value=large).SerializeToString(), call_context()),
        election.resign(v3election_pb2.ResignRequest(leader=key).SerializeToString(), call_context()),
    ):
        with pytest.raises(StatusError, match="request is too large"):
            await call


async def test_a_leader_key_without_a_key_is_refused() -> None:
    """The transaction is not validated again, so it would store an empty key, which can be neither read nor deleted."""
    member = Member()
    election = ElectionService(member.replica(), RequestLimits())
    for leader in (v3election_pb2.LeaderKey(name=b"n", lease=A), v3election_pb2.LeaderKey(rev=5)):
        for call in (
            election.proclaim(
                v3election_pb2.ProclaimRequest(leader=leader, value=b"v").SerializeToString(), call_context()
            ),
            election.resign(v3election_pb2.ResignRequest(leader=leader).SerializeToString(), call_context()),
        ):
            with pytest.raises(StatusError, match="etcdserver: key is not provided"):
                await call


async def test_a_long_queue_is_read_over_several_iterations() -> None:
    """The name of a lock may also be the prefix of many other keys."""
    member = Member()
    for number in range(3 * LONG_READS.cost):
        apply_put(member.store, rpc_pb2.PutRequest(key=b"n/%05d" % (number * 7919 % 99991)))
    counted = 0

    async def count() -> None:
        nonlocal counted
        while True:
            counted += 1
            await asyncio.sleep(0)

    counting = asyncio.ensure_future(count())
    found, _ = await lock_queue.oldest_key(member.replica(), b"n/", unlimited_account())
    assert found is not None
    assert found.create_revision == 2
    assert counted >= 4
    counting.cancel()


async def test_a_key_created_again_during_the_search_comes_later() -> None:
    """Waiting for its deletion would be a deadlock."""
    member = Member()
    _, second = await two_participants(member)
    member.commit()
    for number in range(3 * LONG_READS.cost):
        apply_put(member.store, rpc_pb2.PutRequest(key=b"n/%05d" % number))
    # The second participant has begun to search, and has found the key of the first.
    for _ in range(3):
        await asyncio.sleep(0)
    await member.do("delete_range", rpc_pb2.DeleteRangeRequest(key=b"n/a"))
    await member.do("put", rpc_pb2.PutRequest(key=b"n/a"))
    assert not second.done()
    assert v3lock_pb2.LockResponse.FromString(await second).key == b"n/b"


async def run_iterations() -> None:
    """Let all tasks run that can."""
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.plain_python("replaces WatchHub.open")
@pytest.mark.parametrize("kind", ["lock", "campaign"])
async def test_waiting_for_a_lock_works_when_watches_have_reached_their_limit(kind: str) -> None:
    member = Member(max_watch_bytes=1000)
    locks, elections = (
        LockService(member.replica(), RequestLimits()),
        ElectionService(member.replica(), RequestLimits()),
    )

    def call(lease_id: int) -> AsyncIterator[bytes]:
        if kind == "lock":
            return locks.lock(v3lock_pb2.LockRequest(name=b"n", lease=lease_id).SerializeToString(), call_context())
        request = v3election_pb2.CampaignRequest(name=b"n", lease=lease_id)
        return elections.campaign(request.SerializeToString(), call_context())

    for lease_id in (A, B):
        await member.do("lease_grant", rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=60))
    first = await begin(member, call(A))
    member.commit()
    await first
    member.use_up_watch_limit(most=1)
    second = await begin(member, call(B))
    member.commit()
    await run_iterations()
    assert not second.done()
    await member.do("lease_revoke", rpc_pb2.LeaseRevokeRequest(ID=A))
    assert await second


@pytest.mark.plain_python("replaces WatchHub.open")
async def test_observe_works_when_watches_have_reached_their_limit() -> None:
    member = Member(max_watch_bytes=1000)
    service = ElectionService(member.replica(), RequestLimits())
    member.use_up_watch_limit(most=4)
    observed = service.observe(v3election_pb2.LeaderRequest(name=b"n").SerializeToString(), call_context())

    async def next_value() -> bytes:
        return v3election_pb2.LeaderResponse.FromString(await anext(observed)).kv.value

    for value in (b"one", b"two", b"three"):
        value_read = asyncio.ensure_future(next_value())
        await run_iterations()
        assert not value_read.done()
        await member.do("put", rpc_pb2.PutRequest(key=b"n/a", value=value))
        assert await value_read == value


async def test_a_refused_watcher_is_an_error() -> None:
    member = Member()
    refused = pytest.raises(StatusError, match="watcher range is empty")
    with lock_queue.KeyEvents(member.replica(), b"b", b"a", after=0) as events, refused:
        await events.next()
    assert member.hub.count().streams == 0


@pytest.mark.plain_python("replaces the search")
@pytest.mark.parametrize("resignations", [0, 1, 2])
async def test_observers_share_a_search_whose_leader_resigns(
    monkeypatch: pytest.MonkeyPatch, resignations: int
) -> None:
    oldest_key, searches = lock_queue.oldest_key, list[int]()
    member = Member()
    for number in range(3):
        await member.do("put", rpc_pb2.PutRequest(key=b"n/%d" % number))

    async def slow_search(replica: ReplicaApi, prefix: bytes, account: Account) -> object:
        leader, revision = await oldest_key(replica, prefix, account)
        searches.append(revision)
        if leader is not None and len(searches) <= resignations:
            await member.do("delete_range", rpc_pb2.DeleteRangeRequest(key=leader.key))
        await run_iterations()
        return leader, revision

    async def observe() -> None:
        began = member.store.revision
        responses = service.observe(v3election_pb2.LeaderRequest(name=b"n").SerializeToString(), call_context())
        assert v3election_pb2.LeaderResponse.FromString(await anext(responses)).header.revision >= began

    monkeypatch.setattr(lock_queue, "oldest_key", slow_search)
    service = ElectionService(member.replica(), RequestLimits())
    await asyncio.gather(*(observe() for _ in range(20)))
    assert len(searches) <= 2
