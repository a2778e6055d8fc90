"""When a member has an outage. Real Raft nodes run in lockstep; the test decides which links and disks work."""

from functools import partial

import pytest

from raftkv.raft import DiskStatus, Message, RequestVoteResponse
from raftkv.replica.driver.availability import Availability, Outage
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from tests.unit.raft.group import Group

ELECTION = 10
LIMIT = 3 * ELECTION


class ObservedMembers:
    """Members 1 to `size`, of which 1 leads."""

    def __init__(self, size: int) -> None:
        self.group = group = Group(size, election_ticks=ELECTION)
        self.disks = {one: DiskMonitor(election_ticks=ELECTION, tick_seconds=0.1) for one in group.nodes}
        self.members = {
            one: Availability(node, self.disks[one], lambda one=one: len(group.applied[one]), 70)  # type: ignore[misc]
            for one, node in group.nodes.items()
        }
        self.cut: set[int] = set()
        self.stalled: set[int] = set()
        self.votes_arrive = True
        self.changes: list[tuple[int, Outage | None]] = []
        self._writing: set[int] = set()
        for one, member in self.members.items():
            member.subscribe(partial(self._record, one))
        group.elect(1)
        self.run(2)

    def _record(self, member: int, outage: Outage | None) -> None:
        if outage is not dict(self.changes).get(member):
            self.changes.append((member, outage))

    def write(self) -> None:
        self.group.nodes[1].propose([b"x"])
        self.group.take(1)
        self._settle()

    def run(self, ticks: int) -> None:
        for _ in range(ticks):
            for one, node in self.group.nodes.items():
                node.report_disk(self.disks[one].tick())
                self.group.tick(one)
                self.members[one].tick()
            self._settle()

    def _arrives(self, message: Message) -> bool:
        is_vote = isinstance(message, RequestVoteResponse) and not message.pre_vote
        return not {message.sender, message.to} & self.cut and (self.votes_arrive or not is_vote)

    def _settle(self) -> None:
        group = self.group
        while group.network or any(writes for one, writes in group.unsynced.items() if one not in self.stalled):
            for one in group.nodes.keys() - self.stalled:
                group.sync(one)
            messages, group.network = group.network, []
            for message in filter(self._arrives, messages):
                group.deliver(message)
        writing = {one for one, writes in group.unsynced.items() if writes}
        for one in writing - self._writing:
            self.disks[one].log.begin()
        for one in self._writing - writing:
            self.disks[one].log.end()
        self._writing = writing


@pytest.mark.parametrize("victim", [1, 2], ids=["leader", "follower"])
def test_an_outage_begins_three_election_timeouts_after_the_cut_and_ends_with_it(victim: int) -> None:
    world = ObservedMembers(3)
    world.cut = {victim}
    world.run(LIMIT - 1)
    assert world.changes == []
    world.run(2)
    assert world.changes == [(victim, Outage.CUT_OFF)]
    world.run(10 * LIMIT)
    world.cut = set()
    world.run(ELECTION)
    assert world.changes == [(victim, Outage.CUT_OFF), (victim, None)]


def test_an_election_is_no_outage_however_often_it_fails() -> None:
    world = ObservedMembers(5)
    world.cut, world.votes_arrive = {1}, False
    world.run(10 * LIMIT)
    assert not any(node.leader for node in world.group.nodes.values())
    assert world.changes == [(1, Outage.CUT_OFF)]


@pytest.mark.parametrize("victim", [1, 2], ids=["leader", "follower"])
def test_a_stalled_disk_is_an_outage_three_election_timeouts_after_the_others_commit(victim: int) -> None:
    world = ObservedMembers(3)
    world.stalled = {victim}
    world.write()
    world.run(LIMIT - 1)
    assert world.changes == []
    world.run(3)
    assert world.changes == [(victim, Outage.STALLED)]
    world.stalled = set()
    world.run(2)
    assert world.changes == [(victim, Outage.STALLED), (victim, None)]


def test_a_stalled_disk_is_an_outage_if_the_others_elect_a_leader() -> None:
    world = ObservedMembers(5)
    world.stalled, world.cut = {5}, {1}
    world.run(2 * ELECTION + LIMIT + 2)
    assert world.group.nodes[5].log.commit == len(world.group.applied[5])
    assert (5, Outage.STALLED) in world.changes


@pytest.mark.parametrize(("size", "stalled"), [(1, {1}), (2, {2}), (3, {1, 2, 3}), (3, {2, 3})])
def test_stalled_disks_are_no_outage_if_no_member_is_better_off(size: int, stalled: set[int]) -> None:
    world = ObservedMembers(size)
    world.stalled = stalled
    world.write()
    world.run(10 * LIMIT)
    assert all(world.disks[one].problem for one in stalled)
    assert world.changes == []


@pytest.mark.parametrize(("size", "changes"), [(3, [(2, Outage.NO_ROOM), (2, None)]), (2, [])])
def test_a_lack_of_room_is_an_outage_if_the_others_are_a_quorum(size: int, changes: list[object]) -> None:
    world = ObservedMembers(size)
    for shortage in ("no room for a snapshot", ""):
        world.disks[2].report(DiskStatus(), shortage)
        world.run(1)
    assert world.changes == changes


def test_one_of_two_members_has_nobody_to_send_clients_to() -> None:
    world = ObservedMembers(2)
    world.cut = {2}
    world.run(10 * LIMIT)
    assert world.changes == []
