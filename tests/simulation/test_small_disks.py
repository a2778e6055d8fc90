"""Rules for a lack of disk space that random faults do not reach, in a simulated cluster of three.

Guarantees: full-disks.
"""

import os
import random
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.replica.persistence.disk_space import ALARM_DELAY_SECONDS
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.replica import Replica
from raftkv.replica.state.alarms import NOSPACE
from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, LOST, Quarantine
from raftkv.server.peer_calls import known_members
from raftkv.simulation.checks.space import CLEAN_UPS, SpaceTrial
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.limits import limited
from raftkv.simulation.options import REPAIRS, Options
from raftkv.simulation.world.machine import Machine
from raftkv.simulation.world.scheduler import SECOND
from raftkv.system.disk import write_file
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import PUT, call, get, put
from tests.simulation.mutants import MUTANTS
from tests.simulation.searching import sim

RESERVE = 32 << 10
VALUE = b"v" * 8 * RESERVE


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    options = Options(seed=7, faults=REPAIRS, reserve_bytes=RESERVE, snapshot_count=10, catch_up_entries=1)
    cluster = SimulatedCluster(options)
    for machine in cluster.machines:
        machine.config = replace(machine.config, corrupt_check_time_seconds=0.0, scrub_interval_seconds=0.0)
        machine.start()
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0)
    put(cluster, 0, b"key", VALUE)
    cluster.run_for(3.0)
    yield cluster
    cluster.close()


def replica(machine: Machine) -> Replica:
    assert machine.process is not None
    return machine.process.replica


def roles(cluster: SimulatedCluster) -> list[Machine]:
    """Return the leader's machine, and then the others."""
    leader = cluster.leader()
    assert leader is not None
    return sorted(cluster.machines, key=lambda machine: machine.number != leader.number)


def alarmed(machine: Machine) -> bool:
    return bool(replica(machine).state.alarms.get(NOSPACE))


def compact_log(cluster: SimulatedCluster, leader: Machine) -> None:
    """Write until the leader has dropped the entries that it has now. Deletions need no space."""
    log = replica(leader).node.log
    last = log.last_index
    for _ in range(15):
        call(cluster, leader.number, "/etcdserverpb.KV/DeleteRange", b"\n\1x")
    assert cluster.run_until(lambda: log.snapshot_index > last, 3.0)


def begin_transfer(cluster: SimulatedCluster, leader: Machine, follower: Machine) -> int:
    """Run until a follower has a part of a snapshot. Return the bytes that its disk held before."""
    cluster.kill(follower.number, power=False)
    compact_log(cluster, leader)
    cluster.start(follower.number)
    used = follower.disk.used_bytes()
    assert cluster.run_until(lambda: follower.disk.used_bytes() > used + RESERVE, 5.0, step=0.0005)
    return used


def damage(machine: Machine) -> None:
    file = max(
        (one.file for one in replica(machine).state.store.backend.durable.segments if one.file),
        key=lambda file: file.values_bytes,
    )
    machine.disk.flip(file.path, 100, 0)
    machine.disk.damaged.add(file.path)
    machine.needs_repair = True
    file.damaged("fails a checksum")


def keep(machine: Machine, kind: str) -> str:
    """Give a member a quarantined file of the size of a store, and return its directory."""
    path = os.path.join(machine.data_dir.path, "old")
    write_file(machine.disk, path, VALUE)
    return Quarantine(machine.disk, machine.data_dir.path).add(kind, [path], "a test")


def add_learner(cluster: SimulatedCluster, leader: Machine) -> tuple[int, Machine]:
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m3:2380"], isLearner=True).SerializeToString()
    member = rpc_pb2.MemberAddResponse.FromString(
        call(cluster, leader.number, "/etcdserverpb.Cluster/MemberAdd", request)
    ).member.ID
    assert leader.process is not None
    return member, cluster.machines[cluster.join(member, known_members(replica(leader)))]


def promote(cluster: SimulatedCluster, leader: Machine, member: int) -> None:
    request = rpc_pb2.MemberPromoteRequest(ID=member).SerializeToString()
    call(cluster, leader.number, "/etcdserverpb.Cluster/MemberPromote", request)


