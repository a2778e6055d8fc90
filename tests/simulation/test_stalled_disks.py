"""Stalled disks in virtual time, with an election timeout of one second: who leads, and who is still served.

Guarantees: slow-disks, lease-expiry.
"""

import gc
import logging
from collections.abc import Callable, Iterator

import pytest

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import NOBODY, Message, Ready, Role, TimeoutNow
from raftkv.replica.driver.log_writer import LONG_QUEUE
from raftkv.replica.replica import Replica
from raftkv.simulation.checks.stalls import GRANT, KEEP_ALIVE, LEASE_ID, PUT, Probe, StallTrial
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import LinkConditions, Options
from tests.simulation.calls import call

TRANSFER_SECONDS = 1.8
"""An election timeout, a few ticks, and the pause between two requests of a probe."""


class Stage(StallTrial):
    """A running cluster with a lease of five seconds."""

    def __init__(self, nodes: int, seed: int) -> None:
        self.cluster = SimulatedCluster(Options(seed=seed, nodes=nodes))
        super().__init__(self.cluster)
        for number in range(nodes):
            self.cluster.start(number)
        self.prepare(lease_seconds=5)
        self.first = self.leader().number
        self.others = [number for number in range(nodes) if number != self.first]
        self.run_for = self.cluster.run_for
        self._term = self.leader().replica.node.term

    def replica(self, number: int) -> Replica:
        process = self.cluster.process(number)
        assert process is not None
        return process.replica

    def in_member(self, number: int, call: Callable[[Replica], object]) -> None:
        process = self.cluster.process(number)
        assert process is not None
        process.loop.run_in(lambda: (call(process.replica), process.replica.components.wakeup.set()))

    def stall_during_membership_change(self, seconds: float) -> None:
        """Add a learner, and stall the leader when it writes the commit index of that change."""
        change = log_pb2.ConfChange(add=rpc_pb2.Member(ID=9, peerURLs=["http://m9:2380"], isLearner=True))
        self.in_member(self.first, lambda replica: replica.node.propose_conf_change(change.SerializeToString()))
        log = self.replica(self.first).node.log
        assert self.cluster.run_until(lambda: log.writing == log.last_index > log.durable, 1.0, step=0.00001)
        self.stall(self.first, seconds)
        self.run_for(0.1)
        assert log.durable == log.decided > log.commit

    def call(self, path: str, request: bytes) -> None:
        """Call the first leader, and wait for its response."""
        loop, calls = self.cluster.client_loop, []
        loop.run_in(
            lambda: calls.append(loop.create_task(self.cluster.caller(-1).call(self.first, path, [request], 5.0)))
        )
        assert self.cluster.run_until(calls[0].done, 5.0, step=0.001)
        calls[0].result()

    def stall_flush(self, seconds: float) -> None:
        """Start a flush on the leader that takes this long, while its log stays fast."""
        self.stall(self.first, seconds)
        self.in_member(self.first, lambda replica: replica.components.flusher.begin())
        self.run_for(0.01)
        self.stall(self.first, 0.0)

    def elections(self) -> int:
        """Return the number of terms that any member has begun since the start of the test."""
        return max(process.replica.node.term for process in self.cluster.processes()) - self._term

    def serve(self, numbers: list[int], seconds: float) -> float:
        """Write and renew through these members, and return the longest time without success."""
        probes = [*self.renewers(numbers), *self.writers(numbers)]
        self.run_for(seconds)
        return max([probe.stop() for probe in probes])


type Start = Callable[..., Stage]


@pytest.fixture
def start() -> Iterator[Start]:
    stages: list[Stage] = []

    def started(nodes: int = 3, seed: int = 1) -> Stage:
        stages.append(Stage(nodes, seed))
        return stages[-1]

    yield started
    for stage in stages:
        stage.cluster.close()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 4, 5])
