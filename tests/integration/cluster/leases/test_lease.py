"""Leases never expire early, whatever happens to the leader, and always expire in the end.

Guarantees: lease-expiry.
"""

import asyncio
import contextlib
import signal
import statistics
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client import AsyncClient, Client, ClientError, Put, rpcs
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.testing import until
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster
from tests.unit.transport.grpc.wire import connect, message

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LATE_SECONDS = 60.0
"""Timeout for what usually takes up to 2 seconds, on a busy machine."""
TTL, SHORT = 10, 4
"""TTL in seconds of a lease that is kept alive, and of one that is left to expire after a key is attached."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("lease"), 3) as running:
        yield running


@pytest.fixture
def three(shared: Cluster) -> Cluster:
    """A cluster shared by all tests in this file. Each test leaves it complete and empty."""
    for member in shared.members:
        shared.wait_ready(member)
    return shared


def wait_gone(client: Client, key: str, seconds: float) -> float:
    """Return the monotonic time in seconds at which the key was first seen to be missing."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(ClientError):
            if client.get(key) is None:
                return time.monotonic()
        time.sleep(0.05)
    raise AssertionError(f"{key} is still there after {seconds} s")


def check_everywhere(three: Cluster, key: str, lease_id: int) -> None:
    for member in three.members:
        three.wait_ready(member)
        with member.client() as client:
            kv = client.get(key)
            assert kv is not None, f"{key} is gone on {member.name}"
            assert kv.lease == lease_id
            assert client.lease_info(lease_id, keys=True).keys == [key]


def test_a_leader_paused_for_longer_than_a_lease_does_not_expire_it(three: Cluster) -> None:
    """A leader that had been paused revoked all leases (etcd #15247)."""
    with Client(three.endpoints, timeout=10.0) as client, client.lease(TTL) as lease:
        client.put("kept", "v", lease=lease.id)
        paused = three.leader()
        paused.pause()
        try:
            # Meanwhile, a lease that is granted by the new leader and not kept alive must expire.
            with three.client() as others:
                requested_at = time.monotonic()
                granted = others.lease(SHORT)
                others.put("expiring", "v", lease=granted.id)
                gone = wait_gone(others, "expiring", SHORT + LATE_SECONDS)
                assert gone - requested_at >= SHORT
                assert not lease.wait_lost(max(0.0, requested_at + TTL + 2.0 - time.monotonic()))
        finally:
            paused.signal(signal.SIGCONT)
        # It still believes that it is the leader, and by its clock all leases have expired.
        assert not lease.wait_lost(2.5)
        lease.check()
        check_everywhere(three, "kept", lease.id)
        assert not lease.lost
    with three.client() as client:
        assert client.get("kept") is None


def test_a_leader_without_a_majority_neither_renews_nor_expires_leases(three: Cluster) -> None:
    leader = three.leader()
    followers = [member for member in three.members if member is not leader]
    with leader.client() as client, leader.client(timeout=3.0) as client_with_timeout:
        lease = client.lease(SHORT)
        client.put("expiring", "v", lease=lease.id)
        for member in followers:
            member.pause()
        stopped = time.monotonic()
        try:
            with pytest.raises(ClientError):
                client_with_timeout.renew_lease(lease.id)
            while time.monotonic() < stopped + SHORT + 2.5:
                assert client.get("expiring", serializable=True) is not None
                time.sleep(0.2)
        finally:
            resumed = time.monotonic()
            for member in followers:
                member.signal(signal.SIGCONT)
        for member in three.members:
            three.wait_ready(member)
        # Nobody could renew the lease, so it gets its full TTL again.
        assert wait_gone(client, "expiring", SHORT + LATE_SECONDS) - resumed >= SHORT


@pytest.mark.soak
def test_a_lease_expires_within_two_seconds_of_its_ttl_under_a_stable_leader(three: Cluster) -> None:
    """Only the median counts, because a busy machine may delay some of them."""
    late: list[float] = []
    with Client(three.endpoints, timeout=10.0) as client:
        for _ in range(7):
            lease = client.lease(SHORT)
            granted = time.monotonic()
            client.put("expiring", "v", lease=lease.id)
            late.append(wait_gone(client, "expiring", SHORT + LATE_SECONDS) - granted - SHORT)
    assert statistics.median(late) <= 2, f"late by {late} seconds"


def test_a_lease_can_be_renewed_on_every_member_immediately_after_its_grant(three: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(member.client()) for member in three.members]
        for number in range(12):
            granted = clients[number % 3].lease(60)
            for client in clients:
                assert client.renew_lease(granted.id) == 60
            clients[0].revoke_lease(granted.id)


