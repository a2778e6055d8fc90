"""Renewals, queries and expiry of leases across members. The test controls consensus.

Guarantees: lease-expiry.
"""

import asyncio
import random
from dataclasses import dataclass

import pytest

from raftkv import errors
from raftkv.load.policy import INPUT
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.raft import Entry, EntryKind, Role
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.responder import Responder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.leases.leases import EXPIRY_BATCH_KEYS, LeaseManager
from raftkv.replica.leases.renewals import COLLECT_SECONDS, MAX_BATCHES, RenewalBatcher
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.lease import Lessor
from raftkv.store.lease.lessor import LOOK_LEASES
from raftkv.store.mvcc import Store
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient
from tests.support import virtual
from tests.support.budgets import read_scheduler, unlimited_account, unlimited_budget
from tests.support.replica.conditions import poll_until
from tests.support.steps import assert_grows_with_sum, count_loop_steps

pytestmark = pytest.mark.loop("virtual")

OPTIONS = ReplicaOptions(tick_seconds=0.1, election_ticks=10)


@dataclass
class Node:
    """The parts of a Raft node that `LeaseManager` uses."""

    id: int
    term: int = 0
    role: Role = Role.FOLLOWER
    leader: int = 0


class Member:
    """A member whose lease handling is real. `Group` replaces Raft."""

    def __init__(self, group: Group, member_id: int, election_seconds: float = OPTIONS.election_seconds) -> None:
        self.group = group
        self.node = Node(member_id)
        self.store = Store(Backend())
        self.lessor = Lessor(
            clock=lambda: asyncio.get_running_loop().time() + group.iteration_seconds,
            slack_seconds=election_seconds,
        )
        self.proposals = Proposals(
            asyncio.get_running_loop(), member_id, random.Random(1), timeout_seconds=5.0, memory=unlimited_budget()
        )
        self.state = ReplicatedState(
            self.store,
            Membership(self.store),
            Responder(self.proposals, HeaderEncoder(1, member_id), scheduler=read_scheduler()),
            lease_observer=self.lessor,
        )
        self.reads: list[asyncio.Future[None]] = []
        self.scheduler = read_scheduler()
        self.leases = LeaseManager(
            self.node,
            self.state.leases,
            self.lessor,
            propose=self.propose,
            linearizable=self.linearizable,
            apply_committed=self.apply_committed,
            peers=PeerClient(group.call, url=str),
            forwarder=Forwarder(self.node, poll_until, OPTIONS.request_seconds),
            scheduler=self.scheduler,
            between_entries=self.state.between_entries,
            log_is_slow=lambda: False,
            counts=self.store.counts,
            rng=random.Random(1),
            election_seconds=election_seconds,
        )

    def propose(self, operation: str, request: bytes) -> asyncio.Future[list[bytes]]:
        if self.group.refuses:
            raise Overloaded("bytes of proposals are waiting")
        proposal = self.proposals.prepare(operation, request)
        future = self.proposals.add(proposal)
        self.group.proposed(proposal.framed)
        return future

    def linearizable(self) -> asyncio.Future[None]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.reads.append(future)
        self.group.read_asked(self)
        return future

    async def apply_committed(self, seconds: float) -> bool:
        return True

    def catch_up(self) -> None:
        for entry in self.group.log[self.state.index :]:
            finish(self.state.apply(entry))
        self.leases.observe(self.state.term)