def test_a_stalled_leader_transfers_leadership_and_stays_a_follower(
    start: Start, nodes: int, caplog: pytest.LogCaptureFixture
) -> None:
    stage = start(nodes)
    stage.stall(stage.first, 30.0)
    with caplog.at_level(logging.INFO, "raftkv.replica"):
        own = stage.renewers([stage.first])
        assert stage.serve(stage.others, 29.0) < TRANSFER_SECONDS
        assert own[0].stop() < TRANSFER_SECONDS
        assert "a sync of the log has taken 2" in stage.replica(stage.first).components.disk.problem
        assert not any(stage.replica(number).components.disk.problem for number in stage.others)
        stage.serve(stage.others, 2.0)
        assert stage.serve([stage.first], 5.0) < 0.6
    assert stage.elections() == 1
    assert stage.leader().number != stage.first
    assert [message.partition(";")[0] for message in caplog.messages if "disk" in message] == [
        "the disk is stalled: a sync of the log has taken 1.0 s",
        f"transferring leadership to member {stage.leader().replica.node.id:x}, because the disk is stalled",
        "draining clients to the other members, because this member's disk is stalled",
        "the disk is no longer stalled",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_no_client_notices_a_short_stall_of_one_disk(start: Start, leads: bool) -> None:
    """The writers send several hundred batches, which the stalled member does not acknowledge."""
    stage = start()
    stalled = stage.first if leads else stage.others[0]
    stage.stall(stalled, 0.8)
    put, get = rpc_pb2.PutRequest(key=b"k", value=bytes(1000)), rpc_pb2.RangeRequest(key=b"k")
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=LEASE_ID)
    probes = [
        *(Probe(stage.cluster, number, PUT, put.SerializeToString(), 0.0) for number in range(3)),
        Probe(stage.cluster, stalled, "/etcdserverpb.KV/Range", get.SerializeToString(), 0.02),
        Probe(stage.cluster, stage.others[1], KEEP_ALIVE, renewal.SerializeToString(), 0.02),
    ]
    stage.run_for(0.75)
    log = stage.replica(stalled).node.log
    assert log.applied - log.durable > 300
    assert max(probe.stop() for probe in probes) < 0.05


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["the stalled follower", "the leader"])
def test_a_stalled_log_keeps_nothing_for_each_read(start: Start, reader: str) -> None:
    stage = start()
    stage.cluster.network.conditions = LinkConditions(latency=0.0001, jitter=0.0)
    stalled = stage.others[0]
    stage.stall(stalled, 2.5)
    stage.call(PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString())
    # The leader's rounds now need the stalled follower.
    stage.cluster.network.cuts[stage.others[1], stage.first] += 1
    get = rpc_pb2.RangeRequest(key=b"k").SerializeToString()
    probe = Probe(stage.cluster, stage.first if reader == "the leader" else stalled, "/etcdserverpb.KV/Range", get, 0.0)
    gc.collect()
    others, sent = count_readys(), stage.cluster.network.sent
    stage.run_for(2.0)
    assert probe.stop() < 0.2
    assert stage.cluster.network.sent - sent > 16 * LONG_QUEUE
    assert count_readys() - others <= LONG_QUEUE
    stage.run_for(1.0)
    assert stage.replica(stalled).node.log.durable == stage.replica(stage.first).node.log.last_index


def count_readys() -> int:
    return sum(type(one) is Ready for one in gc.get_objects())


def test_a_leader_reports_no_time_for_a_lease_whose_revocation_it_has_yet_to_apply(start: Start) -> None:
    """The leader waits for its disk, as it does beyond the limit of early entries. A follower acknowledges the call."""
    stage = start()
    stage.replica(stage.first).node.log._max_early_bytes = 0
    stage.stall(stage.first, 0.5)
    revocation = rpc_pb2.LeaseRevokeRequest(ID=LEASE_ID).SerializeToString()
    call(stage.cluster, stage.others[0], "/etcdserverpb.Lease/LeaseRevoke", revocation)
    assert stage.replica(stage.first).state.leases.exists(LEASE_ID)
    question = rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE_ID).SerializeToString()
    answer = call(stage.cluster, stage.first, "/etcdserverpb.Lease/LeaseTimeToLive", question)
    assert rpc_pb2.LeaseTimeToLiveResponse.FromString(answer).TTL == -1


