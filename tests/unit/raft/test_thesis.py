"""The rules of the Raft dissertation, one by one: figure 3.1 and sections 3.6 to 3.10, 4.2.3, 6.4, 9.6 and 10.2.1.

Guarantees: linearizable.
"""

import random

import pytest

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    ConfState,
    DiskStatus,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InvariantViolation,
    ProposalDropped,
    Propose,
    RaftConfig,
    RaftNode,
    RequestVote,
    RequestVoteResponse,
    Role,
    TimeoutNow,
)
from raftkv.raft.progress import Progress
from tests.support.builders.raft_messages import accepted, vote_request
from tests.unit.raft.group import Group


def entry(term: int, index: int, data: bytes = b"x") -> Entry:
    return Entry(term, index, EntryKind.NORMAL, data)


def node(
    log: list[int], *, term: int = 0, voted_for: int = 0, commit: int = 0, size: int = 3, **config: bool
) -> RaftNode:
    """Return node 1 with log entries of these terms."""
    return RaftNode(
        RaftConfig(id=1, random=random.Random(1), **config),
        ConfState(voters=tuple(range(1, size + 1))),
        HardState(term=term or max(log, default=0), voted_for=voted_for, commit=commit),
        [entry(of_term, index) for index, of_term in enumerate(log, 1)],
    )


def output(core: RaftNode) -> list[object]:
    """Return all messages of the node, including those that wait for the disk."""
    ready = core.ready()
    core.advance(ready)
    return [*ready.messages, *ready.messages_after_persist]


def votes(core: RaftNode, message: RequestVote) -> bool:
    core.step(message)
    (answer,) = output(core)
    assert isinstance(answer, RequestVoteResponse)
    return answer.granted


# 3.3, 3.4: terms and elections


def test_a_leader_steps_down_on_a_message_of_a_newer_term() -> None:
    group = Group(3)
    group.elect(1)
    group.nodes[1].step(Heartbeat(sender=2, to=1, term=9, commit=0, context=b""))
    assert (group.nodes[1].role, group.nodes[1].term, group.nodes[1].leader) == (Role.FOLLOWER, 9, 2)


def test_a_message_of_an_older_term_is_rejected_with_the_current_term() -> None:
    core = node([1], term=5)
    core.step(AppendEntries(sender=2, to=1, term=3, prev_log_index=1, prev_log_term=1, entries=[entry(3, 2)], commit=0))
    assert core.log.last_index == 1
    (answer,) = output(core)
    assert isinstance(answer, AppendEntriesResponse)
    assert (answer.term, answer.rejected) == (5, True)


def test_a_node_votes_once_per_term() -> None:
    core = node([], term=0)
    assert votes(core, vote_request(sender=2, term=1))
    assert not votes(core, vote_request(sender=3, term=1))
    assert votes(core, vote_request(sender=2, term=1))


def test_a_restarted_node_remembers_its_vote() -> None:
    """Section 3.8."""
    core = node([], term=4, voted_for=2)
    assert not votes(core, vote_request(sender=3, term=4))


@pytest.mark.parametrize(
    ("last_term", "last_index", "granted"),
    [(2, 2, True), (2, 3, True), (3, 1, True), (2, 1, False), (1, 9, False)],
)
def test_a_vote_requires_an_up_to_date_log(last_term: int, last_index: int, granted: bool) -> None:
    """Section 3.6.1."""
    assert (
        votes(node([1, 2]), vote_request(sender=2, term=7, last_log_index=last_index, last_log_term=last_term))
        is granted
    )


def test_a_candidate_needs_a_majority() -> None:
    core = node([], size=5, pre_vote=False)
    core.campaign()
    core.advance(core.ready())
    core.step(RequestVoteResponse(sender=2, to=1, term=1, granted=True, pre_vote=False))
    core.step(RequestVoteResponse(sender=2, to=1, term=1, granted=True, pre_vote=False))
    assert core.role is Role.CANDIDATE, "a repeated vote counts once"
    core.step(RequestVoteResponse(sender=3, to=1, term=1, granted=True, pre_vote=False))
    assert core.role is Role.LEADER


def test_a_candidate_refused_by_a_majority_becomes_a_follower() -> None:
    core = node([], pre_vote=False)
    core.campaign()
    core.advance(core.ready())
    for voter in (2, 3):
        core.step(RequestVoteResponse(sender=voter, to=1, term=1, granted=False, pre_vote=False))
    assert core.role is Role.FOLLOWER