class Group:
    """Three members and a log. By default, proposals are committed and reads are confirmed immediately."""

    def __init__(self) -> None:
        self.log: list[Entry] = []
        self.term = 0
        self.commits = True
        self.confirms = True
        self.refuses = False
        self.garbled = b""
        self.iteration_seconds = 0.0
        """Seconds by which real time is ahead of the event loop's time, which does not advance during an iteration."""
        self.queue: list[bytes] = []
        self.calls: list[tuple[int, str]] = []
        self.cut: set[int] = set()
        self.lagging: set[int] = set()
        self.members = {member_id: Member(self, member_id) for member_id in (1, 2, 3)}
        self.elect(1)

    def elect(self, leader: int, *, unaware: tuple[int, ...] = ()) -> None:
        """Start a new term. The members in `unaware` do not learn of it."""
        self.term += 1
        self.leader = leader
        self._append(b"")
        for member in self.members.values():
            if member.node.id not in unaware:
                member.node.term, member.node.leader = self.term, leader
                member.node.role = Role.LEADER if member.node.id == leader else Role.FOLLOWER
                member.catch_up()

    def _append(self, data: bytes) -> None:
        self.log.append(Entry(self.term, len(self.log) + 1, EntryKind.NORMAL, data))

    def proposed(self, framed: bytes) -> None:
        self.queue.append(framed)
        if self.commits:
            asyncio.get_running_loop().call_soon(self.commit)

    def commit(self) -> None:
        """Commit the queued proposals in the current term. Members that know this term apply them, unless they are
        lagging."""
        for framed in self.queue:
            self._append(framed)
        self.queue.clear()
        for member in self.members.values():
            if member.node.term == self.term and member.node.id not in self.lagging:
                member.catch_up()

    def read_asked(self, member: Member) -> None:
        if self.confirms:
            asyncio.get_running_loop().call_soon(self.confirm, member)

    def confirm(self, member: Member) -> None:
        """Confirm the reads of a member, unless it does not know the current leader."""
        if member.node.term == self.term:
            member.catch_up()
            reads, member.reads = member.reads, []
            for read in reads:
                if not read.done():
                    read.set_result(None)

    async def call(self, url: str, path: str, request: bytes, metadata: object, *, timeout: float) -> bytes:
        peer = int(url)
        self.calls.append((peer, path))
        if peer in self.cut:
            await asyncio.sleep(timeout)
            raise ConnectionError("no answer")
        if self.garbled:
            return self.garbled
        leases = self.members[peer].leases
        if path == rpcs.LEASE_RENEW.path:
            wanted = peer_pb2.LeaseRenewRequest.FromString(request)
            ttls = await leases.renew_here(wanted.ids, wait_for_log=wanted.wait_for_log)
            return peer_pb2.LeaseRenewResponse(ttls=ttls).SerializeToString()
        return await leases.time_to_live_here(rpc_pb2.LeaseTimeToLiveRequest.FromString(request), unlimited_account())

    # Operations

    async def grant(self, lease_id: int, ttl: int) -> None:
        request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        await self.members[self.leader].propose("lease_grant", request.SerializeToString())

    async def put(self, key: bytes, lease_id: int) -> None:
        request = rpc_pb2.PutRequest(key=key, lease=lease_id)
        await self.members[self.leader].propose("put", request.SerializeToString())

    def remaining(self, lease_id: int) -> float:
        leader = self.members[self.leader]
        lease = leader.state.leases.get(lease_id)
        assert lease is not None
        return leader.lessor.remaining(lease)

    async def run(self, seconds: float) -> None:
        """Advance the time. All members tick."""
        end = asyncio.get_running_loop().time() + seconds
        while asyncio.get_running_loop().time() < end:
            for member in self.members.values():
                member.leases.tick()
            await asyncio.sleep(0.1)


async def test_a_renewal_waits_until_leadership_is_confirmed() -> None:
    group = Group()
    await group.grant(7, 10)
    group.confirms = False
    renewal = group.members[1].leases.renew(7)
    await group.run(2)
    assert not renewal.done()
    group.confirm(group.members[1])
    assert await renewal == 10


async def test_a_lease_can_be_renewed_before_the_leader_has_applied_its_grant() -> None:
    """etcd 13932: the member that was asked for the renewal had applied the grant before the leader."""
    group = Group()
    group.lagging = {1}
    request = rpc_pb2.LeaseGrantRequest(ID=7, TTL=10)
    await group.members[2].propose("lease_grant", request.SerializeToString())
    assert group.members[1].state.leases.get(7) is None
    assert await group.members[2].leases.renew(7) == 10


async def test_a_renewal_counts_from_its_request_and_again_from_its_confirmation() -> None:
    group = Group()
    await group.grant(7, 10)
    await group.run(4)
    group.confirms = False
    renewal = group.members[1].leases.renew(7)
    await group.run(3)
    assert group.remaining(7) == pytest.approx(7, abs=0.5)
    group.confirm(group.members[1])
    await renewal
    assert group.remaining(7) == pytest.approx(10, abs=0.5)


