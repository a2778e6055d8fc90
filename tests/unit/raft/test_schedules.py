"""Sequences of events that broke Raft implementations, each as short as possible."""

import random

import pytest

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InvariantViolation,
    ProposalDropped,
    RaftConfig,
    RaftNode,
    ReadIndex,
    ReadIndexResponse,
    RequestVoteResponse,
    Role,
    SnapshotMetadata,
    TimeoutNow,
)
from tests.support.builders.raft_messages import accepted
from tests.unit.raft.group import Group


def entry(term: int, index: int, data: bytes = b"x") -> Entry:
    return Entry(term, index, EntryKind.NORMAL, data)


def start(log: list[int], *, commit: int = 0, applied: int = 0, voters: tuple[int, ...] = (1, 2, 3)) -> RaftNode:
    """Return node 1 with log entries of these terms."""
    return RaftNode(
        RaftConfig(id=1, random=random.Random(1), pre_vote=False),
        ConfState(voters=voters),
        HardState(term=max(log, default=0), commit=commit),
        [entry(term, index) for index, term in enumerate(log, 1)],
        applied=applied,
    )


def lead(node: RaftNode) -> RaftNode:
    """Make the node the leader of its next term. Its output is sent and durable, and nothing is committed."""
    node.campaign()
    node.advance(node.ready())
    node.step(RequestVoteResponse(sender=2, to=1, term=node.term, granted=True, pre_vote=False))
    assert node.role is Role.LEADER
    node.advance(node.ready())
    return node


def test_an_entry_that_is_replaced_and_restored_is_durable_after_its_second_write() -> None:
    """An ABA problem: the entry at index 1 is written in term 1, replaced in term 2, and restored by a leader of term
    3. The second write is about to overwrite the first, so the end of the first proves nothing, although index and term
    match.

    Known bug (etcd-io/raft 897e1cf): the completion of an old write counted for the entries that had replaced it.
    """
    node = start([])
    node.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=0))
    first = node.ready()
    node.step(AppendEntries(sender=3, to=1, term=2, prev_log_index=0, prev_log_term=0, entries=[entry(2, 1)], commit=0))
    second = node.ready()
    node.step(AppendEntries(sender=2, to=1, term=3, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=1))
    third = node.ready()
    node.advance(first)
    assert not node.ready().committed
    node.advance(second)
    assert not node.ready().committed
    node.advance(third)
    assert [e.term for e in node.ready().committed] == [1]


def test_the_entries_of_a_write_that_were_not_replaced_are_durable() -> None:
    node = start([])
    node.step(
        AppendEntries(
            sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1), entry(1, 2)], commit=1
        )
    )
    first = node.ready()
    node.step(AppendEntries(sender=3, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=[entry(2, 2)], commit=1))
    node.ready()
    node.advance(first)
    assert [e.index for e in node.ready().committed] == [1]


def test_lost_appends_do_not_fill_the_window_forever() -> None:
    """Byte counters leaked until no more proposals were accepted (etcd-io/raft a370b6f, e419ba5)."""
    group = Group(3, max_inflight_bytes=100)
    group.elect(1)
    for _ in range(3):
        group.nodes[1].propose([b"x" * 90])
        group.take(1)
    group.settle(lambda message: message.to == 3)
    for _ in range(4):
        group.tick(1)
        group.settle()
    assert group.nodes[3].log.last_index == group.nodes[1].log.last_index


def test_late_responses_do_not_confirm_a_later_read_with_the_same_context() -> None:
    """A follower repeats its request with the same context, and a response to the heartbeat of the first round arrives
    late.

    Known bug (etcd #20418): late heartbeat responses confirmed a later read with the same context.
    """
    leader = lead(start([1], commit=1))
    leader.step(accepted(sender=2, term=2, index=2))
    leader.step(accepted(sender=3, term=2, index=2))
    leader.advance(leader.ready())
    leader.step(ReadIndex(sender=3, to=1, term=0, context=b"again"))
    first = next(m for m in leader.ready().messages if isinstance(m, Heartbeat))
    leader.step(HeartbeatResponse(sender=2, to=1, term=2, context=first.context))
    assert any(isinstance(m, ReadIndexResponse) for m in leader.ready().messages)
    leader.step(ReadIndex(sender=3, to=1, term=0, context=b"again"))
    leader.ready()
    leader.step(HeartbeatResponse(sender=3, to=1, term=2, context=first.context))
    assert not any(isinstance(m, ReadIndexResponse) for m in leader.ready().messages)


