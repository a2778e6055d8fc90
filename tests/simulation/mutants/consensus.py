"""Mutants of Raft: elections, replication, membership changes, and reads."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any
from unittest.mock import patch

from raftkv.pb import log_pb2
from raftkv.raft import ConfState, Entry, RaftNode
from raftkv.raft.leader import Leader
from raftkv.raft.log import RaftLog
from raftkv.raft.progress import Progress
from raftkv.raft.read_only import Read, ReadRounds
from raftkv.raft.succession import Succession
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer.addresses import AddressBook
from tests.simulation.mutants.registry import replaces, searched, staged

CHANGES = (
    "crash,crash-all,power-failure,partition,isolation,one-way-partition,flapping-links,message-loss,slow-network,pause,"
    "leader-transfer,member-changes"
)
GROWTH = "member-changes,isolation,crash,one-way-partition,power-failure,partition,slow-disk"

# Consensus


@searched("I4", "I5", seeds=100, faults="short-terms", first=29)
@replaces(Leader, "_maybe_commit")
def commits_old_terms_by_counting(original: Any) -> Any:
    """A leader commits an entry of an earlier term because a majority stores it (dissertation figure 3.7)."""

    def maybe_commit(self: Leader) -> bool:
        log = self._log
        index = self._members.current.committed_index(lambda voter: self._progress[voter].match)
        if index <= log.commit:
            return False
        for entry in log.slice(log.commit + 1, index + 1):
            self._uncommitted_bytes -= len(entry.data)
        log.commit_to(index)
        return True

    return maybe_commit


@searched("I17", "I23", seeds=30, faults="overload,isolation,crash", first=8)
@replaces(Leader, "_maybe_commit")
def leaks_uncommitted_bytes(original: Any) -> Any:
    """Committed entries still count as uncommitted, until the leader accepts no proposals (raft a370b6f)."""

    def maybe_commit(self: Leader) -> bool:
        before = self._uncommitted_bytes
        committed: bool = original(self)
        self._uncommitted_bytes = before
        return committed

    return maybe_commit


@searched("I23", seeds=30, faults="overload,isolation,crash")
@replaces(Progress, "accepted")
def leaks_inflight_bytes(original: Any) -> Any:
    """Acknowledged appends still count as in flight, until the leader sends no more (raft e419ba5)."""

    def accepted(self: Progress, index: int) -> None:
        before = self._inflight_bytes
        original(self, index)
        self._inflight_bytes = before

    return accepted


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftLog, "is_up_to_date")
def votes_for_outdated_logs(original: Any) -> Any:
    """A voter does not compare the candidate's log with its own (dissertation section 3.6.1)."""
    return lambda self, last_index, last_term: True


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftLog, "merge")
def truncates_matching_suffix(original: Any) -> Any:
    """A reordered append truncates the log after its own last entry, although the rest matches."""

    def merge(self: RaftLog, entries: Sequence[Entry]) -> None:
        original(self, entries)
        if entries and self.commit <= entries[-1].index < self.last_index:
            self._truncate(entries[-1].index + 1)

    return merge


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftNode, "_handle_append")
def accepts_mismatched_appends(original: Any) -> Any:
    """A follower does not compare the entry that precedes an append (raft 76f1249)."""

    def handle(self: RaftNode, message: Any) -> None:
        if message.entries and message.prev_log_index <= self.log.last_index:
            known = self.log.term(message.prev_log_index)
            if known is not None:
                message.prev_log_term = known
        original(self, message)

    return handle


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftNode, "_handle_heartbeat")
def heartbeats_commit_too_much(original: Any) -> Any:
    """A heartbeat makes a follower commit entries that may not match the leader's."""

    def handle(self: RaftNode, message: Any) -> None:
        message.commit = min(max(message.commit, self.log.commit + 1), self.log.last_index)
        message.commit_term = self.log.term(message.commit) or 0
        original(self, message)

    return handle


@staged("tests/unit/raft/test_recovery.py")
@replaces(RaftLog, "commit_acknowledged")
def heartbeats_commit_replaced_entries(original: Any) -> Any:
    """A follower ignores a heartbeat's `commit_term`, so after a rollback it commits an entry that was replaced."""
    return lambda self, index, term: self.commit_to(index)


@searched("I17", "I23", seeds=100, faults="lost-campaign", first=2)
@replaces(RaftNode, "_answer_stale")
def ignores_stale_messages(original: Any) -> Any:
    """Deposed leaders and lagging candidates are not told the newer term (raft d4471b2)."""
    return lambda self, message: None


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftLog, "take_to_apply")
def skips_between_pages(original: Any) -> Any:
    """Committed entries that do not fit into a page are never applied (raft 8ecce32)."""

    def take(self: RaftLog, max_bytes: int) -> list[Entry]:
        entries: list[Entry] = original(self, max_bytes)
        self.applying = max(self.applying, min(self.commit, self.durable))
        return entries

    return take