@pytest.mark.parametrize("member", [1, 2], ids=["leader", "follower"])
async def test_a_slow_log_does_not_shorten_the_time_until_the_next_renewal(member: int) -> None:
    """etcd-cpp-apiv3 renews TTL - 1 seconds after each response, so every renewal follows a checkpoint."""
    group = Group()
    await group.grant(7, 12)
    await group.run(11)
    group.commits = False
    renewal = group.members[member].leases.renew(7)
    await group.run(2.5)
    assert not renewal.done()
    group.commits = True
    group.commit()
    assert await renewal == 12
    await group.run(11)
    assert await group.members[member].leases.renew(7) == 12


async def test_a_renewal_counts_from_its_real_time_within_a_long_iteration() -> None:
    group = Group()
    await group.grant(7, 2)
    await group.run(1)
    group.iteration_seconds = 0.9
    renewal = group.members[1].leases.renew(7)
    assert await renewal == 2
    assert group.remaining(7) == pytest.approx(2, abs=0.01)
    # The loop's time has caught up.
    group.iteration_seconds = 0.0
    await asyncio.sleep(0.9)
    await group.run(1.8)
    assert group.members[1].state.leases.exists(7)


async def test_many_renewed_leases_are_checked_in_batches() -> None:
    group = Group()
    leader = group.members[1]
    for lease_id in range(1, 4 * LOOK_LEASES):
        await group.grant(lease_id, 20)
    await group.grant(1 << 30, 20)
    await group.run(10)
    for lease_id in range(1, 4 * LOOK_LEASES):
        leader.lessor.renew(lease_id)
    await group.run(10.15)
    assert not leader.state.leases.exists(1 << 30)
    assert len(leader.state.leases) == 4 * LOOK_LEASES - 1


async def test_refused_checkpoints_are_proposed_again() -> None:
    group = Group()
    await group.grant(7, 100)
    group.refuses = True
    await group.run(61)
    group.refuses = False
    # The log contains no checkpoint that a renewal would have to reset.
    assert group.members[1].lessor.renew(7) is False
    length = len(group.log)
    await group.run(90)
    marks = [log_pb2.Batch.FromString(entry.data).proposals[0] for entry in group.log[length:]]
    assert [one.lease_checkpoints.ids for one in marks] == [[7]]


async def test_a_replaced_leader_does_not_confirm_renewals_by_itself() -> None:
    group = Group()
    await group.grant(7, 10)
    group.elect(2, unaware=(1,))
    old = group.members[1]
    renewal = old.leases.renew(7)
    await group.run(3)
    assert not renewal.done()
    # It learns of its successor, which confirms the read and also receives the renewal.
    old.node.term, old.node.leader, old.node.role = group.term, 2, Role.FOLLOWER
    before = group.remaining(7)
    group.confirm(old)
    assert await renewal == 10
    assert group.remaining(7) > before


async def test_a_replaced_leader_learns_that_a_lease_has_expired() -> None:
    group = Group()
    await group.grant(7, 3)
    group.elect(2, unaware=(1,))
    old = group.members[1]
    renewal = old.leases.renew(7)
    group.cut.add(1)
    await group.run(5.5)
    assert group.members[2].state.leases.get(7) is None
    assert old.state.leases.get(7) is not None
    old.node.term, old.node.leader, old.node.role = group.term, 2, Role.FOLLOWER
    group.confirm(old)
    assert await renewal == 0


async def test_a_renewal_without_a_response_times_out() -> None:
    group = Group()
    await group.grant(7, 30)
    group.elect(2, unaware=(1,))
    started = asyncio.get_running_loop().time()
    with pytest.raises(errors.Timeout):
        await group.members[1].leases.renew(7)
    assert asyncio.get_running_loop().time() - started == pytest.approx(OPTIONS.request_seconds)


async def test_calls_fail_without_a_leader() -> None:
    group = Group()
    for member in group.members.values():
        member.node.leader, member.node.role = 0, Role.FOLLOWER
    with pytest.raises(errors.NoLeader):
        await group.members[3].leases.renew(7)
    with pytest.raises(errors.NoLeader):
        await group.members[3].leases.time_to_live(rpc_pb2.LeaseTimeToLiveRequest(ID=7), unlimited_account())