def test_heartbeats_sent_before_a_read_do_not_confirm_it() -> None:
    """The followers may have responded before another leader committed entries that the later read must see."""
    leader = lead(start([1], commit=1))
    leader.step(accepted(sender=2, term=2, index=2))
    leader.advance(leader.ready())
    leader.read_index(b"early")
    leader.read_index(b"joins it")
    (first,) = {m.context for m in leader.ready().messages if isinstance(m, Heartbeat)}
    leader.read_index(b"late")
    leader.step(HeartbeatResponse(sender=2, to=1, term=2, context=first))
    assert [state.context for state in leader.ready().read_states] == [b"early", b"joins it"]


def test_a_new_commit_index_is_answered_only_if_an_append_was_lost() -> None:
    group = Group(3)
    group.elect(1)
    group.nodes[1].propose([b"one"])
    group.take(1)
    group.settle(lambda message: isinstance(message, AppendEntries) and message.silent)
    assert [node.log.commit for node in group.nodes.values()] == [2, 1, 1]
    group.nodes[1].propose([b"two"])
    group.take(1)
    answers: list[AppendEntriesResponse] = []
    group.on_send = lambda m: answers.append(m) if isinstance(m, AppendEntriesResponse) else None
    lost = [m for m in group.network if isinstance(m, AppendEntries) and m.to == 3]
    group.settle(lambda m: any(m is each for each in lost))
    assert [node.log.commit for node in group.nodes.values()] == [3, 3, 3]
    assert [(a.sender, a.rejected) for a in answers] == [(2, False), (3, True), (3, False)]


@pytest.mark.parametrize("window", [1, 256])
def test_lost_acknowledgements_are_requested_again(window: int) -> None:
    """The follower has all entries, but the leader does not know it, and there are no more proposals."""
    group = Group(2, max_inflight_messages=window)
    group.elect(1)
    group.nodes[1].propose([b"one"])
    group.take(1)
    group.settle(lambda message: isinstance(message, AppendEntriesResponse))
    assert group.nodes[1].log.commit == 1
    group.tick(1)
    group.settle()
    assert group.nodes[1].log.commit == 2


def test_a_new_member_installs_a_snapshot_from_before_it_was_added() -> None:
    newcomer = RaftNode(RaftConfig(id=4, random=random.Random(1)), ConfState(voters=()), HardState(), [])
    metadata = SnapshotMetadata(index=8, term=1, conf_state=ConfState(voters=(1, 2, 3)))
    newcomer.step(InstallSnapshot(sender=1, to=4, term=1, metadata=metadata))
    assert newcomer.ready().snapshot == metadata


def test_a_new_voter_has_an_election_timeout_to_respond() -> None:
    """CheckQuorum must not depose the leader because voters that it has only just contacted have not responded."""
    leader = lead(start([1], commit=1, applied=1))
    leader.step(accepted(sender=2, term=2, index=2))
    for _ in range(9):
        leader.tick()
    leader.apply_conf_state(ConfState(voters=(1, 2, 4, 5)), 9)
    leader.tick()
    assert leader.role is Role.LEADER


def test_the_applied_index_does_not_go_back_after_a_snapshot() -> None:
    node = start([1, 1], commit=2)
    assert len(node.ready().committed) == 2
    node.step(
        InstallSnapshot(
            sender=2, to=1, term=1, metadata=SnapshotMetadata(index=9, term=1, conf_state=ConfState(voters=(1, 2, 3)))
        )
    )
    node.applied_to(2)
    assert node.log.applied == 9