# Failover


@searched("I31", seeds=20, faults="leader-death")
@replaces(RaftNode, "report_down")
def trusts_dead_leaders(original: Any) -> Any:
    """Only the follower with the lowest ID forgets a dead leader, so the others ignore its campaign."""

    def report_down(self: RaftNode, peer: int) -> None:
        if self.id == min(set(self.conf_state.voters) - {peer}, default=None):
            original(self, peer)

    return report_down


@searched("I31", seeds=20, faults="leader-death")
@replaces(RaftNode, "report_down")
def skips_pre_vote_after_death(original: Any) -> Any:
    """A follower that takes the leader for dead raises the term without asking the others."""

    def report_down(self: RaftNode, peer: int) -> None:
        original(self, peer)
        if self._succession is not None:
            self._become_candidate(transfer=False)

    return report_down


@searched("I31", seeds=20, faults="leader-death", first=2)
@replaces(RaftNode, "_gives_way")
def successors_split_the_vote(original: Any) -> Any:
    """The followers of a dead leader grant each other's pre-votes."""
    return lambda self, rival: True


@searched("I31", seeds=40, faults="leader-death", first=3)
@replaces(Succession, "precedes")
def succession_ignores_logs(original: Any) -> Any:
    """The lowest ID comes first, even if its log is too short to win."""
    return lambda self, rival: self._own < rival.sender


# Stalled disks


@searched("I27", seeds=20, faults="long-stall")
@replaces(StalledLeaderPolicy, "tick")
def stalled_leaders_keep_leading(original: Any) -> Any:
    """A leader whose disk is stalled keeps sending heartbeats, and soon confirms no renewal (etcd #13527)."""
    return lambda self, blocked_ticks: None


@searched("I27", seeds=20, faults="long-stall", first=34)
@replaces(StalledLeaderPolicy, "tick")
def transfers_to_slow_disks(original: Any) -> Any:
    """A stalled leader transfers leadership without comparing the disks."""

    def tick(self: StalledLeaderPolicy, blocked_ticks: int) -> None:
        followers = self._node.followers()
        if followers and blocked_ticks and blocked_ticks % self._election_ticks == 0:
            self._node.transfer_leader(max(followers, key=lambda peer: followers[peer].match))

    return tick


@searched("I27", seeds=40, faults="long-stall", first=21)
@replaces(StalledLeaderPolicy, "tick")
def transfers_without_quorum(original: Any) -> Any:
    """A stalled leader transfers leadership although its successor needs its vote."""

    def tick(self: StalledLeaderPolicy, blocked_ticks: int) -> None:
        with patch.object(ConfState, "has_quorum", lambda _, voters: bool(voters)):
            original(self, blocked_ticks)

    return tick


# Membership


@searched("I1", "I4", "I5", seeds=100, faults="partitioned-change", first=3)
@replaces(MemberChanges, "__init__")
def concurrent_member_changes(original: Any) -> Any:
    """A leader proposes a change before an earlier one is committed (dissertation section 4.1 and its erratum)."""

    def init(self: MemberChanges, *args: Any, **options: Any) -> None:
        original(self, *args, **options)
        self._lock = nullcontext()  # type: ignore[assignment]

    Leader.may_change_conf = property(lambda self: True)  # type: ignore[assignment]
    return init


@searched(seeds=2000, seconds=8, soak=True)
@replaces(MemberChanges, "_decide_promote")
def promotes_unstarted_learners(original: Any) -> Any:
    """A learner is promoted although it has never started (etcd #15096)."""
    return lambda self, member: log_pb2.ConfChange(promote=member)


@searched("I5", "I10", "I24", seeds=40, faults=CHANGES)
@replaces(Membership, "load")
def snapshots_keep_old_members(original: Any) -> Any:
    """A member that installs a snapshot keeps the members it had before."""

    def load(self: Membership) -> None:
        if not self._members:
            original(self)

    return load


@searched("I1", "I4", "I5", seeds=100, faults="partitioned-change", first=196, soak=True)
@replaces(RaftNode, "_promotable")
def campaigns_with_unapplied_members(original: Any) -> Any:
    """A member campaigns although it has not applied a committed member change (raft e6ce296)."""
    return lambda self: self.id in self.conf_state.voters