def test_election_timeouts_are_randomized() -> None:
    waits = set()
    for seed in range(30):
        core = RaftNode(
            RaftConfig(id=1, random=random.Random(seed), pre_vote=False), ConfState(voters=(1, 2, 3)), HardState(), []
        )
        ticks = 0
        while core.role is Role.FOLLOWER:
            core.tick()
            ticks += 1
        waits.add(ticks)
    assert min(waits) >= 10
    assert max(waits) < 20
    assert len(waits) > 5


@pytest.mark.parametrize("disk_ticks", [0, 2, 5, 100])
def test_the_last_tick_of_the_election_timeout_is_announced_however_slow_the_disk(disk_ticks: int) -> None:
    """The caller delays that tick by a random fraction, which makes split votes rare."""
    core = node([1])
    core.report_disk(DiskStatus(disk_ticks))
    announced = []
    while core.role is Role.FOLLOWER:
        announced.append(core.times_out_next)
        core.tick()
    assert announced[-1]
    assert not any(announced[:-1])


@pytest.mark.parametrize("role", ["candidate", "voter", "follower"])
def test_an_election_has_time_for_two_votes_on_slow_disks(role: str) -> None:
    """A sync takes two election timeouts, and a vote three syncs. A follower of a leader does not wait that long."""
    core = node([1])
    core.report_disk(DiskStatus(60))
    if role == "candidate":
        core.campaign()
        core.step(RequestVoteResponse(sender=2, to=1, term=2, granted=True, pre_vote=True))
    else:
        assert votes(core, vote_request(sender=2, term=2, last_log_index=1, last_log_term=1))
    if role == "follower":
        core.step(AppendEntries(sender=2, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=[], commit=0))
    for _ in range(2 * 60):
        core.tick()
    assert core.role is {"candidate": Role.CANDIDATE, "voter": Role.FOLLOWER, "follower": Role.PRE_CANDIDATE}[role]


# 3.5: replication


def test_an_append_that_does_not_match_the_log_is_rejected_with_a_hint() -> None:
    core = node([1, 1, 2, 2])
    core.step(AppendEntries(sender=2, to=1, term=5, prev_log_index=4, prev_log_term=3, entries=[entry(5, 5)], commit=0))
    (answer,) = output(core)
    assert isinstance(answer, AppendEntriesResponse)
    assert (answer.rejected, answer.index, answer.hint_index, answer.hint_term) == (True, 4, 4, 2)


def test_a_conflict_removes_all_later_entries() -> None:
    core = node([1, 1, 1, 1, 1])
    core.step(
        AppendEntries(
            sender=2, to=1, term=3, prev_log_index=1, prev_log_term=1, entries=[entry(2, 2), entry(3, 3)], commit=0
        )
    )
    assert [e.term for e in core.log.slice(1, core.log.last_index + 1)] == [1, 2, 3]


def test_a_late_shorter_append_does_not_truncate_the_log() -> None:
    """Section 3.5: entries are removed only if they conflict."""
    core = node([1, 1, 1])
    core.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=0))
    assert core.log.last_index == 3


def test_the_commit_index_advances_only_to_entries_known_to_match() -> None:
    core = node([1, 1, 1])
    core.step(AppendEntries(sender=2, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=[], commit=3))
    assert core.log.commit == 1
    core.step(AppendEntries(sender=2, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=[entry(1, 2)], commit=9))
    assert core.log.commit == 2


def test_a_committed_entry_is_never_replaced() -> None:
    core = node([1, 1], commit=2)
    core.step(Heartbeat(sender=2, to=1, term=2, commit=2, context=b""))
    core.step(AppendEntries(sender=2, to=1, term=2, prev_log_index=0, prev_log_term=0, entries=[entry(2, 1)], commit=2))
    assert [e.term for e in core.log.slice(1, 3)] == [1, 1]


def test_the_logs_of_figure_3_6_become_equal() -> None:
    """Every log of the figure becomes that of the leader of term 8."""
    leader = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
    followers = ([*leader[:-1]], leader[:4], [*leader, 6], [*leader, 7, 7], [1, 1, 1, 4, 4, 4, 4])
    for log in (*followers, [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3]):
        group = Group(3)
        for number, terms in ((1, leader), (2, log), (3, leader)):
            group.disks[number].entries = [entry(term, index) for index, term in enumerate(terms, 1)]
            group.disks[number].hard_state = HardState(term=7)
            group.nodes[number] = RaftNode(
                RaftConfig(id=number, random=random.Random(number)),
                group.conf_state,
                HardState(term=7),
                group.disks[number].entries,
            )
        group.elect(1)
        terms = [e.term for e in group.nodes[2].log.slice(1, group.nodes[2].log.last_index + 1)]
        assert terms == [*leader, 8]


