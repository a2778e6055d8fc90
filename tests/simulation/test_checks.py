"""Each check of the simulation fails if its rule is broken by hand, and passes otherwise.

A mutant shows only the first check that notices it. These tests reach the clauses that come later, or have no mutant.
"""

import random
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from raftkv.backup.archive.names import BaseBackup, RestorePoint
from raftkv.backup.archiver.status import Checked, Problem
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import Entry, EntryKind, HeartbeatResponse, RequestVoteResponse, Role
from raftkv.simulation.checks.archive import ArchiveChecks
from raftkv.simulation.checks.stalls import StallTrial
from raftkv.simulation.clients.members import Operator
from raftkv.simulation.clients.workload import RandomWatcher
from raftkv.simulation.invariants.replacements import ReplacementCheck
from raftkv.simulation.invariants.safety import HASH_INTERVAL, LOOK_BACK
from raftkv.simulation.options import BACKUP, REPAIRS, Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.archivers import AMPLE_BYTES, CHOICES, Archivers
from raftkv.simulation.world.machine import Process
from raftkv.store.engine import AUTH, StoreDamaged
from raftkv.testing.checkers.history import ClientOperation
from raftkv.testing.checkers.linearizability import Access
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import PUT, begin, call, put
from tests.support.builders.raft_messages import accepted
from tests.support.builders.store_steps import apply_put

GRANT = "/etcdserverpb.Lease/LeaseGrant"
type Change = Callable[[Simulation], None]


def started(faults: frozenset[str] = frozenset(), seed: int = 1) -> Iterator[Simulation]:
    """Yield three members without clients, which have written a key twice and flushed it."""
    simulation = Simulation(Options(seed=seed, faults=faults, clients=0, watchers=0, lockers=0), plan=[])
    for number in range(3):
        simulation.cluster.start(number)
    put(simulation.cluster, 0, b"key", b"first")
    put(simulation.cluster, 0, b"key", b"second")
    simulation.cluster.run_for(3.0)
    yield simulation
    simulation.cluster.close()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    yield from started()


def leader(simulation: Simulation) -> Process:
    process = simulation.cluster.leader()
    assert process is not None
    return process


def follower(simulation: Simulation) -> Process:
    return simulation.cluster.processes()[leader(simulation).number - 1]


def append(simulation: Simulation, process: Process, term: int, data: bytes = b"") -> None:
    """Add an uncommitted entry to a log, and check its member."""
    log = process.replica.node.log
    log.append([Entry(term, log.last_index + 1, EntryKind.NORMAL, data)])
    simulation.cluster.invariants.check(process)


def raise_alarm(simulation: Simulation, alarm: rpc_pb2.AlarmType) -> None:
    request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=follower(simulation).replica.node.id, alarm=alarm)
    call(simulation.cluster, 0, "/etcdserverpb.Maintenance/Alarm", request.SerializeToString())
    simulation.cluster.run_for(1.0)


# After every iteration


def second_leader(simulation: Simulation) -> None:
    follower(simulation).replica.node.role = Role.LEADER


def shorter_log(simulation: Simulation) -> None:
    node = leader(simulation).replica.node
    append(simulation, leader(simulation), node.term)
    node.log._truncate(node.log.last_index)


def other_entry(simulation: Simulation) -> None:
    term = leader(simulation).replica.node.term
    append(simulation, leader(simulation), term, b"one")
    append(simulation, follower(simulation), term, b"other")


def other_entry_in_a_log_of_the_same_length(simulation: Simulation) -> None:
    term, log = leader(simulation).replica.node.term, follower(simulation).replica.node.log
    append(simulation, follower(simulation), term)
    append(simulation, leader(simulation), term + 1, b"one")
    log.merge([Entry(term + 1, log.last_index, EntryKind.NORMAL, b"other")])


def other_predecessor(simulation: Simulation) -> None:
    term = leader(simulation).replica.node.term
    for process, terms in (leader(simulation), (term, term + 2)), (follower(simulation), (term + 1, term + 2)):
        for one in terms:
            append(simulation, process, one)


def commit_that_the_leader_lacks(simulation: Simulation) -> None:
    node = follower(simulation).replica.node
    append(simulation, follower(simulation), node.term)
    leader(simulation).replica.node.term += 1
    node.log.commit_to(node.log.last_index)