async def test_a_follower_forwards_renewals_in_one_call() -> None:
    group = Group()
    for lease_id in range(1, 101):
        await group.grant(lease_id, 10)
    await group.run(3)
    leases = group.members[2].leases
    answers = await asyncio.gather(*(leases.renew(lease_id) for lease_id in range(1, 103)))
    assert answers == [10] * 100 + [0, 0]
    assert len(group.calls) == 1
    assert group.remaining(50) == pytest.approx(10, abs=0.3)


async def test_periodic_renewals_share_a_round_that_starts_after_the_last_has_arrived() -> None:
    group = Group()
    await group.grant(7, 30)
    leases, renewals = group.members[2].leases, []
    assert await leases.renew(7, 10.0) == 30
    group.confirms = False
    for _ in range(9):
        await asyncio.sleep(COLLECT_SECONDS / 10)
        renewals.append(leases.renew(7, 10.0))
    assert not group.members[1].reads
    await asyncio.sleep(COLLECT_SECONDS)
    assert not any(renewal.done() for renewal in renewals)
    group.confirm(group.members[1])
    assert await asyncio.gather(*renewals) == [30] * 9
    assert len(group.calls) == 2


async def test_first_rapid_and_late_renewals_do_not_wait_for_others() -> None:
    group = Group()
    await group.grant(7, 30)
    leases, began = group.members[2].leases, asyncio.get_running_loop().time()
    for period_seconds in (10.0, 0.0, 0.5, 16.0):
        assert await leases.renew(7, period_seconds) == 30
    assert asyncio.get_running_loop().time() == began


async def test_a_lease_does_not_expire_while_its_renewal_waits_for_a_batch() -> None:
    group = Group()
    await group.grant(7, 3)
    await group.run(2)
    group.confirms, leases = False, group.members[1].leases
    for _ in range(MAX_BATCHES):
        leases.renew(8)
        await asyncio.sleep(0.001)
    renewal = leases.renew(7)
    await group.run(2)
    group.confirms = True
    group.confirm(group.members[1])
    assert await renewal == 3


async def test_a_renewal_that_arrived_during_a_long_iteration_precedes_the_expiry() -> None:
    group = Group()
    await group.grant(7, 2)
    await group.run(1.5)
    group.iteration_seconds = 0.9
    group.members[1].leases.tick()
    # A new stream needs these iterations to read its socket and start its tasks.
    for _ in range(4):
        await asyncio.sleep(0)
    assert await group.members[1].leases.renew(7) == 2


async def test_a_renewal_behind_the_input_of_other_connections_precedes_the_expiry() -> None:
    group = Group()
    leader = group.members[1]
    await group.grant(7, 2)
    await group.run(1.5)
    group.iteration_seconds = 0.9
    leader.leases.tick()
    for _ in range(20):
        leader.scheduler.groups.input.run(lambda: INPUT.cost)
    await leader.scheduler.groups.input.admit(1)
    for _ in range(4):
        await asyncio.sleep(0)
    assert await leader.leases.renew(7) == 2


async def test_idle_leases_are_checkpointed_together() -> None:
    group = Group()
    for lease_id in range(1, 61):
        await group.grant(lease_id, 3600)
        await group.run(1)
    await group.run(60)
    entries = len(group.log)
    await group.run(120)
    assert len(group.log) - entries == 2
    for lease in group.members[1].state.leases.leases.values():
        assert lease.remaining_ttl(group.members[1].state.leases.clock) - group.remaining(lease.id) <= 62


async def test_an_invalid_response_ends_a_renewal() -> None:
    group = Group()
    await group.grant(7, 10)
    for group.garbled in (b"\xff", peer_pb2.LeaseRenewResponse(ttls=[1, 2]).SerializeToString()):
        with pytest.raises((ValueError, errors.Timeout)):
            await asyncio.wait_for(group.members[2].leases.renew(7), 20)


async def test_a_renewal_is_forwarded_to_the_next_leader() -> None:
    group = Group()
    await group.grant(7, 20)
    group.cut.add(1)
    renewal = group.members[2].leases.renew(7)
    await group.run(1)
    group.elect(3)
    assert await renewal == 20
    assert [peer for peer, _ in group.calls] == [1, 3]