@pytest.mark.slow
def test_every_check_passes_with_small_disks_rejoins_and_repairs() -> None:
    done = sim("--seeds", "2", "--seconds", "6", "--jobs", "1", "--faults", "small-disk,lost-volume,lasting-damage")
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
def test_the_trial_allows_for_retired_segments() -> None:
    """With this seed, the follower can free nearly the size of its store by deleting them."""
    done = sim("--seed", "7002511")
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param("11530847", id="an alarm that ends before the put that it fails"),
        pytest.param("11530956", id="a start that removes a replaced store"),
    ],
)
def test_the_trial_allows_for(seed: str) -> None:
    done = sim("--seed", seed, "--faults", "small-disk", "--seconds", "2")
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
def test_the_trial_notices_a_put_that_fails_without_an_alarm(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Quota, "_may_raise", lambda _: False)
    with limited({"FLUSH_BYTES": RESERVE // 8}), pytest.raises(Violation, match="although there is no alarm"):
        SpaceTrial(cluster).fill_and_free(random.Random(5), "plain")


@pytest.mark.slow
@pytest.mark.parametrize("clean_up", sorted(set(CLEAN_UPS)))
def test_deleting_everything_brings_back_every_member(cluster: SimulatedCluster, clean_up: str) -> None:
    """A lagging member has no room for its snapshot, and so raises no alarm."""
    with limited({"FLUSH_BYTES": RESERVE // 8}):
        SpaceTrial(cluster).fill_and_free(random.Random(5), clean_up)


@pytest.mark.slow
@pytest.mark.plain_python("mutants replace methods")
@pytest.mark.parametrize(
    ("mutant", "clean_up", "violation"),
    [
        ("stalled-backups-hold-the-disk", "stalled backup", "NOSPACE stays|refuses puts"),
        ("copies-files-that-stay-open", "stalled backup", "copies files"),
        ("forgets-that-the-old-store-goes", "absent member", "stays away"),
    ],
)
def test_the_trial_notices_a_disk_that_stays_jammed(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, mutant: str, clean_up: str, violation: str
) -> None:
    MUTANTS[mutant](monkeypatch.setattr)
    with limited({"FLUSH_BYTES": RESERVE // 8}), pytest.raises(Violation, match=violation):
        SpaceTrial(cluster).fill_and_free(random.Random(5), clean_up)


def test_a_full_disk_gets_the_files_of_a_reader_back_before_the_next_flush(cluster: SimulatedCluster) -> None:
    leader = roles(cluster)[0]
    store, flusher, disk = replica(leader).state.store, replica(leader).components.flusher, leader.disk
    held = [segment.file for segment in store.backend.history.segments]
    for value in (b"small", b"last"):
        put(cluster, leader.number, b"key", value)
    compaction = rpc_pb2.CompactionRequest(revision=store.revision).SerializeToString()
    call(cluster, leader.number, "/etcdserverpb.KV/Compact", compaction)
    assert cluster.run_until(lambda: disk.used_bytes() - disk.used_bytes("/") >= len(VALUE), 20.0)
    cluster.run_for(5.0)
    disk.leave_free(RESERVE // 2)
    assert cluster.run_until(lambda: alarmed(leader), 20.0)
    flushes = flusher.completed
    assert cluster.run_until(lambda: flusher.completed > flushes, 20.0, step=0.01)
    held.clear()
    cluster.run_for(0.5)
    assert (flusher.completed, disk.used_bytes() - disk.used_bytes("/")) == (flushes + 1, 0)


def test_a_full_learner_gets_no_entries_raises_no_alarm_and_is_not_promoted(cluster: SimulatedCluster) -> None:
    leader = roles(cluster)[0]
    member, learner = add_learner(cluster, leader)
    cluster.run_for(5.0)
    learner.disk.leave_free(RESERVE // 2)
    cluster.run_for(1.0)
    with pytest.raises(StatusError, match=errors.LearnerNotReady.TEXT):
        promote(cluster, leader, member)
    last = replica(learner).node.log.last_index
    put(cluster, leader.number, b"more", b"")
    cluster.run_for(1.0)
    assert (replica(learner).node.log.last_index, alarmed(leader)) == (last, False)
    assert "no room for more entries" in replica(learner).api.status.disk_problem
    learner.disk.size_bytes = None
    cluster.run_for(1.0)
    promote(cluster, leader, member)
    assert get(cluster, learner.number, b"key") == VALUE


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "new leader"])
def test_a_full_learner_is_not_promoted_before_its_disk_is_known(cluster: SimulatedCluster, event: str) -> None:
    leader, successor, _ = roles(cluster)
    member, learner = add_learner(cluster, leader)
    for _ in range(3):
        compact_log(cluster, leader)
    cluster.run_for(5.0)
    learner.disk.leave_free(RESERVE // 2)
    cluster.run_for(1.0)
    if event == "restart":
        cluster.kill(learner.number, power=False)
        learner.start()
    else:
        replica(leader).node.transfer_leader(replica(successor).node.id)
        assert cluster.run_until(lambda: cluster.leader() is successor.process, 3.0, step=0.001)
        leader = successor
    end = cluster.scheduler.now + SECOND
    while cluster.scheduler.now < end:
        with pytest.raises(StatusError, match=errors.LearnerNotReady.TEXT):
            promote(cluster, leader, member)


def test_the_leader_forgets_the_capacity_of_a_learner_that_is_down(cluster: SimulatedCluster) -> None:
    leader = roles(cluster)[0]
    member, learner = add_learner(cluster, leader)
    cluster.run_for(5.0)
    assert replica(leader).node.followers()[member].has_capacity
    cluster.kill(learner.number, power=False)
    cluster.run_for(0.5)
    assert not replica(leader).node.followers()[member].has_capacity


@pytest.mark.slow
def test_a_learner_that_refuses_its_snapshot_is_not_promoted_and_holds_no_log(cluster: SimulatedCluster) -> None:
    leader = roles(cluster)[0]
    # So that the learner has more than 90% of the log.
    for _ in range(400):
        put(cluster, leader.number, b"more", b"")
    member, learner = add_learner(cluster, leader)
    cluster.run_for(5.0)
    learner.disk.leave_free(4 * RESERVE)
    cluster.network.cuts.update([(leader.number, learner.number)])
    compact_log(cluster, leader)
    cluster.network.cuts.clear()
    assert cluster.run_until(lambda: bool(replica(learner).components.space.problem("snapshot")), 5.0)
    with pytest.raises(StatusError, match=errors.LearnerNotReady.TEXT):
        promote(cluster, leader, member)
    compact_log(cluster, leader)


def test_a_transfer_ends_when_another_program_fills_the_disk(cluster: SimulatedCluster) -> None:
    leader, follower, _ = roles(cluster)
    used = begin_transfer(cluster, leader, follower)
    follower.disk.leave_free(RESERVE // 2)
    assert cluster.run_until(lambda: bool(replica(follower).components.space.problem("snapshot")), 0.5)
    assert not cluster.run_until(lambda: alarmed(leader), 5.0)
    assert (follower.snapshots, follower.disk.used_bytes() < used + RESERVE) == (0, True)


@pytest.mark.slow
def test_the_log_that_is_kept_for_a_transfer_raises_no_alarm(cluster: SimulatedCluster) -> None:
    leader, follower, _ = roles(cluster)
    begin_transfer(cluster, leader, follower)
    cluster.kill(follower.number, power=False)
    leader.disk.leave_free(4 * RESERVE)
    # The deletions add only to the log, and more than is free.
    deletion = rpc_pb2.DeleteRangeRequest(key=bytes(RESERVE // 16)).SerializeToString()
    for _ in range(80):
        call(cluster, leader.number, "/etcdserverpb.KV/DeleteRange", deletion)
        assert not cluster.run_until(lambda: alarmed(leader), 0.2, step=0.01)
    assert replica(leader).components.space.held_bytes().keys() == {"member's snapshot"}


def test_the_alarm_of_a_member_that_then_needs_a_snapshot_is_cleared(cluster: SimulatedCluster) -> None:
    leader, follower, _ = roles(cluster)
    follower.disk.leave_free(RESERVE // 2)
    assert cluster.run_until(lambda: alarmed(leader), 5.0)
    cluster.kill(follower.number, power=False)
    compact_log(cluster, leader)
    assert cluster.run_until(lambda: not alarmed(leader), 1.0)
    follower.disk.leave_free(RESERVE // 2)
    cluster.start(follower.number)
    assert not cluster.run_until(lambda: alarmed(leader), 10.0)


def test_a_damaged_member_leaves_only_when_a_second_store_fits(cluster: SimulatedCluster) -> None:
    _, follower, _ = roles(cluster)
    follower.disk.leave_free(4 * RESERVE)
    damage(follower)
    cluster.run_for(10.0)
    assert cluster.stops == 0
    follower.disk.leave_free(follower.disk.free_bytes("") + replica(follower).components.space.missing_bytes["repair"])
    assert cluster.run_until(lambda: cluster.repair_checks.repairs == 1, 40.0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LOST, DAMAGED, DIFFERED])
def test_quarantined_files_are_deleted_instead_of_an_alarm_unless_they_differed(
    cluster: SimulatedCluster, kind: str
) -> None:
    leader, follower, _ = roles(cluster)
    directory = keep(follower, kind)
    cluster.run_for(3.0)
    assert "old" in follower.disk.list(directory)
    follower.disk.leave_free(2 * RESERVE)
    cluster.run_for(3.0)
    assert ("old" in follower.disk.list(directory), alarmed(leader)) == (kind == DIFFERED, False)
    assert Quarantine(follower.disk, follower.data_dir.path).unfinished(kind) is None


@pytest.mark.slow
@pytest.mark.parametrize("healthy", [True, False])
def test_an_alarm_waits_briefly_for_the_deletion_of_quarantined_files(cluster: SimulatedCluster, healthy: bool) -> None:
    leader, follower, other = roles(cluster)
    cluster.kill(follower.number, power=False)
    directory = keep(follower, LOST)
    cluster.start(follower.number)
    if not healthy:
        cluster.kill(other.number, power=False)
        damage(leader)
    cluster.run_for(3.0)
    put(cluster, leader.number, b"more", b"")

    def fill() -> bool:
        # Refill the disk, because the member also frees space by compacting its log.
        if "old" in follower.disk.list(directory):
            follower.disk.leave_free(RESERVE // 2)
        return alarmed(leader)

    # A refusal by the leader ends the delay early.
    seconds = ALARM_DELAY_SECONDS + 1.0 if healthy else ALARM_DELAY_SECONDS / 2
    assert cluster.run_until(fill, seconds, step=0.001) != healthy
    assert ("old" in follower.disk.list(directory)) != healthy


@pytest.mark.parametrize(
    "mutated", [False, pytest.param(True, marks=pytest.mark.plain_python("mutants replace methods"))]
)
def test_a_put_waits_for_the_deletion_of_quarantined_files(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, mutated: bool
) -> None:
    leader, follower, _ = roles(cluster)
    cluster.kill(follower.number, power=False)
    keep(follower, LOST)
    cluster.start(follower.number)
    cluster.run_for(3.0)
    put(cluster, leader.number, b"more", b"")
    cluster.run_for(3.0)
    follower.disk.leave_free(RESERVE + RESERVE // 2)
    replica(follower).components.space.measure()
    request = rpc_pb2.PutRequest(key=b"large", value=b"v" * RESERVE).SerializeToString()
    last = replica(leader).node.log.last_index
    if mutated:
        MUTANTS["refuses-puts-while-it-makes-room"](monkeypatch.setattr)
    with pytest.raises(StatusError, match=errors.NoSpace.TEXT) if mutated else nullcontext():
        call(cluster, follower.number, PUT, request)
    assert (replica(leader).node.log.last_index, alarmed(leader)) == (last + (not mutated), False)


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["down", "damaged"])
def test_quarantined_files_stay_without_a_healthy_majority(cluster: SimulatedCluster, trouble: str) -> None:
    leader, follower, other = roles(cluster)
    directory = keep(follower, LOST)
    cluster.kill(other.number, power=False)
    if trouble == "down":
        cluster.kill(leader.number, power=False)
    else:
        damage(leader)
    cluster.run_for(2.0)
    follower.disk.leave_free(2 * RESERVE)
    cluster.run_for(10.0)
    assert "old" in follower.disk.list(directory)
    cluster.start(leader.number)
    cluster.start(other.number)

    def deleted() -> bool:
        # Refill the disk, because the member also frees space by compacting its log.
        follower.disk.leave_free(2 * RESERVE)
        return "old" not in follower.disk.list(directory)

    assert cluster.run_until(deleted, 20.0)