def different_commits(simulation: Simulation) -> None:
    for data, process in (b"", leader(simulation)), (b"other", follower(simulation)):
        node = process.replica.node
        append(simulation, process, node.term + len(data), data)
        node.log.commit_to(node.log.last_index)


def different_commits_just_before_a_failure(simulation: Simulation) -> None:
    different_commits(simulation)
    follower(simulation).replica.fail_stop.fail(OSError("the disk has failed"))


def two_votes(simulation: Simulation) -> None:
    for candidate in (1, 2):
        simulation.cluster.invariants.sent(RequestVoteResponse(3, candidate, term=9, granted=True, pre_vote=False))


def forgotten_term(simulation: Simulation) -> None:
    cluster, process = simulation.cluster, follower(simulation)
    node = process.replica.node
    cluster.message_sent(RequestVoteResponse(node.id, 1, node.term + 1, granted=False, pre_vote=False))
    cluster.kill(process.number, power=True)
    cluster.start(process.number)


def lower_commit_index(simulation: Simulation) -> None:
    process = follower(simulation)
    log = process.replica.node.log
    append(simulation, process, log.last_term)
    log.commit_to(log.last_index)
    simulation.cluster.invariants.check(process)
    log.commit -= 1


def applied_but_not_committed(simulation: Simulation) -> None:
    log = follower(simulation).replica.node.log
    log.applied += 1
    append(simulation, follower(simulation), log.last_term)


def configuration_that_is_not_applied(simulation: Simulation) -> None:
    node = follower(simulation).replica.node
    node.apply_conf_state(replace(node.conf_state, learners=(7,)), node.log.applied)
    put(simulation.cluster, leader(simulation).number, b"key", b"third")
    simulation.cluster.run_for(1.0)


def other_configuration(simulation: Simulation) -> None:
    replica = follower(simulation).replica
    replica.state.membership.apply(log_pb2.ConfChange(add=rpc_pb2.Member(ID=7, isLearner=True)), replica.state.index)
    configuration_that_is_not_applied(simulation)


def other_table(simulation: Simulation) -> None:
    follower(simulation).replica.state.store.backend.put(AUTH, b"stray", b"")
    for _ in range(HASH_INTERVAL):
        put(simulation.cluster, leader(simulation).number, b"key", b"third")
        simulation.cluster.run_for(0.2)


def other_change(simulation: Simulation) -> None:
    """One member grants a longer lease. All counts stay equal."""
    state = follower(simulation).replica.state
    grant = state.leases.grant
    state.leases.grant = lambda lease_id, ttl: grant(lease_id, ttl + 1)  # type: ignore[method-assign]
    call(simulation.cluster, 0, GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=60).SerializeToString())
    simulation.cluster.run_for(1.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "violation"),
    [
        (second_leader, "I1 election safety"),
        (shorter_log, "I2 leader append-only"),
        (other_entry, "I3 log matching"),
        (other_entry_in_a_log_of_the_same_length, "I3 log matching"),
        (other_predecessor, "I3 log matching"),
        (commit_that_the_leader_lacks, "I4 leader completeness"),
        (different_commits, "I5 state machine safety"),
        (different_commits_just_before_a_failure, "I5 state machine safety"),
        (other_configuration, r"I5 state: .* learners=\(7,\)"),
        (other_table, "I5 state: .* the hash of"),
        pytest.param(other_change, "I5 changes", marks=pytest.mark.plain_python("replaces a method")),
        (two_votes, "I6 vote durability"),
        (forgotten_term, "I6 term durability"),
        (lower_commit_index, "I9: the commit index .* falls"),
        (applied_but_not_committed, "I9: .* has applied .*, but committed"),
        (configuration_that_is_not_applied, "I10: .* uses .*, but has applied"),
    ],
)
def test_the_checks_during_a_run_find(simulation: Simulation, change: Change, violation: str) -> None:
    def change_and_check() -> None:
        change(simulation)
        for process in simulation.cluster.processes():
            simulation.cluster.after_iteration(process)
        simulation.cluster.run_for(0.0)

    with pytest.raises(Violation, match=f"^{violation}"):
        change_and_check()


# At the end


def other_key(simulation: Simulation) -> None:
    apply_put(follower(simulation).replica.state.store, rpc_pb2.PutRequest(key=b"stray"))