async def test_a_new_leader_renews_leases_only_after_its_first_entry() -> None:
    group = Group()
    await group.grant(7, 20)
    follower = group.members[2]
    # The member is elected, but has not applied an entry of its own term yet.
    group.term += 1
    group.leader = 2
    group._append(b"")
    for member in group.members.values():
        member.node.term, member.node.leader = group.term, 2
        member.node.role = Role.LEADER if member is follower else Role.FOLLOWER
    assert not follower.lessor.term
    assert await follower.leases.renew(7) == 20
    assert follower.lessor.term == group.term


async def test_a_new_leader_starts_timers_only_after_applying_earlier_renewals() -> None:
    """The entry that resets a checkpoint is committed, but the next leader applies it only after its election."""
    group = Group()
    await group.grant(7, 40)
    await group.run(28)
    group.lagging.add(2)
    assert await group.members[1].leases.renew(7) == 40
    follower = group.members[2]
    lease = follower.state.leases.get(7)
    assert lease is not None
    assert lease.deadline
    group.term += 1
    group.leader = 2
    follower.node.term, follower.node.role, follower.node.leader = group.term, Role.LEADER, 2
    follower.leases.observe(follower.state.term)
    group._append(b"")
    for entry in group.log[follower.state.index :]:
        finish(follower.state.apply(entry))
        follower.leases.observe(follower.state.term)
    assert group.remaining(7) >= 40


async def test_a_renewal_after_a_checkpoint_waits_for_the_log() -> None:
    group = Group()
    await group.grant(7, 40)
    await group.run(28)
    lease = group.members[1].state.leases.get(7)
    assert lease is not None
    assert lease.deadline
    group.commits = False
    renewal = group.members[1].leases.renew(7)
    await group.run(1)
    assert not renewal.done()
    group.commit()
    assert await renewal == 40
    assert not lease.deadline
    for member in group.members.values():
        copy = member.state.leases.get(7)
        assert copy is not None
        assert not copy.deadline


async def test_a_renewal_of_an_expiring_lease_waits_for_the_expiry_to_be_applied() -> None:
    group = Group()
    await group.grant(7, 2)
    await group.run(1.8)
    group.commits = False
    await group.run(0.5)
    assert group.members[1].lessor.is_expiring(7)
    renewal = group.members[1].leases.renew(7)
    await group.run(1)
    assert not renewal.done()
    group.commit()
    assert await renewal == 0


async def test_renewals_that_need_the_log_delay_no_others_and_outlast_a_stall() -> None:
    group = Group()
    checkpointed, expiring, fresh = 7, 8, 9
    for lease_id, ttl in ((checkpointed, 300), (expiring, 71)):
        await group.grant(lease_id, ttl)
    await group.run(70)
    await group.grant(fresh, 10)
    group.commits, slow = False, []
    await group.run(2)
    for number in range(6 * MAX_BATCHES):
        leases = group.members[1 + number % 2].leases
        slow += [leases.renew(checkpointed), leases.renew(expiring)]
        assert await asyncio.wait_for(leases.renew(fresh), 0.01) == 10
        await group.run(0.5)
    assert not any(renewal.done() for renewal in slow)
    group.commits = True
    group.commit()
    assert await asyncio.gather(*slow) == [300, 0] * 6 * MAX_BATCHES


async def test_a_lease_whose_expiry_is_void_is_renewed_by_the_next_leader() -> None:
    group = Group()
    await group.grant(7, 2)
    await group.run(1.8)
    group.commits = False
    await group.run(0.5)
    renewal = group.members[1].leases.renew(7)
    group.elect(2)
    # The expiry that the old leader proposed is committed in the new term.
    group.commits = True
    group.commit()
    assert await renewal == 2
    assert group.remaining(7) > 1.5


@pytest.mark.slow
async def test_many_leases_expire_in_batches_one_at_a_time() -> None:
    group = Group()
    for lease_id in range(1, 201):
        await group.grant(lease_id, 2)
        for number in range(10):
            await group.put(b"%d/%d" % (lease_id, number), lease_id)
    await group.put(b"stays", 0)
    length = len(group.log)
    group.commits = False
    await group.run(3.5)
    assert len(group.queue) == 1
    group.commits = True
    group.commit()
    await group.run(0.5)
    batches = [log_pb2.Batch.FromString(entry.data).proposals[0].lease_expiry for entry in group.log[length:]]
    assert sum(len(one.ids) for one in batches) == 200
    assert max(len(one.ids) for one in batches) <= EXPIRY_BATCH_KEYS // 11
    for member in group.members.values():
        assert not member.state.leases
        assert member.store.count((b"", None)) == 1