def test_two_members_may_use_the_same_read_context() -> None:
    group = Group(3)
    group.elect(1)
    for member in (2, 3):
        group.reads[b"same"] = len(group.committed)
        group.nodes[member].read_index(b"same")
        group.take(member)
    group.settle()
    assert sorted(at for at, _ in group.answers) == [2, 3]


@pytest.mark.parametrize("broken", ["advance", "applied_to", "compact"])
def test_an_invalid_call_poisons_the_node(broken: str) -> None:
    node = start([1])
    node.campaign()
    ready = node.ready()
    with pytest.raises(InvariantViolation):
        {
            "advance": lambda: (node.advance(ready), node.advance(ready)),
            "applied_to": lambda: node.applied_to(9),
            "compact": lambda: node.compact(1),
        }[broken]()
    with pytest.raises(InvariantViolation):
        node.tick()


@pytest.mark.plain_python("passes an argument of the wrong type")
def test_an_unexpected_error_poisons_the_node() -> None:
    """The error may have interrupted a change of the state. A refused proposal changes nothing, so the node
    continues."""
    node = start([1])
    with pytest.raises(ProposalDropped):
        node.propose([b"no leader"])
    node.tick()
    with pytest.raises(AttributeError):
        node.step(None)  # type: ignore[arg-type]
    with pytest.raises(InvariantViolation):
        node.tick()