def test_proposals_still_share_entries_if_all_disks_are_slow(start: Start) -> None:
    stage = start()
    for machine in stage.cluster.machines:
        machine.set_sync_seconds(0.05)
    state, put = stage.replica(stage.first).state, rpc_pb2.PutRequest(key=b"k").SerializeToString()
    index, revision = state.index, state.store.revision
    for number in range(20):
        Probe(stage.cluster, stage.first, PUT, put, 0.002 * number)
    stage.run_for(1.0)
    assert state.store.revision - revision > 5 * (state.index - index)


@pytest.mark.slow
def test_an_idle_leader_notices_its_stall_at_the_next_write(start: Start) -> None:
    stage = start()
    # The expiry of the lease is a write.
    stage.run_for(15.0)
    stage.stall(stage.first, 30.0)
    stage.run_for(4.0)
    assert (stage.elections(), stage.replica(stage.first).components.disk.problem) == (0, "")
    writers = stage.writers(stage.others)
    stage.run_for(TRANSFER_SECONDS)
    assert stage.leader().number != stage.first
    stage.run_for(5.0)
    assert max(probe.stop() for probe in writers) < TRANSFER_SECONDS


@pytest.mark.slow
def test_a_single_write_does_not_end_the_renewals_of_an_idle_cluster(start: Start) -> None:
    """The write is the leader's own: the expiry of another lease."""
    stage = start()
    renewers = stage.renewers(stage.others)
    grant = rpc_pb2.LeaseGrantRequest(ID=2, TTL=5).SerializeToString()
    Probe(stage.cluster, stage.first, GRANT, grant, 100.0)
    stage.run_for(3.0)
    stage.stall(stage.first, 30.0)
    stage.run_for(20.0)
    assert max(probe.stop() for probe in renewers) < TRANSFER_SECONDS
    assert not stage.leader().replica.state.leases.exists(2)


@pytest.mark.slow
def test_a_leader_whose_store_alone_is_stalled_transfers_leadership_later(start: Start) -> None:
    """Such a member serves its clients, but cannot compact its log or free memory."""
    stage = start()
    renewers = stage.renewers(stage.others)
    stage.serve(stage.others, 0.1)
    stage.stall_flush(30.0)
    assert stage.serve(stage.others, 5.0) < 0.6
    assert stage.elections() == 0
    assert stage.serve(stage.others, 5.0) < 0.8
    assert stage.elections() == 1
    assert "a flush of the store" in stage.replica(stage.first).components.disk.problem
    assert max(probe.stop() for probe in renewers) < 0.8


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_renewals_continue_while_others_wait_for_the_log(start: Start, nodes: int) -> None:
    start(nodes).stall_all()


@pytest.mark.slow
def test_a_large_flush_is_not_a_stall(start: Start) -> None:
    stage = start()
    leader = stage.replica(stage.first)
    stage.in_member(stage.first, lambda replica: replica.components.flusher.begin())
    for key in range(7):
        stage.call(PUT, rpc_pb2.PutRequest(key=b"%d" % key, value=bytes(1 << 20)).SerializeToString())
    assert leader.state.store.backend.pending_bytes > 7 << 20
    stage.stall_flush(10.0)
    stage.run_for(11.0)
    assert not leader.node.disk.stalled_recently
    assert stage.elections() == 0


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.7, 1.0, 1.5, 3.0])
@pytest.mark.parametrize("nodes", [3, pytest.param(5, marks=pytest.mark.soak)])
def test_leadership_stays_where_it_is_when_all_disks_are_slow(
    start: Start, nodes: int, seconds: float, caplog: pytest.LogCaptureFixture
) -> None:
    stage = start(nodes)
    for machine in stage.cluster.machines:
        machine.set_sync_seconds(seconds)
    stage.serve(stage.others, 40.0)
    assert stage.elections() == 0
    assert caplog.text.count("keeping leadership") <= 1


