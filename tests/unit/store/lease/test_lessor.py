"""Expiry, renewal and checkpoints of leases in virtual time."""

import tracemalloc

import pytest

from raftkv.load.tasks import Ranking, Task, finish
from raftkv.replica.persistence.quota import LEASE_BYTES
from raftkv.store.lease import checkpoint_interval
from raftkv.store.lease.lessor import LOOK_LEASES
from tests.support.replica.lease_world import SLACK, LeaseCluster
from tests.support.steps import assert_grows_with_sum, count_steps


@pytest.fixture
def world() -> LeaseCluster:
    return LeaseCluster()


def expired_at(world: LeaseCluster, lease_id: int, limit: float, step: float = 0.1) -> float:
    """Return the time at which the lease expires, within `limit` seconds."""
    end = world.now + limit
    while world.now < end:
        world.sleep(step)
        world.tick()
        if not world.exists(lease_id):
            return world.now
    raise AssertionError(f"lease {lease_id} still exists after {limit} s")


def test_a_lease_expires_on_time(world: LeaseCluster) -> None:
    world.grant(7, 10)
    world.put(b"k", 7)
    world.run(9.8)
    assert world.exists(7)
    assert 10 <= expired_at(world, 7, 1.0) < 10.3
    assert not world.leader.store.newest(b"k")


def test_a_renewal_restores_the_full_ttl(world: LeaseCluster) -> None:
    world.grant(7, 10)
    world.run(9.0)
    world.renew(7)
    world.run(9.8)
    assert world.exists(7)
    assert expired_at(world, 7, 1.0) >= 19


def test_a_renewed_lease_does_not_expire_at_its_first_expiry(world: LeaseCluster) -> None:
    world.grant(7, 10)
    world.run(0.2)
    world.renew(7)
    renewed = world.now
    assert expired_at(world, 7, 12, step=0.05) >= renewed + 10


def test_a_new_leader_extends_leases_by_the_election_timeout(world: LeaseCluster) -> None:
    world.grant(7, 9)
    world.run(8.0)
    world.elect(1)
    started = world.now
    assert expired_at(world, 7, 12) >= started + 9 + SLACK


def test_a_new_leader_starts_timers_in_batches_or_on_demand(world: LeaseCluster) -> None:
    for lease_id in range(1, 11):
        world.grant(lease_id, 9)
    world.elect(1, start_timers=False)
    lessor = world.leader.lessor
    world.sleep(0.9)
    assert lessor.start_timers(4)
    asked = world.leader.leases.get(1)
    assert asked is not None
    assert lessor.remaining(asked) == pytest.approx(9 + SLACK)
    world.renew(2)
    world.run(9.5)
    # Leases without a timer do not expire.
    assert len(world.leader.leases) == 10
    world.run(2)
    assert sorted(world.leader.leases.leases) == [3, 4, 5, 6]
    assert lessor.start_timers(4)
    assert not lessor.start_timers(4)
    started = world.now
    assert expired_at(world, 3, 12) >= started + 9 + SLACK
    assert not world.leader.leases


def test_a_former_leader_expires_no_leases(world: LeaseCluster) -> None:
    world.grant(7, 10)
    old = world.leader
    old.lessor.demote()
    world.sleep(100)
    assert old.lessor.take_expired(10) == []
    assert old.lessor.take_checkpoints(10) == []


def test_a_former_leader_has_no_more_work(world: LeaseCluster) -> None:
    """It used to look for expired leases every few milliseconds until its next election."""
    for lease_id in (7, 8):
        world.grant(lease_id, 10)
    lessor = world.leader.lessor
    while not lessor.take_expired(1):
        world.sleep(0.9)
    assert lessor.has_due()
    lessor.demote()
    assert not lessor.has_due()


def test_an_expiry_is_void_in_later_terms(world: LeaseCluster) -> None:
    world.grant(7, 10)
    world.sleep(0.9)
    for _ in range(12):
        world.sleep(0.9)
        late = world.expiry(world.leader)
        if late is not None:
            break
    world.elect(1)
    world.renew(7)
    # A lost proposal is proposed again in the next term.
    assert late is not None
    assert world.commit(late) is None
    assert world.exists(7)


def test_a_checkpoint_is_void_in_later_terms(world: LeaseCluster) -> None:
    world.grant(7, 100)
    world.run(59, step=0.9)
    world.sleep(0.9)
    late = world.checkpoints(world.leader)
    if late is None:
        world.sleep(0.9)
        late = world.checkpoints(world.leader)
    world.elect(1)
    world.renew(7)
    assert late is not None
    world.commit(late)
    lease = world.leader.leases.get(7)
    assert lease is not None
    assert not lease.deadline


def test_an_expiry_does_not_affect_a_later_lease_with_the_same_id(world: LeaseCluster) -> None:
    world.grant(7, 2)
    world.run(1.9)
    world.sleep(0.5)
    expiry = world.expiry(world.leader)
    assert expiry is not None
    world.revoke(7)
    world.grant(7, 100)
    world.commit(expiry)
    assert world.exists(7)