def test_messages_are_sent_without_a_ready_only_if_there_is_no_other_output() -> None:
    node = start([1])
    node.step(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    assert node.take_messages() == [], "the new leader is reported in a Ready first"
    node.advance(node.ready())
    node.step(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    assert node.take_messages() == [HeartbeatResponse(sender=1, to=2, term=1, context=b"")]
    assert not node.has_ready()
    node.step(
        AppendEntries(
            sender=2,
            to=1,
            term=1,
            prev_log_index=1,
            prev_log_term=1,
            entries=[Entry(1, 2, EntryKind.NORMAL, b"x")],
            commit=1,
            silent=False,
        )
    )
    node.step(Heartbeat(sender=2, to=1, term=1, commit=1, context=b"", commit_term=1))
    assert node.take_messages() == [], "the entry appears in a Ready first"
    ready = node.ready()
    assert ready.entries
    assert ready.messages == [HeartbeatResponse(sender=1, to=2, term=1, context=b"")]


def test_a_member_does_not_campaign_before_its_snapshot_is_durable() -> None:
    """Known bug (etcd-io/raft e6ce296, f1f74e0).

    A member campaigned with an unapplied membership change, or before its snapshot was durable.
    """
    node = start([])
    metadata = SnapshotMetadata(index=9, term=1, conf_state=ConfState(voters=(1, 2, 3)))
    node.step(InstallSnapshot(sender=2, to=1, term=1, metadata=metadata))
    ready = node.ready()
    assert ready.snapshot == metadata
    node.step(TimeoutNow(sender=2, to=1, term=1))
    node.campaign()
    assert node.role is Role.FOLLOWER
    node.advance(ready)
    node.campaign()
    assert node.role is Role.CANDIDATE


def test_a_new_leader_refuses_membership_changes_before_its_first_commit() -> None:
    """Known bug (dissertation section 4.1 and its erratum).

    Membership changes of two leaders led to two disjoint majorities.
    """
    leader = lead(start([1], commit=1, applied=1))
    with pytest.raises(ProposalDropped):
        leader.propose_conf_change(b"early")
    leader.step(accepted(sender=2, term=2, index=2))
    leader.applied_to(leader.ready().committed[-1].index)
    leader.propose_conf_change(b"now")
    with pytest.raises(ProposalDropped):
        leader.propose_conf_change(b"a second one")


def test_leadership_is_not_transferred_to_a_removed_member() -> None:
    leader = lead(start([1], commit=1, applied=1))
    leader.step(accepted(sender=2, term=2, index=2))
    leader.transfer_leader(3)
    leader.apply_conf_state(ConfState(voters=(1, 2)), 9)
    leader.propose([b"taken"])
    assert not any(isinstance(m, TimeoutNow) for m in leader.ready().messages)


def test_a_leader_that_becomes_a_learner_steps_down() -> None:
    leader = lead(start([1], commit=1))
    leader.apply_conf_state(ConfState(voters=(2, 3), learners=(1,)), 9)
    assert leader.role is Role.FOLLOWER


def test_a_snapshot_has_the_configuration_of_its_own_index() -> None:
    leader = lead(start([1], commit=1))
    leader.step(accepted(sender=2, term=2, index=2))
    leader.applied_to(leader.ready().committed[-1].index)
    leader.compact(2)
    leader.apply_conf_state(ConfState(voters=(1, 2, 3), learners=(4,)), 9)
    leader.step(HeartbeatResponse(sender=4, to=1, term=2, context=b""))
    leader.step(AppendEntriesResponse(sender=4, to=1, term=2, rejected=True, index=2, hint_index=0, hint_term=0))
    sent = next(m for m in leader.ready().messages if isinstance(m, InstallSnapshot))
    assert sent.metadata == SnapshotMetadata(index=2, term=2, conf_state=ConfState(voters=(1, 2, 3)))


def test_a_follower_with_a_full_window_gets_a_snapshot_after_a_compaction() -> None:
    """raft 76f1249: the term of a compacted entry is unknown. If it is taken for 0, it equals the term before the first
    entry of any log."""
    group = Group(3, max_inflight_bytes=100)
    group.elect(1)
    leader = group.nodes[1]
    for number in range(6):
        leader.propose([b"%d" % number * 90])
        group.take(1)
        # Node 3 receives nothing. Once the second entry is sent, its window is full.
        group.settle(lambda message: message.to == 3)
    behind = group.nodes[3].log.last_index
    group.compact(1, leader.log.commit)
    leader.step(
        AppendEntriesResponse(
            sender=3, to=1, term=leader.term, rejected=True, index=behind + 1, hint_index=0, hint_term=0
        )
    )
    leader.step(HeartbeatResponse(sender=3, to=1, term=leader.term, context=b""))
    sent = [message for message in leader.ready().messages if message.to == 3]
    assert [type(message) for message in sent] == [InstallSnapshot]


def test_replication_continues_after_a_snapshot_is_acknowledged_but_not_reported() -> None:
    """raft d87942f: the leader ignored the acknowledgement after which it could continue from the log, and the follower
    kept waiting."""
    leader = lead(start([1], commit=1, applied=1))
    leader.step(accepted(sender=2, term=2, index=2))
    leader.applied_to(leader.ready().committed[-1].index)
    leader.compact(2)
    leader.step(HeartbeatResponse(sender=3, to=1, term=2, context=b""))
    leader.step(AppendEntriesResponse(sender=3, to=1, term=2, rejected=True, index=2, hint_index=0, hint_term=0))
    assert any(isinstance(m, InstallSnapshot) and m.to == 3 for m in leader.ready().messages)
    leader.propose([b"while it is under way"])
    assert not any(m.to == 3 for m in leader.ready().messages)
    leader.step(accepted(sender=3, term=2, index=2))
    sent = [m for m in leader.ready().messages if isinstance(m, AppendEntries) and m.to == 3]
    assert [(m.prev_log_index, len(m.entries)) for m in sent] == [(2, 1)]


def test_committed_entries_in_several_pages_are_each_delivered_once() -> None:
    """raft 8ecce32: one page was taken for all committed entries."""
    node = RaftNode(
        RaftConfig(id=1, random=random.Random(1), max_apply_bytes=25),
        ConfState(voters=(1, 2, 3)),
        HardState(term=1, commit=0),
        [entry(1, index, b"x" * 10) for index in range(1, 10)],
    )
    node.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=9, prev_log_term=1, entries=[], commit=9))
    pages: list[list[int]] = []
    commits: list[int] = []
    for _ in range(9):
        ready = node.ready()
        pages.append([one.index for one in ready.committed])
        commits.append(node.log.commit)
        node.advance(ready)
    assert [index for page in pages for index in page] == list(range(1, 10))
    assert max(map(len, pages)) == 2
    assert set(commits) == {9}
    assert not node.has_ready()