def test_leadership_stays_where_it_is_when_all_disks_stall_during_a_write_without_entries(start: Start) -> None:
    """The followers write nothing, so they report fast disks until the leader makes them write."""
    stage = start()
    stage.stall_during_membership_change(20.0)
    for number in stage.others:
        stage.stall(number, 19.9)
    stage.run_for(25.0)
    assert stage.elections() == 0


def test_a_stall_is_noticed_without_any_write_of_a_client(start: Start) -> None:
    """Even an idle member flushes its store every two seconds."""
    stage = start()
    renewers = stage.renewers(stage.others)
    stage.stall(stage.first, 30.0)
    stage.run_for(8.5)
    assert stage.replica(stage.first).components.disk.problem
    assert stage.leader().number != stage.first
    assert max(probe.stop() for probe in renewers) < 0.8


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_stalled_leader_stays_if_an_election_needs_an_idle_follower_that_is_stalled_too(
    start: Start, nodes: int
) -> None:
    """The followers flush later than the leader, and so still report fast disks when the leader notices its stall."""
    stage = start(nodes)
    stage.in_member(stage.first, lambda replica: replica.components.flusher.begin())
    stage.run_for(1.5)
    for number in stage.others:
        stage.in_member(number, lambda replica: replica.components.flusher.begin())
    stage.run_for(0.1)
    for number in [stage.first, *stage.others[: nodes // 2]]:
        stage.stall(number, 30.0)
    renewers = stage.renewers(stage.others)
    stage.run_for(25.0)
    assert max(probe.stop() for probe in renewers) < 0.7
    assert stage.elections() == 0


@pytest.mark.slow
def test_leadership_does_not_follow_short_stalls_from_member_to_member(start: Start) -> None:
    stage = start()
    for _ in range(12):
        stage.stall(stage.leader().number, 2.0)
        stage.serve([0, 1, 2], 4.0)
    assert stage.elections() == 2


@pytest.mark.slow
def test_a_member_that_has_recovered_takes_over_from_a_long_stall(start: Start) -> None:
    stage = start()
    outages = []
    for _ in range(4):
        stalled = stage.leader().number
        stage.stall(stalled, 10.0)
        outages.append(stage.serve([number for number in range(3) if number != stalled], 11.0))
    assert stage.elections() == 4
    assert max(outages[:2]) < TRANSFER_SECONDS
    assert max(outages) < TRANSFER_SECONDS + 2.0


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "dead"), [(1, 0), (2, 0), (3, 1), (5, 2)])
def test_a_stalled_leader_stays_if_an_election_needs_its_vote(
    start: Start, nodes: int, dead: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Nothing can be committed, but reads and renewals continue."""
    stage = start(nodes)
    for number in stage.others[:dead]:
        stage.cluster.kill(number, power=True)
    alive = [stage.first, *stage.others[dead:]]
    stage.stall(stage.first, 20.0)
    renewers = stage.renewers(alive)
    stage.serve(alive, 21.0)
    assert max(probe.stop() for probe in renewers) < 0.7
    assert stage.elections() == 0
    assert caplog.text.count("keeping leadership despite the stalled disk") == 1


@pytest.mark.slow
@pytest.mark.parametrize("which", range(4))
def test_a_stalled_follower_is_not_chosen(start: Start, which: int) -> None:
    stage = start(5)
    stage.stall(stage.first, 20.0)
    stage.stall(stage.others.pop(which), 20.0)
    assert stage.serve(stage.others, 19.0) < TRANSFER_SECONDS
    stage.serve(stage.others, 5.0)
    assert stage.elections() == 1
    assert stage.leader().number in stage.others


@pytest.mark.slow
def test_another_successor_is_chosen_if_the_first_one_dies(start: Start) -> None:
    stage = start(5)

    def kill_successor(message: Message) -> None:
        if isinstance(message, TimeoutNow):
            stage.cluster.on_message.disarm()
            stage.others.remove(stage.cluster.members[message.to])
            stage.cluster.scheduler.after(0.0, stage.cluster.kill_and_restart, stage.cluster.members[message.to], 60.0)

    stage.cluster.on_message.arm(kill_successor)
    stage.stall(stage.first, 20.0)
    renewers = stage.renewers(stage.others)
    stage.serve(stage.others, 10.0)
    assert max(probe.stop() for probe in renewers if probe.number in stage.others) < TRANSFER_SECONDS + 1.2
    assert stage.leader().number in stage.others


@pytest.mark.slow
def test_transfers_that_keep_failing_become_rare(start: Start) -> None:
    """Each attempt blocks proposals for an election timeout."""
    stage = start()
    attempts: list[Message] = []

    def lose(message: Message) -> None:
        if isinstance(message, TimeoutNow):
            attempts.append(message)
            message.to = NOBODY

    stage.cluster.on_message.arm(lose)
    stage.stall(stage.first, 60.0)
    stage.serve(stage.others, 40.0)
    assert len(attempts) == 6
    assert stage.elections() == 0
    writer = stage.writers(stage.others[:1])[0]
    stage.run_for(3.0)
    assert writer.stop() < 0.6


def test_a_stall_while_a_membership_change_is_being_committed_delays_it_only_until_the_transfer(start: Start) -> None:
    """The leader commits a change only after it has written the commit index."""
    stage = start()
    stage.stall_during_membership_change(20.0)
    assert stage.serve(stage.others, 10.0) < TRANSFER_SECONDS
    assert stage.leader().replica.node.conf_state.learners == (9,)


@pytest.mark.slow
def test_a_stalled_follower_knows_it_and_does_not_accept_leadership(start: Start) -> None:
    stage = start()
    stalled, healthy = stage.others
    stage.stall(stalled, 20.0)
    assert stage.serve([stage.first, healthy], 3.0) < 0.6
    assert stage.replica(stalled).components.disk.problem
    leader = stage.replica(stage.first).node
    order = TimeoutNow(leader.id, stage.replica(stalled).node.id, leader.term)
    stage.in_member(stalled, lambda replica: replica.inbox.receive(order))
    assert stage.serve([stage.first, healthy], 20.0) < 0.6
    assert stage.elections() == 0
    assert not stage.replica(stalled).components.disk.problem


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_members_with_fast_disks_campaign_first(start: Start, seed: int) -> None:
    stage = start(5, seed)
    slow, fast = stage.others[:2], stage.others[2:]
    for number in slow:
        stage.cluster.machines[number].set_sync_seconds(2.0)
    stage.serve(fast[:1], 4.0)
    stage.cluster.kill(stage.first, power=True)
    candidates: set[int] = set()
    stage.cluster.on_message.arm(
        lambda message: candidates.update(
            number for number in stage.others if stage.replica(number).node.role is not Role.FOLLOWER
        )
    )
    stage.run_for(2.5)
    assert candidates
    assert candidates <= {*fast}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_leader_is_elected_although_all_disks_are_slower_than_the_election_timeout(start: Start, seed: int) -> None:
    stage = start(3, seed)
    for machine in stage.cluster.machines:
        machine.disk_seconds = lambda: 1.5  # type: ignore[method-assign]
    stage.serve(stage.others, 4.0)
    stage.cluster.kill(stage.first, power=True)
    assert stage.cluster.run_until(lambda: stage.cluster.leader() is not None, 60.0)


def test_a_paused_leader_does_not_take_the_pause_for_a_stall(start: Start) -> None:
    stage = start(1)
    leader = stage.leader()
    stage.in_member(0, lambda replica: replica.node.propose([b""]))
    assert stage.cluster.run_until(lambda: not leader.idle, 1.0, step=0.00001)
    leader.loop.pause()
    stage.run_for(10.0)
    leader.loop.resume()
    stage.run_for(0.3)
    assert not leader.replica.node.disk.stalled_recently


def test_a_member_whose_log_is_stalled_lets_no_other_restart(start: Start) -> None:
    stage = start()
    stage.stall(stage.others[0], 5.0)
    stage.call(PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString())
    stage.run_for(0.1)
    leader = stage.leader()
    restart = leader.loop.create_task(leader.replica.components.rolling_restart.wait_until_dispensable())
    assert not stage.cluster.run_until(restart.done, 4.0)
    assert stage.cluster.run_until(restart.done, 10.0)