def other_value_on_all_members(simulation: Simulation) -> None:
    """Only the model can notice this."""
    committed = simulation.cluster.invariants.committed
    committed[:] = [replace(entry, data=entry.data.replace(b"second", b"SECOND")) for entry in committed]


def other_lease(simulation: Simulation) -> None:
    follower(simulation).replica.state.leases.grant(7, 60)


def other_history(simulation: Simulation) -> None:
    """All members end with the same keys and the same revision, and so does the model."""
    requests = [rpc_pb2.PutRequest(key=b"key", value=value) for value in (b"third", b"last")]
    for process in simulation.cluster.processes():
        apply_put(process.replica.state.store, rpc_pb2.PutRequest(key=b"key", value=b"%d" % process.number))
        apply_put(process.replica.state.store, requests[-1])
    batch = log_pb2.Batch(proposals=[log_pb2.Proposal(put=request) for request in requests])
    commit(simulation, EntryKind.NORMAL, batch.SerializeToString())


def commit(simulation: Simulation, kind: EntryKind, data: bytes) -> None:
    """Add an entry to the log of the models alone."""
    committed = simulation.cluster.invariants.committed
    committed.append(Entry(committed[-1].term, len(committed) + 1, kind, data))


def change_members(simulation: Simulation, change: log_pb2.ConfChange) -> None:
    commit(simulation, EntryKind.CONF_CHANGE, change.SerializeToString())


def missed_removal(simulation: Simulation) -> None:
    change_members(simulation, log_pb2.ConfChange(remove=follower(simulation).replica.node.id))


def reused_id(simulation: Simulation) -> None:
    missed_removal(simulation)
    change_members(simulation, log_pb2.ConfChange(add=rpc_pb2.Member(ID=follower(simulation).replica.node.id)))


def missed_move(simulation: Simulation) -> None:
    moved = rpc_pb2.Member(ID=follower(simulation).replica.node.id, peerURLs=["http://moved:2380"])
    change_members(simulation, log_pb2.ConfChange(update=moved))


def stale_register(simulation: Simulation) -> None:
    simulation.clients.accesses[b"r/0"] = [Access("put", 0, 1, b"1"), Access("get", 2, 3, seen=None)]


def cancel_watcher(simulation: Simulation, reason: str) -> None:
    watcher = RandomWatcher(simulation.clients, 100)
    simulation.history.watches.clear()
    simulation.clients.watchers[watcher] = simulation.cluster.client_loop.create_future()  # type: ignore[assignment]
    watcher.member = 0
    watcher._receive(rpc_pb2.WatchResponse(canceled=True, cancel_reason=reason).SerializeToString())


def report_data_loss(simulation: Simulation, message: str) -> None:
    error = StatusError(Code.DATA_LOSS, message)
    simulation.history.operations.append(
        ClientOperation(
            number=1, client=0, member=0, kind="range", request=rpc_pb2.RangeRequest(), invoked=0, error=error
        )
    )


def stray_file(simulation: Simulation) -> None:
    machine = follower(simulation).machine
    machine.disk.create(f"{machine.data_dir.store}/stray", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "violation"),
    [
        (other_key, "I5: member . holds revision 4"),
        (other_value_on_all_members, "I5: member . holds revision 3"),
        (other_lease, "I5: member . has the leases"),
        (missed_removal, "I10: .* the log says voters"),
        (reused_id, "I10: .* reuses the member ID"),
        (stale_register, "I11: the accesses .* are not linearizable"),
        (other_history, "I19"),
        (missed_move, "I22"),
        (stray_file, "I29"),
    ],
)
def test_the_checks_at_the_end_find(simulation: Simulation, change: Change, violation: str) -> None:
    simulation._check()
    change(simulation)
    with pytest.raises(Violation, match=f"^{violation}"):
        simulation._check()


@pytest.mark.parametrize(("report", "violation"), [(report_data_loss, "I28"), (cancel_watcher, "I14")])
def test_a_member_may_report_only_damage_that_a_fault_has_done_to_its_own_files(
    simulation: Simulation, report: Callable[[Simulation, str], None], violation: str
) -> None:
    own, other, _ = simulation.cluster.machines
    damaged, intact = own.disk.synced_files(own.data_dir.store)
    own.disk.damaged.add(damaged)
    other.disk.damaged.add(intact)
    report(simulation, str(StoreDamaged(damaged, "is truncated")))
    simulation._check()
    report(simulation, str(StoreDamaged(intact, "is truncated")))
    with pytest.raises(Violation, match=f"^{violation}"):
        simulation._check()