def test_hints_skip_whole_terms() -> None:
    """A follower with a thousand conflicting entries is repaired in a few round trips, not in a thousand."""
    group = Group(3)
    for number, terms in ((1, [1] + [3] * 1000), (2, [1] + [2] * 1000), (3, [1] + [3] * 1000)):
        entries = [entry(term, index) for index, term in enumerate(terms, 1)]
        group.disks[number].entries = entries
        group.disks[number].hard_state = HardState(term=3)
        config = RaftConfig(id=number, random=random.Random(number))
        group.nodes[number] = RaftNode(config, group.conf_state, HardState(term=3), entries)
    sent = []
    group.on_send = lambda message: sent.append(message) if isinstance(message, AppendEntries) else None
    group.elect(1)
    assert group.nodes[2].log.last_index == 1002
    assert len([message for message in sent if message.to == 2]) < 10


# 3.6.2: entries of earlier terms (figure 3.7)


def test_an_entry_of_an_earlier_term_is_not_committed_by_counting_copies() -> None:
    core = node([1, 2], term=3, pre_vote=False)
    core.campaign()
    core.advance(core.ready())
    core.step(RequestVoteResponse(sender=2, to=1, term=4, granted=True, pre_vote=False))
    assert core.role is Role.LEADER
    core.advance(core.ready())
    core.step(accepted(sender=2, term=4, index=2))
    assert core.log.commit == 0, "two of three nodes have entry 2, but it is of an earlier term"
    core.step(accepted(sender=2, term=4, index=3))
    assert core.log.commit == 3, "the first entry of the leader's own term also commits all earlier ones"


# 3.8, 10.2.1: what must be durable before a message or a commit


def test_a_candidate_counts_its_own_vote_once_it_is_durable() -> None:
    """A candidate counted its own vote before it was durable (etcd-io/raft e9e525d)."""
    core = node([], size=1)
    core.campaign()
    assert core.role is Role.CANDIDATE
    core.advance(core.ready())
    assert core.role is Role.LEADER


def test_vote_requests_and_granted_votes_wait_for_the_disk() -> None:
    core = node([], pre_vote=False)
    core.campaign()
    ready = core.ready()
    assert ready.must_sync
    assert not ready.messages
    assert len(ready.messages_after_persist) == 2
    voter = node([])
    voter.step(vote_request(sender=2, term=1))
    granted = voter.ready()
    assert granted.must_sync
    assert not granted.messages


def test_a_leader_sends_entries_before_writing_them_but_counts_its_copy_after() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.propose([b"a"])
    ready = leader.ready()
    assert [message.entries[-1].data for message in ready.messages if isinstance(message, AppendEntries)] == [b"a"] * 2
    index = leader.log.last_index
    leader.step(accepted(sender=2, term=leader.term, index=index))
    assert leader.log.commit == index - 1, "the leader's own copy is not durable yet"
    leader.advance(ready)
    assert leader.log.commit == index


def test_a_leader_counts_only_its_durable_entries() -> None:
    """Two writes are in progress. The end of the first proves nothing about the second.

    Known bug (etcd #14370): a sole member acknowledged writes before its fsync.
    """
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.propose([b"a"])
    first = leader.ready()
    leader.propose([b"b"])
    leader.ready()
    index = leader.log.last_index
    leader.step(accepted(sender=2, term=leader.term, index=index))
    leader.advance(first)
    assert leader.log.commit == index - 1


def test_an_acknowledgement_waits_for_the_disk() -> None:
    core = node([])
    core.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=1))
    ready = core.ready()
    assert not ready.messages
    assert isinstance(ready.messages_after_persist[0], AppendEntriesResponse)
    assert not ready.committed, "the entry is committed, but not durable on this node"
    core.advance(ready)
    assert [e.index for e in core.ready().committed] == [1]


def test_the_fsync_of_a_replaced_entry_does_not_count() -> None:
    """The entry at index 1 is replaced while it is being written, so the end of that write proves nothing."""
    core = node([])
    core.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=0))
    old = core.ready()
    core.step(AppendEntries(sender=3, to=1, term=2, prev_log_index=0, prev_log_term=0, entries=[entry(2, 1)], commit=1))
    core.ready()
    core.advance(old)
    assert core.log.durable == 0
    assert not core.ready().committed


