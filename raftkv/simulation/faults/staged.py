"""Faults that consist of several steps: sequences of events that independent faults rarely produce.

Each of them has broken a real system: leaders that lead only for a moment, a paused leader that wakes up and still
believes that it leads, a candidate that cannot send, a write that is replaced while the disk is busy with it, and a
member change that only half of the members know.
"""

import random

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import AppendEntriesResponse, EntryKind, Message, NodeId, RaftNode, Role
from raftkv.replica.replica import Replica
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import SECOND


class StagedFaults(FaultGroup):
    """The faults that consist of several steps."""

    def __init__(self, cluster: SimulatedCluster, clients: Clients) -> None:
        super().__init__(cluster, clients)
        self._not_applying: list[Replica] = []

    def heal(self) -> None:
        super().heal()
        for replica in self._not_applying:
            replica.components.applier.resume()

    @fault
    def short_terms(self, rng: random.Random, seconds: float) -> int:
        """Isolate or crash every new leader almost immediately, so that entries of several terms compete for the same
        indexes (dissertation figure 3.7)."""
        cluster = self._cluster
        waiting: set[int] = set()

        def cut(number: int) -> None:
            self._cut(self._links(number), self._election * (1.5 + 2 * rng.random()))

        def elected(number: int) -> None:
            chance = rng.random()
            waiting.clear()
            if chance < 0.5:
                cut(number)
            elif chance < 0.9:
                # `accepted` isolates this leader once a follower has accepted its first append.
                waiting.add(number)
            else:
                self._later(rng.random() * 4 * self._max_latency, cluster.kill_and_restart, number, 0.02)

        def accepted(message: Message) -> None:
            if waiting and type(message) is AppendEntriesResponse and not message.rejected:
                number = cluster.members[message.to]
                if number in waiting:
                    waiting.discard(number)
                    self._later(self._max_latency + rng.random() * self._latency, cut, number)

        def end() -> None:
            if cluster.invariants.on_leader.is_armed_with(elected):
                cluster.invariants.on_leader.disarm()
                cluster.on_message.disarm()

        cluster.invariants.on_leader.arm(elected)
        cluster.on_message.arm(accepted)
        self._later(max(seconds, 12 * self._election), end)
        leader = self._leader()
        if leader >= 0:
            elected(leader)
        return -1

    @fault
    def lost_campaign(self, rng: random.Random, seconds: float) -> int:
        """Transfer leadership to a member whose messages are lost, so that it returns later with a higher term."""
        leader = self._cluster.leader()
        if leader is None:
            return -1
        member, number = rng.choice(sorted(self._cluster.members.items()))
        self._cut(self._links(number, incoming=False), self._election * (0.1 + rng.random()))
        self._transfer_leadership(leader, member)
        return number

    @fault
    def paused_leader(self, rng: random.Random, seconds: float) -> int:
        """Pause the leader until there is another one. When it wakes up, only clients reach it, and sometimes responses
        that were sent before it was paused."""
        leader = self._cluster.leader()
        if leader is None:
            return -1
        network, number = self._cluster.network, leader.number
        awake = self._heartbeat + self._election * (2.5 + 2.5 * rng.random())
        incoming = [(other, number) for other in self._cluster.in_service if other != number]
        if rng.random() < 0.5:
            late = awake + self._election * (0.05 + 0.6 * rng.random())
            network.held.update(dict.fromkeys(incoming, self._cluster.scheduler.now + int(late * SECOND)))

        def fall_asleep() -> None:
            for link in incoming:
                network.held.pop(link, None)
            leader.loop.pause()
            # The isolation lasts long enough for the leader to break a guarantee after it wakes up.
            self._cut(self._links(number), awake + 2 * self._election + 2 * rng.random())

        self._later(self._heartbeat, fall_asleep)
        self._later(awake, leader.loop.resume)
        return number

    @fault
    def replaced_write(self, rng: random.Random, seconds: float) -> int:
        """Replace entries while the disk of the only follower that received them is still writing them.

        The leader's disk is slow as well. Its power fails before it has written the entries, and the other members
        elect a new leader.
        """
        cluster, election = self._cluster, self._election
        number = self._leader()
        if number < 0 or len(cluster.in_service) < 2:
            return -1
        follower = rng.choice([other for other in cluster.in_service if other != number])
        alone = 0.1 + election * (0.4 + 0.5 * rng.random())
        elected = alone + election * (2.0 + rng.random())
        written = elected + election * (0.3 + 0.5 * rng.random())
        for slow, until in ((number, alone + election), (follower, written)):
            cluster.machines[slow].stall(until)
        self._cut(self._links(number, except_to=follower), alone)
        self._cut(self._links(follower, except_to=number), elected)
        self._later(alone, self._lose_power, number)
        self._later(alone, self._cut, [(number, follower), (follower, number)], elected - alone)
        self._later(written - 0.001, cluster.machines[follower].set_sync_seconds, 0.3 * election)
        self._later(written + election, cluster.machines[follower].set_sync_seconds, 0.0008)
        return follower

    def _lose_power(self, number: int) -> None:
        self._cluster.machines[number].stall(0.0)
        self._cluster.kill_and_restart(number, 0.02)

    @fault
    def partitioned_change(self, rng: random.Random, seconds: float) -> int:
        """Request two member changes at once, and partition the cluster as soon as a leader has applied one.

        The leader keeps only the members that it now needs for a quorum. The others may not know of the change, or may
        not have applied it.
        """
        cluster = self._cluster
        leader = cluster.leader()
        if leader is None:
            return -1
        before = {process.number: process.replica.node.conf_state.voters for process in cluster.processes()}
        others = [other for other in cluster.in_service if other != leader.number]
        if others and rng.random() < 0.6:
            self._stop_applying(rng.choice(others))

        def sent(message: Message) -> None:
            process = cluster.process(cluster.members[message.sender])
            if process is not None and _has_applied_change(process.replica.node, before.get(process.number)):
                end()
                self._partition_after_change(rng, process)

        def end() -> None:
            if cluster.on_message.is_armed_with(sent):
                cluster.on_message.disarm()

        cluster.on_message.arm(sent)
        self._later(max(seconds, 20 * self._election), end)
        leader.loop.run_in(_request_changes, leader, self._two_changes(rng, leader.replica.node))
        return leader.number

    def _two_changes(self, rng: random.Random, leader: RaftNode) -> list[peer_pb2.MemberChange]:
        """Return two changes that both remove a voter, or both add one."""
        others = [voter for voter in leader.conf_state.voters if voter != leader.id]
        if len(others) >= 4 and rng.random() < 0.7:
            removals = (rpc_pb2.MemberRemoveRequest(ID=member) for member in rng.sample(others, 2))
            return [peer_pb2.MemberChange(remove=removal) for removal in removals]
        first = len(self._cluster.machines)
        urls = (f"http://m{number}:2380" for number in (first, first + 1))
        return [peer_pb2.MemberChange(add=rpc_pb2.MemberAddRequest(peerURLs=[url])) for url in urls]

    def _partition_after_change(self, rng: random.Random, leader: Process) -> None:
        """Leave a leader with the smallest quorum, including the added members, which are started now."""
        cluster, voters = self._cluster, leader.replica.node.conf_state.voters
        added = [voter for voter in voters if voter not in cluster.members]
        new = range(len(cluster.machines), len(cluster.machines) + len(added))
        existing = [cluster.members[voter] for voter in voters if voter in cluster.members]
        existing = [number for number in existing if number != leader.number]
        rng.shuffle(existing)
        side = {leader.number, *existing[: max(0, len(voters) // 2 - len(added))], *new}
        numbers = [*cluster.in_service, *new]
        links = [(one, other) for one in numbers for other in numbers if (one in side) != (other in side)]
        self._cut(links, self._election * (5 + 5 * rng.random()))
        for member in added:
            cluster.join(member, leader.known_members())

    def _stop_applying(self, number: int) -> None:
        """Make a member apply nothing until `heal`, as if it had a large backlog."""
        process = self._cluster.process(number)
        if process is not None:
            process.replica.components.applier.suspend()
            self._not_applying.append(process.replica)


def _request_changes(process: Process, changes: list[peer_pb2.MemberChange]) -> None:
    """Make member changes at the same time, ignoring the outcome."""
    if not process.replica.fail_stop.failed.done():
        for change in changes:
            task = process.loop.create_task(process.replica.api.member_changes.change(change))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())


def _has_applied_change(node: RaftNode, before: tuple[NodeId, ...] | None) -> bool:
    """Whether a leader's voters have changed, and its log contains no unapplied change."""
    log = node.log
    return (
        node.role is Role.LEADER
        and before is not None
        and node.conf_state.voters != before
        and not any(entry.kind is EntryKind.CONF_CHANGE for entry in log.slice(log.applied + 1, log.last_index + 1))
    )