@searched("I10", seeds=200, faults="defragmentation,isolation,crash", first=25)
@replaces(RaftNode, "_promotable")
def campaigns_before_installing_snapshot(original: Any) -> Any:
    """A member campaigns although the snapshot it received is not durable (raft f1f74e0)."""

    def promotable(self: RaftNode) -> bool:
        return (self.installing and self.id in self.conf_state.voters) or bool(original(self))

    return promotable


@searched("I23", seeds=40, faults=GROWTH, seconds=12, nodes=1, first=4)
@replaces(RaftNode, "_handle_request_vote")
def promoted_learners_do_not_vote(original: Any) -> Any:
    """A member that has not applied its own promotion does not vote (raft abb533c)."""

    def handle(self: RaftNode, message: Any) -> None:
        if self.id in self.conf_state.voters:
            original(self, message)

    return handle


@searched("I10", "I23", seeds=40, faults=CHANGES)
@replaces(Membership, "is_removed")
def accepts_removed_members(original: Any) -> Any:
    """Messages of removed members are accepted, and they are not told of their removal."""
    return lambda self, member: False


# Addresses


@searched("I23", seeds=150, faults="address-changes,crash,isolation", first=62)
@replaces(AddressBook, "response_urls")
def ignores_announced_addresses(original: Any) -> Any:
    """A member responds only to the addresses in its own member list."""
    return lambda self, caller, announced: ()


# Linearizable reads


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Leader, "read")
def reads_without_quorum(original: Any) -> Any:
    """A leader serves reads without confirming that it still leads (dissertation section 6.4)."""
    return lambda self, context, requester: self._answer_read(Read(context, requester, self._log.commit))


@searched(seeds=2000, faults="paused-leader", soak=True)
@replaces(ReadRounds, "add")
def late_responses_confirm_reads(original: Any) -> Any:
    """A response to an earlier heartbeat round confirms a later read (etcd #20418)."""

    def add(self: ReadRounds, read: Read, leader: int) -> Any:
        self._number = 0
        return original(self, read, leader)

    return add


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Leader, "read")
def reads_before_first_commit(original: Any) -> Any:
    """A new leader serves reads before it has committed an entry of its term (raft 3189a66)."""

    def read(self: Leader, context: bytes, requester: int) -> None:
        name = self._reads.add(Read(context, requester, self._log.commit), self._id)
        if name is not None:
            self._send_heartbeats(self._peers(), name)

    return read


@searched(seeds=2000, faults="slow-network,overload", soak=True)
@replaces(LinearizableReads, "start_round")
def reads_join_sent_rounds(original: Any) -> Any:
    """A read joins a round that was sent before it arrived."""

    def start_round(self: LinearizableReads) -> None:
        if self._rounds:
            self._rounds[-1].waiters += self._waiting
            self._waiting = []
        original(self)

    return start_round


@searched(seeds=2000, faults="slow-network,overload", soak=True)
@replaces(LinearizableReads, "confirmed")
def responses_confirm_later_rounds(original: Any) -> Any:
    """The response for one round confirms all rounds in flight."""

    def confirmed(self: LinearizableReads, states: Any, applied: int) -> None:
        for one in self._rounds:
            one.number = self._rounds[0].number
        original(self, states, applied)

    return confirmed


@searched("I31", seeds=20, faults="leader-death")
@replaces(LinearizableReads, "leader_changed")
def reads_wait_for_dead_leaders(original: Any) -> Any:
    """A round that was sent to the previous leader is repeated only when its time is up."""
    return lambda self: None


@searched(seeds=2000, seconds=8, soak=True)
@replaces(LinearizableReads, "confirmed")
def reads_before_applying(original: Any) -> Any:
    """A confirmed read does not wait until its read index is applied."""
    return lambda self, states, applied: original(self, states, 1 << 62)


@staged("tests/simulation/test_follower_reads.py")
@replaces(Leader, "_read_requested")
def requests_confirm_other_reads(original: Any) -> Any:
    """A follower's request for a read index also confirms the reads that wait on the leader."""

    def requested(self: Leader, message: Any) -> None:
        self._confirm_reads(self._reads.newest(), message.sender)
        original(self, message)

    return requested


@staged("tests/simulation/test_follower_reads.py")
@replaces(Leader, "_is_quorum_with")
def any_follower_confirms_its_reads(original: Any) -> Any:
    """A leader answers a follower at once, although the two are no majority."""
    return lambda self, follower: True


@staged("tests/simulation/test_follower_reads.py")
@replaces(Leader, "_is_settled")
def new_leaders_answer_followers(original: Any) -> Any:
    """A leader answers a follower at once, before it has committed an entry of its term."""
    return lambda self: True