@pytest.mark.parametrize("ended", [True, False])
async def test_renewals_of_a_stream_are_answered_in_order_before_the_error_that_ends_it(
    three: Cluster, ended: bool
) -> None:
    """The same applies if everything arrives together, with or without the end of the requests, at the leader and at
    followers."""
    with three.members[0].client() as client:
        leases = [client.lease(ttl).id for ttl in (60, 70)]

    requested = [*leases, 5, *leases]
    messages = [message(rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString()) for lease in requested]

    async def renewed(member: Process) -> None:
        async with connect(member.endpoint) as wire:
            stream = await wire.open(KEEP_ALIVE, body=b"".join(messages) + message(b"\xff"), end=ended)
            answer = await wire.end_of(stream)
            found = [rpc_pb2.LeaseKeepAliveResponse.FromString(one) for one in answer.messages]
            assert [one.ID for one in found] == requested
            assert [one.TTL for one in found] == [60, 70, 0, 60, 70]
            assert answer.status[0] == Code.INTERNAL

    for member in three.members:
        await renewed(member)
    with three.members[0].client() as client:
        for lease in leases:
            client.revoke_lease(lease)


def keep_alive_through_kills(three: Cluster, kills: int) -> None:
    with Client(three.endpoints, timeout=10.0) as client, client.lease(9) as lease:
        client.put("kept", "v", lease=lease.id)
        for _ in range(kills):
            leader = three.leader()
            leader.kill()
            assert not lease.wait_lost(2.0)
            with three.client() as others:
                assert others.get("kept") is not None
            leader.start()
            three.wait_ready(leader)
        lease.check()
        check_everywhere(three, "kept", lease.id)


@pytest.mark.soak
def test_a_lease_that_is_kept_alive_survives_ten_kills_of_the_leader(three: Cluster) -> None:
    keep_alive_through_kills(three, 10)


@pytest.mark.soak
def test_a_lease_expires_after_its_ttl_although_the_leader_changes(three: Cluster) -> None:
    with Client(three.endpoints, timeout=15.0) as client:
        requested_at = time.monotonic()
        lease = client.lease(5)
        client.put("expiring", "v", lease=lease.id)
        for _ in range(3):
            leader = three.leader()
            leader.kill()
            leader.start()
            three.wait_ready(leader)
        gone = wait_gone(client, "expiring", 5 + LATE_SECONDS)
        assert gone - requested_at >= 5
        assert client.lease_info(lease.id) is None
        assert not client.lease_ids()


def test_leases_survive_a_kill_of_all_members(three: Cluster) -> None:
    with three.client() as client:
        lease = client.lease(600)
        short = client.lease(SHORT)
        client.put("kept", "v", lease=lease.id)
        client.put("expiring", "v", lease=short.id)
        three.kill()
        restarted = time.monotonic()
        three.start()
        check_everywhere(three, "kept", lease.id)
        left = client.lease_info(lease.id)
        running_seconds = time.monotonic() - restarted
        assert (left.ttl, 599 - running_seconds < left.remaining <= 602) == (600, True)
        # The remaining TTL is unknown, so the lease gets its full TTL again.
        gone = wait_gone(client, "expiring", SHORT + LATE_SECONDS)
        assert gone - restarted >= SHORT
        with pytest.raises(ClientError, match="lease not found"):
            client.renew_lease(short.id)
        client.revoke_lease(lease.id)


async def _fill(endpoints: str, leases: int, keys: int, ttl: int) -> None:
    """Grant leases that all expire `ttl` seconds from now, and attach keys to each. Requests run concurrently."""
    end = time.monotonic() + ttl
    async with AsyncClient(endpoints, timeout=60.0) as client:
        rest = iter(range(1, leases + 1))

        async def work() -> None:
            for lease_id in rest:
                await client.lease(round(end - time.monotonic()), lease_id=lease_id)
                await client.txn(then=[Put(f"{lease_id:07}/{number}", "", lease=lease_id) for number in range(keys)])

        await asyncio.gather(*(work() for _ in range(100)))


def expire_together(three: Cluster, leases: int, *, ttl: int, limit: float) -> None:
    """Check that all leases are granted before any expires, that all expire, and that no leader is elected."""
    leader = three.leader()
    with three.client() as client:
        started = time.monotonic()
        asyncio.run(_fill(leader.endpoint, leases, 10, ttl))
        filled = time.monotonic() - started
        term = client.admin.status(leader.endpoint).raft_term
        assert client.count() == leases * 10
        deadline = time.monotonic() + ttl + limit
        first = 0.0
        while (count := client.count()) and time.monotonic() < deadline:
            if count < leases * 10 and not first:
                first = time.monotonic()
            time.sleep(0.05)
        took = time.monotonic() - first
        assert not count
        assert client.admin.status(leader.endpoint).raft_term == term, "there was an election"
        assert not client.lease_ids()
        print(f"{leases} leases of 10 keys: granted in {filled:.1f} s, expired in {took:.1f} s")