def test_a_checkpoint_does_not_affect_a_later_lease_with_the_same_id(world: LeaseCluster) -> None:
    world.grant(7, 100)
    mark = world.checkpoints(world.leader, [(7, 3)])
    world.revoke(7)
    world.grant(7, 1000)
    world.commit(mark)
    lease = world.leader.leases.get(7)
    assert lease is not None
    assert not lease.deadline


def test_elections_do_not_keep_a_lease_alive_forever(world: LeaseCluster) -> None:
    """Without checkpoints, an election every 100 s would keep a lease of 1,000 s alive forever.

    Each election may extend it by one checkpoint interval and the election timeout.

    Known bug (etcd #17132): a lease checkpoint was lost at a later election.
    """
    world.grant(7, 1000)
    elections = 0
    while world.exists(7):
        world.run(100, step=0.9)
        elections += 1
        world.elect(elections % 3)
        assert world.now < 1000 + elections * (checkpoint_interval(1000) + 2 * SLACK)
    assert world.now >= 1000


def test_a_renewal_resets_an_applied_checkpoint(world: LeaseCluster) -> None:
    world.grant(7, 100)
    world.run(95, step=0.9)
    lease = world.leader.leases.get(7)
    assert lease is not None
    assert lease.deadline
    world.renew(7)
    renewed = world.now
    world.elect(1)
    assert expired_at(world, 7, 200, step=0.9) >= renewed + 100


def test_a_renewal_resets_a_proposed_checkpoint(world: LeaseCluster) -> None:
    world.grant(7, 100)
    mark = None
    while mark is None:
        world.sleep(0.9)
        mark = world.checkpoints(world.leader)
    # The checkpoint is proposed, but not applied: the store still has the full TTL.
    assert world.leader.lessor.renew(7)
    renewed = world.now
    world.commit(mark)
    world.commit(world.checkpoints(world.leader, [(7, 0)]))
    world.elect(1)
    assert expired_at(world, 7, 200, step=0.9) >= renewed + 100


@pytest.mark.parametrize("ttl", [2, 5, 10, 11, 12, 15, 30, 60, 90])
def test_late_renewals_after_half_of_the_ttl_need_no_log_entries(world: LeaseCluster, ttl: int) -> None:
    world.grant(7, ttl)
    for leader in (1, 2, 0):
        length = len(world.log)
        for _ in range(3):
            world.run(ttl / 2 + min(ttl / 4, 2.5), step=0.25)
            world.renew(7)
        assert len(world.log) == length
        world.elect(leader)


def test_the_clock_is_logged_only_while_a_lease_has_a_checkpoint(world: LeaseCluster) -> None:
    world.grant(7, 90)
    world.grant(8, 90)
    world.run(70, step=0.5)
    world.renew(7)
    world.revoke(8)
    length = len(world.log)
    for _ in range(3):
        world.run(45, step=0.5)
        world.renew(7)
    assert len(world.log) == length


@pytest.mark.plain_python("counts the lines that are executed")
def test_idle_leases_cost_nothing_per_minute() -> None:
    def cost(leases: int, minutes: int) -> int:
        world = LeaseCluster(1)
        for lease_id in range(1, leases + 1):
            world.grant(lease_id, 86_400)
        return count_steps(lambda: world.run(60 * minutes + 30, step=1.0))

    assert_grows_with_sum(cost, 200, 2)


def test_an_expiring_lease_is_not_renewed(world: LeaseCluster) -> None:
    world.grant(7, 2)
    world.run(1.9)
    world.sleep(0.5)
    expiry = world.expiry(world.leader)
    assert world.leader.lessor.is_expiring(7)
    world.renew(7)
    assert world.expiry(world.leader) is None
    world.commit(expiry)
    assert not world.exists(7)
    assert not world.leader.lessor.is_expiring(7)


def test_a_failed_revocation_is_proposed_again(world: LeaseCluster) -> None:
    world.grant(7, 2)
    world.run(1.9)
    world.sleep(0.5)
    assert world.expiry(world.leader) is not None
    world.leader.lessor.revocations_failed([7])
    world.renew(7)
    again = world.expiry(world.leader)
    assert again is not None
    world.commit(again)
    assert not world.exists(7)


def test_a_lost_checkpoint_needs_only_one_reset(world: LeaseCluster) -> None:
    lessor = world.leader.lessor
    world.grant(7, 30)
    while world.checkpoints(world.leader) is None:
        world.sleep(0.5)
    lessor.checkpoints_failed([7])
    assert lessor.renew(7)
    world.run(2)
    assert lessor.renew(7)
    world.renew(7)
    assert not lessor.renew(7)


def test_a_pause_of_the_leader_does_not_count(world: LeaseCluster) -> None:
    """A leader that had been paused revoked all leases (etcd #15247)."""
    world.grant(7, 10)
    world.run(5)
    world.sleep(1000)
    world.tick()
    assert world.exists(7)
    world.run(3)
    assert world.exists(7)
    world.run(2)
    assert not world.exists(7)