def test_damage_to_an_old_version_is_found_at_the_end(simulation: Simulation) -> None:
    machine = follower(simulation).machine
    files = machine.disk.synced_files(machine.data_dir.store)
    (path,) = (path for path, image in files.items() if b"first" in image)
    machine.disk.flip(path, files[path].index(b"first"), 0)
    with pytest.raises(StoreDamaged, match="checksum"):
        simulation._check()


def test_the_promotion_of_a_learner_that_never_started_is_found(
    simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def promote(member: int) -> bool:
        return True

    cluster = simulation.cluster
    operator = Operator(cluster)
    monkeypatch.setattr(operator, "_promote", promote)
    # With this seed, the operator tries a promotion before the start.
    operator._rng = random.Random(1)
    cluster.client_loop.run_in(simulation.clients.run, operator._start_added([rpc_pb2.Member(ID=7, isLearner=True)]))
    with pytest.raises(Violation, match=r"^I10: learner 7 was promoted, but never started"):
        cluster.run_for(1.0)


# After the faults


def no_quorum(simulation: Simulation) -> None:
    simulation.cluster.kill(0, power=True)
    simulation.cluster.kill(1, power=True)


def lasting_lease(simulation: Simulation) -> None:
    call(simulation.cluster, 0, GRANT, rpc_pb2.LeaseGrantRequest(TTL=3600).SerializeToString())


def lagging_member(simulation: Simulation) -> None:
    follower(simulation).replica.components.applier.suspend()


def stopped_member(simulation: Simulation) -> None:
    simulation.cluster.kill(0, power=True)


def lagging_watcher(simulation: Simulation) -> None:
    simulation.cluster.network.cuts.update((-101, number) for number in range(3))
    simulation.cluster.client_loop.run_in(simulation.clients.watch, 100)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "violation"),
    [
        (lasting_lease, "I17"),
        (no_quorum, "I23 liveness: no put was acknowledged"),
        (lagging_member, "I23 liveness: members do not agree: their terms, last indexes and applied indexes"),
        (stopped_member, r"I23 liveness: members do not agree: member 1 lists \w+, which is not running"),
        (lagging_watcher, r"I23 liveness: watchers \[100\]"),
    ],
)
def test_the_recovery_finds(simulation: Simulation, change: Change, violation: str) -> None:
    change(simulation)
    write = begin(simulation.cluster, 2, PUT, rpc_pb2.PutRequest(key=b"key").SerializeToString(), 5.0)
    write.add_done_callback(lambda done: done.exception())
    with pytest.raises(Violation, match=f"^{violation}"):
        simulation.recover()


# During a long stall


@pytest.mark.slow
def test_failing_writes_are_found_although_leases_are_renewed(simulation: Simulation) -> None:
    trial = StallTrial(simulation.cluster)
    trial.prepare()
    raise_alarm(simulation, rpc_pb2.NOSPACE)
    with pytest.raises(Violation, match=f"^I27 stalled disks: {PUT} at member"):
        # With this seed, both followers stay healthy.
        trial._stall_leader(random.Random(0))


def test_an_election_while_all_disks_are_slow_is_found(simulation: Simulation) -> None:
    cluster = simulation.cluster
    cluster.scheduler.after(0.1, cluster.kill_and_restart, leader(simulation).number, 0.1)
    with pytest.raises(Violation, match=r"^I27 stalled disks: the term rose"):
        StallTrial(cluster)._slow_down_all()


# Repairs


@pytest.fixture
def repairing() -> Iterator[Simulation]:
    yield from started(REPAIRS)


def test_an_alarm_although_all_members_agree_is_found(repairing: Simulation) -> None:
    with pytest.raises(Violation, match=r"^I35: CORRUPT is raised"):
        raise_alarm(repairing, rpc_pb2.CORRUPT)


# The backup