def test_readys_must_be_advanced_in_order() -> None:
    core = node([])
    core.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[entry(1, 1)], commit=0))
    core.ready()
    core.step(AppendEntries(sender=2, to=1, term=1, prev_log_index=1, prev_log_term=1, entries=[entry(1, 2)], commit=0))
    with pytest.raises(InvariantViolation):
        core.advance(core.ready())


# 3.10: leadership transfer


def test_leadership_is_transferred_once_the_follower_has_all_entries() -> None:
    group = Group(3)
    group.elect(1)
    group.nodes[1].propose([b"a"])
    group.nodes[1].transfer_leader(3)
    with pytest.raises(ProposalDropped):
        group.nodes[1].propose([b"b"])
    group.take(1)
    group.settle()
    assert group.nodes[3].role is Role.LEADER
    assert [e.data for e in group.applied[2]] == [b"", b"a", b""]


def test_a_leadership_transfer_times_out_after_an_election_timeout() -> None:
    group = Group(3)
    group.elect(1)
    group.nodes[1].transfer_leader(3)
    group.take(1)
    for _ in range(10):
        group.tick(1)
        group.tick(2)
        group.settle(lambda message: isinstance(message, TimeoutNow))
    group.nodes[1].propose([b"again"])


# 4.2.3, 9.6: disruptive servers