def test_expiry_comes_in_batches_of_keys(world: LeaseCluster) -> None:
    for lease_id in range(1, 31):
        world.grant(lease_id, 2)
        for number in range(9):
            world.put(b"%d-%d" % (lease_id, number), lease_id)
    world.run(1.5)
    world.sleep(1.0)
    batches = []
    while ids := world.leader.lessor.take_expired(50):
        batches.append(ids)
    assert [len(ids) for ids in batches] == [5] * 6
    assert sorted(lease_id for ids in batches for lease_id in ids) == list(range(1, 31))


def test_a_lease_larger_than_a_batch_expires_alone(world: LeaseCluster) -> None:
    world.grant(1, 2)
    world.grant(2, 2)
    for number in range(60):
        world.put(b"%d" % number, 1)
    world.run(1.5)
    world.sleep(1.0)
    assert world.leader.lessor.take_expired(50) == [1]
    assert world.leader.lessor.take_expired(50) == [2]


@pytest.mark.parametrize("kind", ["expiries", "checkpoints"])
def test_each_call_handles_a_limited_number_of_renewed_leases(world: LeaseCluster, kind: str) -> None:
    lessor = world.leader.lessor
    # A short lease has no checkpoints. The first checkpoint of a long one is due after a minute.
    ttl, due_seconds = (8, 8.0) if kind == "expiries" else (100, 60.0)
    for lease_id in range(1, 2 * LOOK_LEASES + 1):
        world.grant(lease_id, ttl)
    world.run(due_seconds - 3, step=0.5)
    for lease_id in range(1, 2 * LOOK_LEASES + 1):
        lessor.renew(lease_id)
    world.run(2.5, step=0.5)
    world.sleep(0.9)
    unfinished = []
    for _ in range(3):
        assert not lessor.take_expired(1000)
        assert not lessor.take_checkpoints(1000)
        unfinished.append(lessor.has_due())
    assert unfinished == [True, False, False]


@pytest.mark.slow
def test_leases_revoked_early_leave_no_memory() -> None:
    member = LeaseCluster(1).leader
    tracemalloc.start()
    try:
        for lease_id in range(1, 20_001):
            member.leases.grant(lease_id, 1_000_000)
            finish(member.leases.revoke(lease_id))
        assert tracemalloc.get_traced_memory()[0] < 1 << 20
    finally:
        tracemalloc.stop()
    member.leases.grant(7, 2)
    member.time += 0.9
    assert not member.lessor.take_expired(10)
    for _ in range(2):
        member.time += 0.9
        taken = member.lessor.take_expired(10)
    assert taken == [7]


@pytest.mark.slow
def test_a_lease_takes_about_the_memory_that_is_counted() -> None:
    member, count = LeaseCluster(1).leader, 6000
    tracemalloc.start()
    try:
        for lease_id in range(1 << 62, (1 << 62) + count):
            member.leases.grant(lease_id, 1000 + lease_id % 1000)
            member.store.leases.attach(lease_id, b"key")
        # The rest is for the manifest, and for the allocator's rounding.
        assert 0.6 < tracemalloc.get_traced_memory()[0] / (count * LEASE_BYTES) < 0.9
    finally:
        tracemalloc.stop()


def test_the_remaining_time_is_never_negative(world: LeaseCluster) -> None:
    world.grant(7, 10)
    world.sleep(0.5)
    lease = world.leader.leases.get(7)
    assert lease is not None
    assert world.leader.lessor.remaining(lease) == pytest.approx(9.5)
    for _ in range(20):
        world.sleep(0.9)
        assert world.leader.lessor.remaining(lease) >= 0


def listed(task: Task[Ranking[tuple[float, int]]]) -> list[int]:
    return [lease_id for _, lease_id in finish(task).take()]


def test_leases_are_listed_soonest_first_at_the_leader(world: LeaseCluster) -> None:
    for lease_id, ttl in ((1, 30), (2, 10), (3, 20)):
        world.grant(lease_id, ttl)
    started = world.leader.lessor.soonest_first(world.leader.leases.leases)
    next(started)
    world.revoke(3)
    world.grant(4, 15)
    assert listed(started) == [2, 3, 1]
    assert listed(world.leader.lessor.soonest_first(world.leader.leases.leases)) == [2, 4, 1]
    world.renew(2)
    follower = world.members[1]
    world.catch_up(follower)
    assert listed(follower.lessor.soonest_first(follower.leases.leases)) == [1, 2, 4]


@pytest.mark.parametrize(("ttl", "seconds"), [(2, 0), (11, 0), (12, 9), (60, 40), (90, 60), (9_000_000_000, 60)])
def test_a_checkpoint_is_due_after_about_two_thirds_of_the_ttl(ttl: int, seconds: float) -> None:
    assert checkpoint_interval(ttl) == seconds