@pytest.fixture
def archiving(monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    """The archivers keep everything, record a hash twice a second, and leave the verification to the checks."""
    fixed = {
        "retention_seconds": 3600.0,
        "backlog_bytes": AMPLE_BYTES,
        "hash_seconds": 0.5,
        "hash_pause": 1.0,
        "maintenance_seconds": 1.0,
    }
    for name, value in fixed.items():
        monkeypatch.setitem(CHOICES, name, (value,))
    monkeypatch.setattr("raftkv.simulation.world.archivers.VERIFYING", 0.0)
    monkeypatch.setattr("raftkv.simulation.checks.archive.CATCH_UP_SECONDS", 15.0)
    for simulation in started(frozenset({BACKUP}), seed=8):
        # The first entries can then be changed for the model, because members no longer compare them.
        for _ in range(LOOK_BACK):
            put(simulation.cluster, 0, b"other", b"")
        yield simulation


def archivers(simulation: Simulation) -> Archivers:
    assert simulation.cluster.archivers is not None
    return simulation.cluster.archivers


def second_timeline(simulation: Simulation) -> None:
    """An empty timeline, which no member would report."""
    archivers(simulation).bucket.contents.put("0" * 16 + "-manifest", b"")


def invented_verification(simulation: Simulation) -> None:
    archivers(simulation).members[follower(simulation).replica].archiver.status.verified = Checked(
        entry=1, revision=1, time_us=1
    )


def invented_check(simulation: Simulation) -> None:
    archivers(simulation).members[follower(simulation).replica].archiver.status.intact = Checked(
        entry=1, revision=1, time_us=1
    )


def invented_problem(simulation: Simulation) -> None:
    archivers(simulation).members[follower(simulation).replica].archiver.status.report(Problem.DAMAGED, "invented")


def only_unchecked_base_backups(simulation: Simulation) -> None:
    """Every restore point remains, but behind a base backup that nobody has read."""
    bucket = archivers(simulation).bucket
    names = [name for name in bucket.list() if "-base-" in name]
    for name in names:
        bucket.put(name.replace("-x0-", "-x1-"), b"unread")
    bucket.delete(names)


def missed_grant(simulation: Simulation) -> None:
    prepend(simulation, log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=7, TTL=60)))


def missed_role(simulation: Simulation) -> None:
    prepend(simulation, log_pb2.Proposal(role_add=rpc_pb2.AuthRoleAddRequest(name="role")))


def missed_compaction(simulation: Simulation) -> None:
    prepend(simulation, log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=1)))


def prepend(simulation: Simulation, proposal: log_pb2.Proposal) -> None:
    """Put a proposal into the first entry, for the model alone."""
    committed = simulation.cluster.invariants.committed
    committed[0] = replace(committed[0], data=log_pb2.Batch(proposals=[proposal]).SerializeToString())


def wrong_hashes(simulation: Simulation) -> None:
    """All members have an item that no entry has made, so their hashes and later copies differ from a replay."""
    for process in simulation.cluster.processes():
        process.replica.state.store.backend.put(AUTH, b"stray", b"")
    for _ in range(5):
        put(simulation.cluster, 0, b"key", b"third")
        simulation.cluster.run_for(1.0)


def archive_stays_down(simulation: Simulation) -> None:
    archivers(simulation).bucket._failing["put"] = 1.0
    put(simulation.cluster, 0, b"key", b"third")


def member_reports_an_age(simulation: Simulation) -> None:
    """The archive is complete, but a member that has applied a write never learns that."""
    process = follower(simulation)
    put(simulation.cluster, process.number, b"key", b"third")
    process.loop.pause()


def unexpected_error(simulation: Simulation) -> None:
    archivers(simulation).bucket.contents.objects = None  # type: ignore[assignment]
    put(simulation.cluster, 0, b"key", b"third")


