"""The leader's rules for replacing a member, and what the entry does to the members.

Guarantees: wiped-members.
"""

import random
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.pb.peer_pb2 import RejoinRequest, RejoinResponse
from raftkv.raft import (
    HardState,
    HeartbeatResponse,
    RaftConfig,
    RaftNode,
    RequestVoteResponse,
    Role,
)
from raftkv.raft.config import DiskStatus
from raftkv.replica.members.replacement import ReplacementRefused, choose
from raftkv.replica.state.membership import Membership
from raftkv.store.mvcc import Store
from tests.support.builders.raft_messages import accepted
from tests.support.builders.store_steps import open_backend

ELECTION = 10
WAIT, ALIVE = RejoinResponse.WAIT, RejoinResponse.ALIVE
NOT_A_MEMBER, NO_MAJORITY = RejoinResponse.NOT_A_MEMBER, RejoinResponse.NO_MAJORITY


class Leading:
    """Member 1 has just been elected. Member N has the name mN, and the test plays all others."""

    def __init__(self, directory: Path, size: int = 3) -> None:
        self.store = Store(open_backend(directory))
        self.membership = Membership(self.store)
        numbers = range(1, size + 1)
        self.membership.bootstrap([rpc_pb2.Member(ID=one, peerURLs=[f"http://m{one}:1"]) for one in numbers])
        for one in numbers:
            self.membership.publish(log_pb2.MemberAttributes(member_id=one, name=f"m{one}"))
        config = RaftConfig(id=1, random=random.Random(1), election_ticks=ELECTION, pre_vote=False, check_quorum=False)
        self.node = RaftNode(config, self.membership.conf_state, HardState(), [])
        self.node.campaign()
        self.node.advance(self.node.ready())
        for one in numbers[1:]:
            self.node.step(RequestVoteResponse(sender=one, to=1, term=1, granted=True, pre_vote=False))
        assert self.node.role is Role.LEADER
        self.node.advance(self.node.ready())

    def wait(self, ticks: int, *responding: int, disk_ticks: int = 0, behind: int = 0) -> None:
        for _ in range(ticks):
            self.node.tick()
            for one in responding:
                self.node.step(
                    HeartbeatResponse(
                        sender=one, to=1, term=1, context=b"", disk_ticks=disk_ticks, stalled_recently=False
                    )
                )
                if one != behind:
                    self.node.step(accepted(sender=one, term=1, index=1))

    def apply(self, change: log_pb2.ConfChange) -> None:
        index = self.membership.changed_at + 1
        self.membership.apply(change, index)
        self.node.apply_conf_state(self.membership.conf_state, index)

    def replace(self, old: int, new: int) -> None:
        self.apply(
            log_pb2.ConfChange(replace=log_pb2.Replacement(old=old, new=new, name=self.membership.get(old).name))
        )

    def choose(self, number: int, *, former: int = 0, name: str = "", url: str = "") -> int:
        request = RejoinRequest(name=name or f"m{number}", peer_urls=[url or f"http://m{number}:1"], former_id=former)
        return choose(self.node, self.membership, request)

    def refusal(self, number: int, *, former: int = 0, name: str = "", url: str = "") -> int:
        with pytest.raises(ReplacementRefused) as refused:
            self.choose(number, former=former, name=name, url=url)
        return refused.value.outcome


def test_a_new_leader_waits_for_three_election_timeouts(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.wait(3 * ELECTION - 1, 2)
    assert leading.refusal(3) == WAIT
    leading.wait(1, 2)
    assert leading.choose(3) == 3


def test_a_member_that_responds_is_not_replaced(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.wait(5 * ELECTION, 2, 3)
    assert (leading.refusal(1), leading.refusal(3)) == (ALIVE, ALIVE)
    leading.wait(3 * ELECTION - 1, 2)
    assert leading.refusal(3) == WAIT


def test_name_and_url_must_be_those_of_a_member(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.wait(3 * ELECTION, 2)
    assert leading.refusal(3, name="other") == NOT_A_MEMBER
    assert leading.refusal(3, url="http://elsewhere:1") == NOT_A_MEMBER
    assert leading.refusal(3, former=3, url="http://elsewhere:1") == NOT_A_MEMBER


def test_a_replaced_id_may_return_but_a_removed_one_may_not(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.replace(3, 30)
    leading.wait(3 * ELECTION, 2)
    assert leading.choose(3, former=3) == 30
    leading.apply(log_pb2.ConfChange(remove=30))
    assert leading.refusal(3) == NOT_A_MEMBER
    leading.apply(log_pb2.ConfChange(add=rpc_pb2.Member(ID=31, peerURLs=["http://m3:1"])))
    leading.wait(3 * ELECTION, 2)
    assert (leading.refusal(3, former=3), leading.refusal(3, former=30)) == (NOT_A_MEMBER, NOT_A_MEMBER)
    assert leading.choose(3) == 31


def test_the_others_must_be_a_healthy_majority(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.wait(1, 3)
    leading.wait(3 * ELECTION, 2, behind=2)
    assert leading.refusal(3) == NO_MAJORITY
    leading.wait(1, 2, disk_ticks=ELECTION)
    assert leading.refusal(3) == NO_MAJORITY
    leading.wait(1, 2)
    assert leading.choose(3) == 3
    leading.node.report_disk(DiskStatus(ticks=ELECTION, stalled=True))
    assert leading.refusal(3) == NO_MAJORITY
    leading.node.report_disk(DiskStatus())
    leading.wait(ELECTION)
    assert leading.refusal(3) == NO_MAJORITY


def test_one_member_rejoins_at_a_time_unless_it_goes_silent(tmp_path: Path) -> None:
    leading = Leading(tmp_path, 5)
    leading.replace(5, 50)
    leading.wait(3 * ELECTION, 2, 3, 50)
    assert leading.refusal(4) == WAIT
    leading.wait(ELECTION, 2, 3)
    assert leading.choose(4) == 4


def test_replacements_without_a_promotion_slow_down(tmp_path: Path) -> None:
    leading, member = Leading(tmp_path), 3
    for elections in (3, 3, 3, 6, 12):
        leading.wait(elections * ELECTION - 1, 2)
        assert leading.refusal(3) == WAIT
        leading.wait(1, 2)
        leading.replace(leading.choose(3), member := member + 1)
    leading.apply(log_pb2.ConfChange(promote=member))
    leading.wait(3 * ELECTION, 2)
    assert leading.choose(3) == member


def test_only_the_successor_of_a_voter_is_to_be_promoted_also_after_a_restart(tmp_path: Path) -> None:
    leading = Leading(tmp_path)
    leading.apply(log_pb2.ConfChange(add=rpc_pb2.Member(ID=4, peerURLs=["http://m4:1"], isLearner=True)))
    for old, new in ((3, 30), (30, 31), (4, 40)):
        leading.replace(old, new)
    loaded = Membership(leading.store)
    assert loaded.get(31) == rpc_pb2.Member(ID=31, name="m3", peerURLs=["http://m3:1"], isLearner=True)
    assert (loaded.conf_state.voters, loaded.conf_state.learners, loaded.removed) == ((1, 2), (31, 40), {3, 4, 30})
    assert (loaded.lineage(31).promote, loaded.lineage(40).promote) == (True, False)
    with pytest.raises(errors.MemberExist):
        leading.replace(31, 3)
    assert leading.membership.members == loaded.members