def test_a_node_in_contact_with_its_leader_ignores_candidates() -> None:
    core = node([1])
    core.step(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    output(core)
    core.step(vote_request(sender=3, term=9, last_log_index=9, last_log_term=9))
    assert core.term == 1
    assert not core.has_ready()
    core.step(vote_request(sender=3, term=9, last_log_index=9, last_log_term=9, transfer=True))
    assert core.term == 9, "unless the leader itself asked for the election"


def test_an_isolated_node_never_raises_its_term() -> None:
    group = Group(3)
    group.elect(1)
    for _ in range(200):
        group.tick(3)
        group.settle(lambda message: 3 in (message.sender, message.to))
    assert group.nodes[3].term == 1
    for _ in range(3):
        group.tick(1)
        group.settle()
    assert group.nodes[1].role is Role.LEADER
    assert group.nodes[3].leader == 1


def test_a_leader_without_a_quorum_steps_down() -> None:
    """Section 6.2: CheckQuorum."""
    group = Group(3)
    group.elect(1)
    for _ in range(25):
        group.tick(1)
        group.network.clear()
    assert group.nodes[1].role is Role.FOLLOWER


def test_a_lagging_pre_candidate_learns_the_newer_term() -> None:
    """Known bug (etcd-io/raft d4471b2).

    Vote responses carried the voter's outdated term and were ignored, so nobody could be elected.
    """
    core = node([1], term=5)
    core.step(vote_request(sender=2, term=3, last_log_index=1, last_log_term=1, pre_vote=True))
    (answer,) = output(core)
    assert isinstance(answer, RequestVoteResponse)
    assert (answer.granted, answer.term, core.term) == (False, 5, 5)


# 6.4: reads


def announced_round(leader: RaftNode) -> bytes:
    """Return the context of the read round that the leader's heartbeats announce."""
    (name,) = {message.context for message in leader.ready().messages if isinstance(message, Heartbeat)}
    return name


def test_a_read_needs_a_quorum_of_responses_to_its_own_round() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.read_index(b"one")
    name = announced_round(leader)
    leader.step(HeartbeatResponse(sender=2, to=1, term=leader.term, context=b"another"))
    assert not leader.has_ready()
    leader.step(HeartbeatResponse(sender=2, to=1, term=leader.term, context=name))
    assert [state.context for state in leader.ready().read_states] == [b"one"]


def test_a_repeated_response_counts_once_for_a_read() -> None:
    group = Group(5)
    group.elect(1)
    leader = group.nodes[1]
    leader.read_index(b"one")
    name = announced_round(leader)
    for _ in range(2):
        leader.step(HeartbeatResponse(sender=2, to=1, term=leader.term, context=name))
    assert not leader.ready().read_states
    leader.step(HeartbeatResponse(sender=3, to=1, term=leader.term, context=name))
    assert leader.ready().read_states


def recipients(leader: RaftNode) -> list[int]:
    """Return the followers that receive a heartbeat."""
    return sorted(message.to for message in leader.ready().messages if isinstance(message, Heartbeat))


def confirmed_by(follower: int, leader: RaftNode) -> None:
    """Let one follower confirm the pending reads."""
    leader.step(HeartbeatResponse(follower, leader.id, leader.term, announced_round(leader)))
    assert leader.ready().read_states


def test_a_read_contacts_only_followers_that_confirmed_the_previous_one() -> None:
    group = Group(5)
    group.elect(1)
    leader = group.nodes[1]
    leader.read_index(b"one")
    name = announced_round(leader)
    for follower in (4, 2, 3):
        leader.step(HeartbeatResponse(follower, 1, leader.term, name))
    assert leader.ready().read_states
    leader.read_index(b"two")
    assert recipients(leader) == [2, 4]


def test_the_next_heartbeat_asks_all_followers_to_confirm_a_pending_read() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.read_index(b"one")
    confirmed_by(2, leader)
    leader.read_index(b"two")
    assert recipients(leader) == [2]
    leader.tick()
    assert recipients(leader) == [2, 3]
    leader.read_index(b"three")
    confirmed_by(3, leader)
    leader.read_index(b"four")
    assert recipients(leader) == [3]


def test_a_read_contacts_all_followers_if_a_chosen_one_is_unreachable() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.read_index(b"one")
    confirmed_by(2, leader)
    leader.report_unreachable(3)
    leader.read_index(b"two")
    confirmed_by(2, leader)
    leader.report_unreachable(2)
    leader.read_index(b"three")
    assert recipients(leader) == [2, 3]


def test_a_new_leader_answers_reads_only_after_its_first_commit() -> None:
    """A new leader served reads before the first commit of its term (etcd-io/raft 3189a66)."""
    core = node([1], commit=1, pre_vote=False)
    core.campaign()
    core.advance(core.ready())
    core.step(RequestVoteResponse(sender=2, to=1, term=2, granted=True, pre_vote=False))
    core.read_index(b"early")
    ready = core.ready()
    core.step(HeartbeatResponse(sender=2, to=1, term=2, context=b"early"))
    assert not ready.read_states
    core.advance(ready)
    core.step(accepted(sender=2, term=2, index=2))
    core.step(HeartbeatResponse(sender=2, to=1, term=2, context=announced_round(core)))
    assert [state.index for state in core.ready().read_states] == [2]


def test_only_a_sole_voter_with_a_commit_in_its_term_reads_without_a_round() -> None:
    group = Group(3)
    group.elect(1)
    assert [core.sole_read_index() for core in group.nodes.values()] == [None, None, None]
    alone = Group(1)
    core = alone.nodes[1]
    assert core.sole_read_index() is None
    core.campaign()
    alone.take(1)
    alone.sync(1, 1)
    assert core.role is Role.LEADER
    assert core.sole_read_index() is None, "its no-op is not committed yet"
    alone.settle()
    assert core.sole_read_index() == core.log.commit == 1


def test_a_followers_read_is_answered_by_the_leader() -> None:
    group = Group(3)
    group.elect(1)
    group.read(2, b"read")
    group.settle()
    assert [(at, state.context) for at, state in group.answers] == [(2, b"read")]


def test_a_stale_leader_answers_no_reads() -> None:
    group = Group(3, check_quorum=False)
    group.elect(1)
    for _ in range(30):
        group.tick(2)
        group.tick(3)
        group.settle(lambda message: 1 in (message.sender, message.to))
    assert group.leader() is not group.nodes[1]
    group.read(1, b"stale")
    group.settle()
    assert not group.answers


# Proposals and flow control


def test_a_follower_forwards_proposals_only_to_the_leader_of_its_term() -> None:
    group = Group(3)
    group.elect(1)
    group.nodes[2].propose([b"forwarded"])
    group.take(2)
    group.settle()
    assert group.applied[3][-1].data == b"forwarded"
    for old, new in ((1, 3), (3, 1)):
        group.nodes[old].transfer_leader(new)
        group.take(old)
        group.settle()
    assert (group.nodes[1].role, group.nodes[1].term) == (Role.LEADER, 3)
    group.deliver(Propose(sender=2, to=1, term=1, data=(b"late",)))
    group.settle()
    assert b"late" not in [e.data for e in group.applied[1]]


def test_uncommitted_bytes_are_limited_and_released_on_commit() -> None:
    """Byte counters leaked until no more proposals were accepted (etcd-io/raft a370b6f, e419ba5)."""
    group = Group(3, max_uncommitted_bytes=100)
    group.elect(1)
    leader = group.nodes[1]
    leader.propose([b"x" * 90])
    with pytest.raises(ProposalDropped):
        leader.propose([b"x" * 20])
    group.take(1)
    group.settle()
    for _ in range(20):
        leader.propose([b"x" * 90])
        group.take(1)
        group.settle()


def test_the_window_of_a_follower_is_limited_in_messages_and_bytes() -> None:
    progress = Progress(next_index=1, max_messages=2, max_bytes=1000)
    progress.accepted(0)
    progress.become_replicate()
    progress.sent(1, 10)
    assert not progress.paused()
    progress.sent(2, 10)
    assert progress.paused()
    progress.accepted(1)
    assert not progress.paused()
    progress.sent(3, 2000)
    assert progress.paused()
    progress.accepted(3)
    assert not progress.paused()


def test_rejections_halve_the_window_and_acknowledgements_enlarge_it() -> None:
    progress = Progress(next_index=1, max_messages=8, max_bytes=1000)
    progress.become_replicate()
    windows = []
    for rejected in (False, True, True, True, True, False):
        if rejected:
            assert progress.rejected(progress.match + 1, 0)
            progress.become_probe()
            progress.become_replicate()
        else:
            progress.accepted(progress.match + 1)
        first = progress.next
        while not progress.paused():
            progress.sent(progress.next, 1)
        windows.append(progress.next - first)
    assert windows == [8, 4, 2, 1, 1, 2]


def test_reordered_appends_do_not_multiply() -> None:
    """Each rejection used to restart the pipeline, which caused many more rejections: a million messages within a
    second."""
    group = Group(3, max_message_bytes=1)
    group.elect(1)
    leader, follower = group.nodes[1], group.nodes[3]
    for number in range(200):
        leader.propose([b"%d" % number])
        group.take(1)
        group.settle(lambda message: message.to == 3)
    appends = 0
    while follower.log.last_index < leader.log.last_index:
        if not group.network:
            group.tick(1)
        message = group.network.pop(group.random.randrange(len(group.network)))
        appends += isinstance(message, AppendEntries)
        assert appends < 5_000
        group.deliver(message)
        for member in group.nodes:
            group.sync(member)


def test_an_unreachable_follower_is_probed() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    leader.report_unreachable(2)
    for number in range(50):
        leader.propose([b"%d" % number])
    group.take(1)
    appends = [m for m in group.network if isinstance(m, AppendEntries) and m.to == 2]
    assert len(appends) == 1


def test_a_follower_that_needs_compacted_entries_gets_a_snapshot() -> None:
    group = Group(3)
    group.elect(1)
    leader = group.nodes[1]
    for number in range(10):
        leader.propose([b"%d" % number])
        group.take(1)
        group.settle(lambda message: message.to == 3)
    leader.compact(8)
    assert leader.log.snapshot_index == 8
    leader.step(
        AppendEntriesResponse(
            sender=3, to=1, term=leader.term, rejected=True, index=leader.log.last_index, hint_index=0, hint_term=0
        )
    )
    leader.step(HeartbeatResponse(sender=3, to=1, term=leader.term, context=b""))
    sent = [message for message in leader.ready().messages if message.to == 3]
    assert [type(message) for message in sent] == [InstallSnapshot]
    assert isinstance(sent[0], InstallSnapshot)
    assert (sent[0].metadata.index, sent[0].metadata.conf_state) == (8, group.conf_state)


def test_a_broken_invariant_poisons_the_node() -> None:
    group = Group(3)
    group.elect(1)
    with pytest.raises(InvariantViolation):
        group.nodes[1].step(
            AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[], commit=0)
        )
    with pytest.raises(InvariantViolation):
        group.nodes[1].tick()
    with pytest.raises(InvariantViolation):
        group.nodes[1].sole_read_index()


@pytest.mark.parametrize("disk_ticks", [0, 3])
def test_the_last_tick_of_an_election_timeout_is_known_in_advance(disk_ticks: int) -> None:
    """The caller delays that tick by a random fraction, which makes split votes rare."""
    follower = node([])
    follower.report_disk(DiskStatus(ticks=disk_ticks))
    while not follower.times_out_next:
        follower.tick()
    roles = [follower.role]
    follower.tick()
    assert [*roles, follower.role] == [Role.FOLLOWER, Role.PRE_CANDIDATE]