async def test_a_follower_asks_the_leader_for_the_remaining_time() -> None:
    group = Group()
    await group.grant(7, 10)
    await group.put(b"b", 7)
    await group.put(b"a", 7)
    await group.run(2.5)

    async def ask(lease_id: int, *, keys: bool) -> rpc_pb2.LeaseTimeToLiveResponse:
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return rpc_pb2.LeaseTimeToLiveResponse.FromString(
            await group.members[3].leases.time_to_live(request, unlimited_account())
        )

    expected = rpc_pb2.LeaseTimeToLiveResponse(ID=7, TTL=7, grantedTTL=10)
    assert await ask(7, keys=False) == expected
    expected.keys[:] = [b"b", b"a"]
    assert await ask(7, keys=True) == expected
    assert await ask(8, keys=True) == rpc_pb2.LeaseTimeToLiveResponse(ID=8, TTL=-1)


async def test_only_a_missing_lease_is_confirmed_by_a_quorum() -> None:
    group = Group()
    await group.grant(7, 10)
    group.elect(2, unaware=(1,))
    await group.grant(8, 10)
    deposed = group.members[1]
    known = await deposed.leases.time_to_live(rpc_pb2.LeaseTimeToLiveRequest(ID=7), unlimited_account())
    assert (rpc_pb2.LeaseTimeToLiveResponse.FromString(known).grantedTTL, deposed.reads) == (10, [])
    with pytest.raises(errors.Timeout):
        await deposed.leases.time_to_live(rpc_pb2.LeaseTimeToLiveRequest(ID=8), unlimited_account())


async def test_stopping_ends_renewals() -> None:
    group = Group()
    await group.grant(7, 10)
    group.confirms = False
    renewals = [group.members[1].leases.renew(7)]
    await group.run(0.3)
    renewals.append(group.members[1].leases.renew(7))
    group.members[1].leases.close()
    for renewal in renewals:
        with pytest.raises(errors.Stopped):
            await renewal


@pytest.mark.parametrize(("election", "seconds"), [(1.0, 2), (0.5, 1), (2.0, 3), (5.0, 8)])
async def test_the_minimum_ttl_is_one_and_a_half_election_timeouts(election: float, seconds: int) -> None:
    assert Member(Group(), 1, election).leases.min_ttl_seconds == seconds


@pytest.mark.slow
@pytest.mark.plain_python("counts the lines that are executed")
def test_a_renewal_costs_the_same_however_many_wait_for_the_log() -> None:
    async def cost(waiting: int, renewals: int) -> int:
        group = Group()
        await group.grant(7, 15)
        await group.grant(8, 90)
        await group.run(12)
        group.commits, leases = False, group.members[1].leases

        async def renew() -> None:
            for _ in range(waiting):
                leases.renew(7)
            for _ in range(renewals):
                await leases.renew(8)

        return (await count_loop_steps(renew())).total

    def cost_on_a_new_loop(waiting: int, renewals: int) -> int:
        with asyncio.Runner(loop_factory=virtual.VirtualLoop) as runner:
            return runner.run(cost(waiting, renewals))

    assert_grows_with_sum(cost_on_a_new_loop, 500, 30)


async def test_without_a_leader_no_renewal_waits_for_two_timeouts() -> None:
    timed_out = asyncio.Event()

    async def ask_leader(lease_ids: object, *, wait_for_log: bool) -> list[int]:
        await timed_out.wait()
        raise errors.NoLeader

    batcher, renewals = RenewalBatcher(ask_leader, lambda: 1), []
    for lease_id in range(MAX_BATCHES + 1):
        renewals.append(batcher.add(lease_id, None, collect=False))
        for _ in range(3):
            await asyncio.sleep(0)
    timed_out.set()
    timed_out.clear()
    for _ in range(5):
        await asyncio.sleep(0)
    assert all(isinstance(renewal.exception(), errors.NoLeader) for renewal in renewals)