def test_many_leases_expire_together_each_in_one_revision(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client:
        first, attached = client.admin.status().revision, 0
        end = time.monotonic() + SHORT
        for _ in range(200):
            lease_id = client.lease(max(1, round(end - time.monotonic()))).id
            puts = [Put(f"{lease_id}/{number}", "", lease=lease_id) for number in range(10)]
            # A stall of the machine may outlast the lease.
            with contextlib.suppress(errors.LeaseNotFound):
                client.txn(then=puts)
                attached += 1
        until(lambda: not client.lease_ids(), "all leases have expired")
        left = client.range(prefix="")
        assert attached
        assert (left.count, left.revision) == (0, first + 2 * attached)


SAMPLE = 1000


@pytest.mark.soak
@pytest.mark.timeout(5400)
def test_100000_leases_that_expire_together_cause_no_election(three: Cluster) -> None:
    """The TTL depends on the speed of the machine, because no lease may expire before all are granted."""
    leader = three.leader()
    started = time.monotonic()
    asyncio.run(_fill(leader.endpoint, SAMPLE, 10, 3600))
    seconds = (time.monotonic() - started) * 100_000 / SAMPLE
    with Client(leader.endpoint, timeout=30.0) as client:
        for lease_id in range(1, SAMPLE + 1):
            client.revoke_lease(lease_id)
    expire_together(three, 100_000, ttl=60 + round(2 * seconds), limit=1800)


async def _attach(endpoints: str, lease_id: int, keys: int) -> None:
    """Attach keys to one lease with concurrent requests."""
    async with AsyncClient(endpoints, timeout=60.0) as client:
        await client.lease(3600, lease_id=lease_id)
        rest = iter(range(0, keys, 100))

        async def work() -> None:
            for first in rest:
                await client.txn(then=[Put(f"{number:07}", "", lease=lease_id) for number in range(first, first + 100)])

        await asyncio.gather(*(work() for _ in range(20)))


def revoke_at_once(three: Cluster, keys: int) -> None:
    """Check that all keys are deleted in one revision, that a watcher receives all events, and that the leader does not
    change."""
    leader = three.leader()
    with three.client() as client:
        asyncio.run(_attach(leader.endpoint, 7, keys))
        before = client.admin.status(leader.endpoint)
        assert client.count() == keys
        with client.watch(prefix="", previous=True) as watch:
            started = time.monotonic()
            revision = client.call(rpcs.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=7)).header.revision
            took = time.monotonic() - started
            events = watch.next_batch().events
            assert {event.revision for event in events} == {revision}
            assert len(events) == keys
        assert not client.count()
        for member in three.members:
            assert client.admin.status(member.endpoint).raft_term == before.raft_term, "there was an election"
        print(f"a lease of {keys} keys: revoked in {took:.2f} s")


@pytest.mark.soak
def test_a_lease_of_100000_keys_is_revoked_in_one_revision_and_without_an_election(three: Cluster) -> None:
    for _ in range(3):
        revoke_at_once(three, 100_000)


def test_a_client_without_a_responding_member_reports_its_lease_as_lost(three: Cluster) -> None:
    with Client(three.endpoints, timeout=10.0) as client, client.lease(3) as lease:
        for member in three.members:
            member.pause()
        try:
            stopped = time.monotonic()
            assert lease.wait_lost(LATE_SECONDS)
            assert time.monotonic() - stopped < 3 + LATE_SECONDS
        finally:
            for member in three.members:
                member.signal(signal.SIGCONT)


def test_the_leader_reports_the_time_of_a_known_lease_without_its_followers(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as running, contextlib.ExitStack() as stack:
        leader = running.leader()
        with leader.client() as client:
            lease_id = client.lease(600).id
            client.put("key", "value", lease=lease_id)
            client.auth.add_user("root", "s3cret")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        client = stack.enter_context(leader.client(user="root", password="s3cret"))
        assert client.lease_info(lease_id + 1) is None
        for member in running.serving_members(leader):
            stack.enter_context(member.paused())
        assert client.lease_info(lease_id, keys=True).keys == ["key"]
        with pytest.raises(ClientError):
            client.lease_info(lease_id + 1, timeout=0.3)