def changes_never_uploaded(simulation: Simulation) -> None:
    """The record of all uploads gets a later timeline, which has a base backup but no changes."""
    archivers(simulation).bucket.stored.update(
        BaseBackup("f" * 16, RestorePoint(index=1, revision=1, time_us=1), parts=1).names
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "violation"),
    [
        (second_timeline, "I38: one history has the timelines"),
        (other_value_on_all_members, "I38: .* has other keys"),
        (missed_grant, r"I38: .* the log says .*leases=\{7: "),
        (missed_role, r"I38: .* the log says .*roles=\['role'\]"),
        (missed_compaction, "I38: .* the log says .*compacted=1,"),
        (wrong_hashes, "I38: .* differs from"),
        (archive_stays_down, "I40: the backup has not caught up"),
        (member_reports_an_age, "I40: the backup has not caught up"),
        (unexpected_error, "I40: an archiver has raised"),
        (changes_never_uploaded, "I41"),
        (only_unchecked_base_backups, "I39: the last base backup that was checked"),
        (invented_verification, "I45"),
        (invented_check, "I46"),
        (invented_problem, "I49: .* no fault has caused: invented"),
    ],
)
def test_the_checks_of_the_archive_find(archiving: Simulation, change: Change, violation: str) -> None:
    def change_and_check() -> None:
        change(archiving)
        archiving.cluster.run_for(2.0)
        ArchiveChecks(archiving.cluster, archivers(archiving)).run()

    with pytest.raises(Violation, match=f"^{violation}"):
        change_and_check()


def test_an_unchanged_archive_passes_its_checks(archiving: Simulation) -> None:
    assert archivers(archiving).options.backlog_bytes == AMPLE_BYTES
    checks = ArchiveChecks(archiving.cluster, archivers(archiving))
    checks.run()
    assert checks.statistics()["restores"]


@pytest.mark.slow
def test_the_removal_of_a_member_ends_its_alarm_in_the_checks_of_the_archive(archiving: Simulation) -> None:
    cluster, full, number = archiving.cluster, follower(archiving).replica, leader(archiving).number
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=full.node.id, alarm=rpc_pb2.NOSPACE)
    removal = rpc_pb2.MemberRemoveRequest(ID=full.node.id)
    call(cluster, number, "/etcdserverpb.Cluster/MemberRemove", removal.SerializeToString())
    before_removal = len(cluster.invariants.committed) - 2
    # For the model alone: the member has raised the alarm just before its removal.
    entry = cluster.invariants.committed[before_removal]
    batch = log_pb2.Batch.FromString(entry.data)
    batch.proposals.add(alarm=alarm).caller.member = True
    for _ in range(2 * LOOK_BACK):
        put(cluster, number, b"key", b"third")
    cluster.invariants.committed[before_removal] = replace(entry, data=batch.SerializeToString())
    ArchiveChecks(cluster, archivers(archiving)).run()


@pytest.mark.slow
def test_timers_of_earlier_streams_do_not_keep_a_watcher_from_finishing(simulation: Simulation) -> None:
    cluster, clients = simulation.cluster, simulation.clients
    # A refused stream ends at once, and leaves its timer behind.
    for number in range(3):
        cluster.kill(number, power=False)
    for number in range(100, 120):
        cluster.client_loop.run_in(clients.watch, number)
    cluster.run_for(60.0)
    for number in range(3):
        cluster.start(number)
    clients.stop()
    clients.watch_until(put(cluster, 0, b"key", b"third"))
    assert cluster.run_until(lambda: all(watcher.caught_up() for watcher in clients.watchers), 8.0)


# Replacements


def test_only_a_response_since_the_last_loss_of_entries_ends_a_silence(simulation: Simulation) -> None:
    replica = leader(simulation).replica
    node, check = replica.node, ReplacementCheck(replica)
    old, other = node.followers()

    def respond_and_replace(losses: int) -> None:
        check.received(HeartbeatResponse(old, node.id, node.term, b"", losses=losses))
        check.received(HeartbeatResponse(other, node.id, node.term, b""))
        check.check()
        check._check_replacement(old, replica.components.ticker.ticks)

    with pytest.raises(Violation, match=r"I33: .* after 0 ticks of silence"):
        respond_and_replace(losses=2)
    simulation.cluster.run_for(10.0)
    respond_and_replace(losses=1)
    # The response to an append reports a loss, but does not end the silence.
    check.received(accepted(sender=old, to=node.id, term=node.term, index=0, losses=3))
    respond_and_replace(losses=2)
    with pytest.raises(Violation, match=r"I33: .* after 0 ticks of silence"):
        respond_and_replace(losses=3)
    # The leader of a new term knows of no losses.
    node.term += 1
    check.check()
    replica.components.ticker.ticks += 1000
    with pytest.raises(Violation, match=r"I33: .* after 0 ticks of silence"):
        respond_and_replace(losses=0)
