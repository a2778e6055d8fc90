"""Known bugs of Raft and etcd implementations, put back on purpose to test that the simulation finds them.

`python -m tests.simulation.mutants NAME` installs one, and then runs `raftkv sim` with the other arguments.
docs/explanations/guarantees.md lists how many seeds it takes to find each of them.
"""

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from raftkv.api.lock_queue import QueuePlace
from raftkv.archive import ArchiveOptions, Archiver, Target, retention, upkeep
from raftkv.archive.bucket import Bucket
from raftkv.archive.catalog import Timeline
from raftkv.archive.names import Stretch
from raftkv.archive.replay import Replay
from raftkv.archive.upkeep import Upkeep
from raftkv.lease import Lessor
from raftkv.member.kept import Kept
from raftkv.member.known_peers import KnownPeers
from raftkv.member.repair import StoreRepair
from raftkv.mvcc.keyspace import Keyspace
from raftkv.mvcc.store import Store
from raftkv.mvcc.txn import Txn
from raftkv.mvcc.view import ReadView
from raftkv.pb import archive_pb2, log_pb2, peer_pb2
from raftkv.peer.addresses import AddressBook
from raftkv.raft import ConfState, Entry, EntryKind, InstallSnapshot, RaftNode, RequestVoteResponse
from raftkv.raft.leader import Leader
from raftkv.raft.log import RaftLog
from raftkv.raft.progress import Progress
from raftkv.raft.read_only import Read, ReadRounds
from raftkv.raft.succession import Succession
from raftkv.replica import changes, replacement, state_hashes
from raftkv.replica.applier import Applier
from raftkv.replica.flush import Flusher
from raftkv.replica.leases import LeaseManager
from raftkv.replica.log_writer import LogWriter
from raftkv.replica.member_changes import MemberChanges
from raftkv.replica.membership import Membership
from raftkv.replica.pump import Pump
from raftkv.replica.reads import LinearizableReads
from raftkv.replica.reclaimer import Reclaimer
from raftkv.replica.repairs import Repairs
from raftkv.replica.scan import Scanner
from raftkv.replica.snapshot_files import StoreCopy
from raftkv.replica.snapshot_transfer import REPAIR_TERM, IncomingSnapshots
from raftkv.replica.stalled_leader import StallHandover
from raftkv.replica.state import _APPLIED, ReplicatedState, applied_position, set_applied_position
from raftkv.replica.state_hashes import StateHashes
from raftkv.simulation import machine
from raftkv.simulation.command import main
from raftkv.simulation.disk import FaultyFile
from raftkv.status import StatusError
from raftkv.storage import AUTH, META, Backend, Flush, Rewrite, StoreDamaged
from raftkv.storage.files import Files
from raftkv.storage.segment import Segment
from raftkv.wal import Wal
from raftkv.wal import format as wal_format
from raftkv.wal import log as wal_log
from raftkv.wal.votes import VoteFiles
from raftkv.watch import Hub
from raftkv.watch.history import HistorySlice

MUTANTS: dict[str, Callable[[], None]] = {}
"""Name of each mutant and the function that installs it."""


def _replaces(owner: Any, attribute: str) -> Callable[[Callable[[Any], Any]], Callable[[Any], Any]]:
    """Register a mutant: a function that takes an attribute of `owner` and returns its faulty replacement."""

    def register(mutate: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def install() -> None:
            setattr(owner, attribute, mutate(getattr(owner, attribute)))

        MUTANTS[mutate.__name__.replace("_", "-")] = install
        return mutate

    return register


# Durability


@_replaces(LogWriter, "sync")
def acknowledges_before_fsync(original: Any) -> Any:
    """Entries count as durable as soon as they are handed to the disk (etcd #14370)."""

    def sync(self: Any) -> bool:
        batch, self._unsynced = self._unsynced, []
        groups = [group for _, group in batch if group is not None]
        if groups:
            move = None if self._installation is None else self._installation[0]
            self._jobs.run(self._wal_thread, partial(self._write, groups, move), lambda: None)
        self._persisted(batch)
        return bool(batch)

    return sync


@_replaces(RaftNode, "_handle_request_vote")
def sends_votes_before_fsync(original: Any) -> Any:
    """A vote is sent before it is durable (raft e9e525d)."""

    def handle(self: Any, message: Any) -> None:
        original(self, message)
        out = self._out
        votes = [m for m in out.messages_after_persist if isinstance(m, RequestVoteResponse)]
        out.messages += votes
        out.messages_after_persist = [m for m in out.messages_after_persist if not isinstance(m, RequestVoteResponse)]

    return handle


@_replaces(LogWriter, "_encode")
def does_not_persist_votes(original: Any) -> Any:
    """The vote is missing from the hard state that is written."""

    def without_vote(self: Any, ready: Any) -> Any:
        state = ready.hard_state
        return original(self, ready if state is None else replace(ready, hard_state=replace(state, voted_for=0)))

    return without_vote


@_replaces(VoteFiles, "save")
def keeps_one_copy_of_votes(original: Any) -> Any:
    """A new term or vote is written to only one of its two files."""

    def save(self: Any, term: int, voted_for: int) -> None:
        self._found = self._found[:1]
        original(self, term, voted_for)

    return save


@_replaces(Wal, "_write")
def retries_failed_fsync(original: Any) -> Any:
    """A failed fsync is retried and succeeds, although the data may be lost (PostgreSQL's fsyncgate)."""

    def write(self: Any, groups: Sequence[Any]) -> None:
        try:
            original(self, groups)
        except OSError:
            self._file.sync()
            records = sum(len(group.records) for group in groups)
            self._position += records + wal_format.MARKER_BYTES
            self._written = groups[-1]

    return write


@_replaces(Wal, "_load")
def truncates_damaged_records(original: Any) -> Any:
    """An acknowledged record that is damaged is taken for the end of the log (NATS 2.12.1)."""

    def load(self: Any) -> Any:
        with patch.object(wal_log, "end_of_log", lambda *_: None), patch.object(Wal, "_compare", lambda *_: None):
            return original(self)

    return load


@_replaces(wal_log, "end_of_log")
def refuses_torn_writes(original: Any) -> Any:
    """A write that was cut short by a power failure is taken for damage (etcd #15069)."""

    def end_of_log(path: str, tail: bytes, group_start: int, damage: int, salt: int) -> str | None:
        if original(path, tail, group_start, damage, salt) is not None:
            raise wal_format.CorruptLog(path, damage, "a record is damaged")
        return None

    return end_of_log


@_replaces(RaftLog, "_cut_writes")
def counts_replaced_writes(original: Any) -> Any:
    """A completed write makes the entries durable that have since replaced those it contains (raft 897e1cf)."""
    return lambda self, standing: None


# Recovery of the log


@_replaces(RaftNode, "_count_vote")
def counts_recovering_votes(original: Any) -> Any:
    """The vote of another member counts although that member may have lost entries (FAST 2018, figure 2)."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted, recovering=recovering and voter == self.id
    )


@_replaces(RaftNode, "_count_vote")
def counts_own_recovering_vote(original: Any) -> Any:
    """A candidate that may have lost entries counts its own vote."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted, recovering=recovering and voter != self.id
    )


@_replaces(RaftNode, "_count_vote")
def recovering_members_never_vote(original: Any) -> Any:
    """The vote of a recovering member does not count even if every voter grants its own."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted and not recovering, recovering=recovering
    )


@_replaces(Progress, "lost_entries")
def keeps_match_index(original: Any) -> Any:
    """The leader still relies on the acknowledgements of a follower that has reported a loss."""

    def lost_entries(self: Any, losses: int, last_index: int) -> None:
        self.losses, self.recovery_index = losses, last_index

    return lost_entries


@_replaces(Leader, "_responder")
def accepts_acknowledgements_of_lost_entries(original: Any) -> Any:
    """An acknowledgement from before a loss counts although it arrives after the report of that loss."""
    return lambda self, peer, losses: original(self, peer, losses) or self._progress.get(peer)


@_replaces(RaftNode, "_handle_heartbeat")
def heartbeats_commit_lost_entries(original: Any) -> Any:
    """A follower accepts the commit index of a leader that does not know of its loss yet."""
    return lambda self, message: original(
        self, replace(message, losses=self.losses, recovered=message.recovered and message.losses == self.losses)
    )


@_replaces(Progress, "recovered")
def recovers_when_the_leader_knows(original: Any) -> Any:
    """A recovery ends as soon as the leader knows of the loss."""
    return lambda self: self.losses > 0


@_replaces(Progress, "recovered")
def never_recovers(original: Any) -> Any:
    """A follower is never told that its recovery has ended."""
    return lambda self: False


@_replaces(Wal, "repair")
def erases_tail_before_marking(original: Any) -> Any:
    """The tail is erased before the member is durably marked as recovering."""

    def repair(self: Any) -> None:
        lost, self._lost_end = self._lost_end, False
        original(self)
        if lost:
            self._votes.begin_recovery()

    return repair


@_replaces(Wal, "_load")
def restarts_end_recovery(original: Any) -> Any:
    """A member that restarts during its recovery votes normally."""
    return lambda self: replace(original(self), recovering=self._lost_end)


@_replaces(Wal, "_compare")
def ignores_the_extent(original: Any) -> Any:
    """A log that ends after a complete group is taken to be complete."""
    return lambda self, known, contents: None


@_replaces(machine, "continue_from_store")
def log_stays_behind_store(original: Any) -> Any:
    """A shortened log is used although the store has applied entries that it lacks."""
    return lambda wal, contents, store: None


# Consensus


@_replaces(Leader, "_maybe_commit")
def commits_old_terms_by_counting(original: Any) -> Any:
    """A leader commits an entry of an earlier term because a majority stores it (dissertation figure 3.7)."""

    def maybe_commit(self: Any) -> bool:
        log = self._log
        index = self._members.current.committed_index(lambda voter: self._progress[voter].match)
        if index <= log.commit:
            return False
        for entry in log.slice(log.commit + 1, index + 1):
            self._uncommitted_bytes -= len(entry.data)
        log.commit_to(index)
        return True

    return maybe_commit


@_replaces(Leader, "_maybe_commit")
def leaks_uncommitted_bytes(original: Any) -> Any:
    """Committed entries still count as uncommitted, until the leader accepts no proposals (raft a370b6f)."""

    def maybe_commit(self: Any) -> bool:
        before = self._uncommitted_bytes
        committed: bool = original(self)
        self._uncommitted_bytes = before
        return committed

    return maybe_commit


@_replaces(Progress, "accepted")
def leaks_inflight_bytes(original: Any) -> Any:
    """Acknowledged appends still count as in flight, until the leader sends no more (raft e419ba5)."""

    def accepted(self: Any, index: int) -> None:
        before = self._inflight_bytes
        original(self, index)
        self._inflight_bytes = before

    return accepted


@_replaces(RaftLog, "is_up_to_date")
def votes_for_outdated_logs(original: Any) -> Any:
    """A voter does not compare the candidate's log with its own (dissertation section 3.6.1)."""
    return lambda self, last_index, last_term: True


@_replaces(RaftLog, "merge")
def truncates_matching_suffix(original: Any) -> Any:
    """A reordered append truncates the log after its own last entry, although the rest matches."""

    def merge(self: Any, entries: Sequence[Entry]) -> None:
        original(self, entries)
        if entries and self.commit <= entries[-1].index < self.last_index:
            self._truncate(entries[-1].index + 1)

    return merge


@_replaces(RaftNode, "_handle_append")
def accepts_mismatched_appends(original: Any) -> Any:
    """A follower does not compare the entry that precedes an append (raft 76f1249)."""

    def handle(self: Any, message: Any) -> None:
        if message.entries and message.prev_log_index <= self.log.last_index:
            known = self.log.term(message.prev_log_index)
            if known is not None:
                message.prev_log_term = known
        original(self, message)

    return handle


@_replaces(RaftNode, "_handle_heartbeat")
def heartbeats_commit_too_much(original: Any) -> Any:
    """A heartbeat makes a follower commit entries that may not match the leader's."""

    def handle(self: Any, message: Any) -> None:
        message.commit = min(max(message.commit, self.log.commit + 1), self.log.last_index)
        original(self, message)

    return handle


@_replaces(RaftNode, "_answer_stale")
def ignores_stale_messages(original: Any) -> Any:
    """Deposed leaders and lagging candidates are not told the newer term (raft d4471b2)."""
    return lambda self, message: None


@_replaces(RaftLog, "take_to_apply")
def skips_between_pages(original: Any) -> Any:
    """Committed entries that do not fit into a page are never applied (raft 8ecce32)."""

    def take(self: Any, max_bytes: int) -> list[Entry]:
        entries: list[Entry] = original(self, max_bytes)
        self.applying = max(self.applying, min(self.commit, self.durable))
        return entries

    return take


# Failover


@_replaces(RaftNode, "report_down")
def trusts_dead_leaders(original: Any) -> Any:
    """Only the follower with the lowest ID forgets a dead leader, so the others ignore its campaign."""

    def report_down(self: Any, peer: int) -> None:
        if self.id == min(set(self.conf_state.voters) - {peer}, default=None):
            original(self, peer)

    return report_down


@_replaces(RaftNode, "report_down")
def skips_pre_vote_after_death(original: Any) -> Any:
    """A follower that takes the leader for dead raises the term without asking the others."""

    def report_down(self: Any, peer: int) -> None:
        original(self, peer)
        if self._succession is not None:
            self._become_candidate(transfer=False)

    return report_down


@_replaces(RaftNode, "_gives_way")
def successors_split_the_vote(original: Any) -> Any:
    """The followers of a dead leader grant each other's pre-votes."""
    return lambda self, rival: True


@_replaces(Succession, "precedes")
def succession_ignores_logs(original: Any) -> Any:
    """The lowest ID comes first, even if its log is too short to win."""
    return lambda self, rival: self._own < rival.sender


# Membership


@_replaces(MemberChanges, "__init__")
def concurrent_member_changes(original: Any) -> Any:
    """A leader proposes a change before an earlier one is committed (dissertation section 4.1 and its erratum)."""

    def init(self: Any, *args: Any, **options: Any) -> None:
        original(self, *args, **options)
        self._lock = nullcontext()

    Leader.may_change_conf = property(lambda self: True)  # type: ignore[assignment]
    return init


@_replaces(MemberChanges, "_decide_promote")
def promotes_unstarted_learners(original: Any) -> Any:
    """A learner is promoted although it has never started (etcd #15096)."""
    return lambda self, member: log_pb2.ConfChange(promote=member)


@_replaces(Membership, "load")
def snapshots_keep_old_members(original: Any) -> Any:
    """A member that installs a snapshot keeps the members it had before."""

    def load(self: Any) -> None:
        if not self._members:
            original(self)

    return load


@_replaces(RaftNode, "_promotable")
def campaigns_with_unapplied_members(original: Any) -> Any:
    """A member campaigns although it has not applied a committed member change (raft e6ce296)."""
    return lambda self: self.id in self.conf_state.voters


@_replaces(RaftNode, "_promotable")
def campaigns_before_installing_snapshot(original: Any) -> Any:
    """A member campaigns although the snapshot it received is not durable (raft f1f74e0)."""

    def promotable(self: Any) -> bool:
        return (self.installing and self.id in self.conf_state.voters) or bool(original(self))

    return promotable


@_replaces(RaftNode, "_handle_request_vote")
def promoted_learners_do_not_vote(original: Any) -> Any:
    """A member that has not applied its own promotion does not vote (raft abb533c)."""

    def handle(self: Any, message: Any) -> None:
        if self.id in self.conf_state.voters:
            original(self, message)

    return handle


@_replaces(Membership, "is_removed")
def accepts_removed_members(original: Any) -> Any:
    """Messages of removed members are accepted, and they are not told of their removal."""
    return lambda self, member: False


# Linearizable reads


@_replaces(Leader, "read")
def reads_without_quorum(original: Any) -> Any:
    """A leader serves reads without confirming that it still leads (dissertation section 6.4)."""
    return lambda self, context, requester: self._answer_read(Read(context, requester, self._log.commit))


@_replaces(ReadRounds, "add")
def late_responses_confirm_reads(original: Any) -> Any:
    """A response to an earlier heartbeat round confirms a later read (etcd #20418)."""

    def add(self: Any, read: Read, leader: int) -> Any:
        self._number = 0
        return original(self, read, leader)

    return add


@_replaces(Leader, "read")
def reads_before_first_commit(original: Any) -> Any:
    """A new leader serves reads before it has committed an entry of its term (raft 3189a66)."""

    def read(self: Any, context: bytes, requester: int) -> None:
        name = self._reads.add(Read(context, requester, self._log.commit), self._id)
        if name is not None:
            self._send_heartbeats(self._peers(), name)

    return read


@_replaces(LinearizableReads, "start_round")
def reads_join_sent_rounds(original: Any) -> Any:
    """A read joins a round that was sent before it arrived."""

    def start_round(self: Any) -> None:
        if self._rounds:
            self._rounds[-1].waiters += self._waiting
            self._waiting = []
        original(self)

    return start_round


@_replaces(LinearizableReads, "confirmed")
def responses_confirm_later_rounds(original: Any) -> Any:
    """The response for one round confirms all rounds in flight."""

    def confirmed(self: Any, states: Any, applied: int) -> None:
        for one in self._rounds:
            one.number = self._rounds[0].number
        original(self, states, applied)

    return confirmed


@_replaces(LinearizableReads, "leader_changed")
def reads_wait_for_dead_leaders(original: Any) -> Any:
    """A round that was sent to the previous leader is repeated only when its time is up."""
    return lambda self: None


@_replaces(LinearizableReads, "confirmed")
def reads_before_applying(original: Any) -> Any:
    """A confirmed read does not wait until its read index is applied."""
    return lambda self, states, applied: original(self, states, 1 << 62)


# Applying


@_replaces(Applier, "_run_steps")
def applied_index_ahead(original: Any) -> Any:
    """The stored applied index is one entry ahead of the stored data (etcd 3.5.0, #13766)."""

    def run_steps(self: Any) -> Any:
        state = self._state
        if not state.applying and len(self._committed) > 1:
            entry = self._committed[0]
            set_applied_position(state.store, entry.index, entry.term)
            if not flushers[state].busy:
                flushers[state].begin()
        return original(self)

    def remember(self: Any, state: Any, **options: Any) -> None:
        create(self, state, **options)
        flushers[state] = self

    flushers: dict[ReplicatedState, Flusher] = {}
    create = Flusher.__init__
    Flusher.__init__ = remember
    return run_steps


@_replaces(Keyspace, "begin_flush")
def revision_not_persisted(original: Any) -> Any:
    """A restarted member takes its revision from the newest record, which may be compacted (etcd #17780)."""
    return lambda self: self.backend.begin_flush()


@_replaces(Pump, "_handle")
def proposes_twice(original: Any) -> Any:
    """Proposals that an earlier leader has received are also sent to the next one (etcd #14890, in the server)."""

    def handle(self: Any, ready: Any) -> None:
        original(self, ready)
        if ready.leader:
            self._proposals._queued += [call for call in self._proposals._waiting.values() if call.term]

    return handle


@_replaces(Txn, "_decide")
def unchecked_txn_ranges(original: Any) -> Any:
    """A transaction writes before it finds that a revision it reads is compacted (etcd #18667)."""

    def decide(self: Any, view: Any, request: Any) -> Any:
        limits = view._compacted, view.revision
        view._compacted, view.revision = 0, 1 << 62
        branch = yield from original(self, view, request)
        view._compacted, view.revision = limits
        return branch

    return decide


@_replaces(Store, "read_range")
def inconsistent_range_slices(original: Any) -> Any:
    """A range that is read in slices includes writes made after its first slice."""

    def newest(self: Any, span: Any, position: int, *arguments: Any) -> Any:
        return Keyspace.slice_at(self, span, self.position, *arguments)

    def read_range(self: Any, request: Any, response: Any) -> Any:
        steps = original(self, request, response)
        while True:
            with nullcontext() if request.revision else patch.object(Store, "slice_at", newest):
                step = next(steps, None)
            if step is None:
                return
            yield step

    return read_range


@_replaces(ReadView, "__init__")
def reads_see_part_of_a_revision(original: Any) -> Any:
    """A read includes the records of a write that is still in progress."""

    def init(self: Any, keyspace: Any, *arguments: Any) -> None:
        original(self, keyspace, *arguments)
        self.now = keyspace.history.end

    return init


@_replaces(Flusher, "begin")
def flushes_part_of_a_revision(original: Any) -> Any:
    """A flush does not wait for the end of the entry in progress."""

    def begin(self: Any) -> None:
        state = self._state
        with patch.object(state, "_applying", None), patch.object(state.store, "position", state.store.history.end):
            original(self)

    return begin


# The store's files


@_replaces(Rewrite, "write")
def does_not_sync_segments(original: Any) -> Any:
    """A manifest names a segment that is not synced."""

    def write(self: Any) -> None:
        with patch.object(FaultyFile, "sync", lambda _: None):
            original(self)

    return write


def _skips_directory_sync(original: Any, skipped: int) -> Any:
    def commit(self: Any, *arguments: Any) -> None:
        syncs = [self.disk.sync_directory] * 2
        syncs[skipped] = lambda _: None
        with patch.object(self.disk, "sync_directory", lambda path: syncs.pop(0)(path)):
            original(self, *arguments)

    return commit


@_replaces(Files, "commit")
def no_directory_sync_before_rename(original: Any) -> Any:
    """A manifest may become durable before the names of its new segments."""
    return _skips_directory_sync(original, 0)


@_replaces(Files, "commit")
def no_directory_sync_after_rename(original: Any) -> Any:
    """A flush ends before the rename of its manifest is durable."""
    return _skips_directory_sync(original, 1)


@_replaces(Flush, "write")
def removes_segments_early(original: Any) -> Any:
    """Segments are removed before the manifest without them is durable."""

    def write(self: Any) -> None:
        for path in self.obsolete:
            self._files.remove(path)
        original(self)

    return write


@_replaces(Files, "remove_others")
def leaves_files_behind(original: Any) -> Any:
    """A start does not remove the files of an interrupted flush or snapshot."""
    return lambda self, serials: None


@_replaces(Segment, "verified")
def does_not_verify_values(original: Any) -> Any:
    """A value is used without comparing its checksum."""
    return lambda self, row, value: value


@_replaces(ReplicatedState, "_apply_batch")
def damage_becomes_a_result(original: Any) -> Any:
    """A write that needs a damaged value fails on that member, which continues with the next entry."""

    def apply_batch(self: Any, proposals: Sequence[Any], term: int) -> Any:
        for proposal in proposals:
            try:
                yield from original(self, [proposal], term)
            except StoreDamaged as error:
                self._proposals.reject(proposal.id, error)

    return apply_batch


# Snapshots and defragmentation


@_replaces(Files, "give_way")
def flushes_over_snapshot(original: Any) -> Any:
    """A flush of the previous store replaces the manifest of one that was received in the meantime."""

    def give_way(self: Any) -> None:
        original(self)
        self._replaced = False

    return give_way


@_replaces(Reclaimer, "_defragment")
def defragments_over_snapshot(original: Any) -> Any:
    """A defragmented store replaces the one that a snapshot installed in the meantime (etcd #20271)."""

    async def defragment(self: Any) -> Any:
        backend = self._store.backend
        manifest, _ = backend.durable
        sizes = await original(self)
        if backend is not self._store.backend:
            await self._jobs.in_thread(self._flush_thread, partial(self._store.backend.files.commit, manifest))
        return sizes

    return defragment


@_replaces(Backend, "begin_flush")
def defragments_without_applied_index(original: Any) -> Any:
    """The flush that commits rewritten segments lacks the applied index (etcd PR 14685)."""

    def begin_flush(self: Any) -> Any:
        flush = original(self)
        if flush.obsolete:
            flush.tables[META] = {key: value for key, value in self.scan(META) if key != _APPLIED}
        return flush

    return begin_flush


@_replaces(ReplicatedState, "apply")
def role_changes_keep_applied_index(original: Any) -> Any:
    """An entry that changes only roles does not advance the stored applied index (etcd #11651)."""

    def changes_only_roles(entry: Entry) -> bool:
        if entry.kind is EntryKind.CONF_CHANGE or not entry.data:
            return False
        proposals = log_pb2.Batch.FromString(entry.data).proposals
        return all(proposal.WhichOneof("operation") in ("role_add", "role_delete") for proposal in proposals)

    def apply(self: Any, entry: Entry) -> Any:
        stored = applied_position(self.store.backend)
        yield from original(self, entry)
        if changes_only_roles(entry):
            set_applied_position(self.store, *stored)

    return apply


@_replaces(ReplicatedState, "_load")
def snapshots_keep_old_users(original: Any) -> Any:
    """A member that installs a snapshot keeps the users and roles it had before (etcd #14571)."""

    def load(self: Any) -> None:
        if not hasattr(self, "index"):
            original(self)
        self.index, self.term = applied_position(self.store.backend)
        self.alarms.load()

    return load


@_replaces(IncomingSnapshots, "begin")
def accepts_concurrent_snapshots(original: Any) -> Any:
    """A member accepts a snapshot while it receives another one (etcd #18055)."""

    def begin(self: Any, message: Any) -> Any:
        self._receiving = False
        return original(self, message)

    return begin


@_replaces(ReplicatedState, "_load")
def stale_applied_index_after_snapshot(original: Any) -> Any:
    """The applied index in memory survives the installation of a snapshot (etcd PR 13933)."""

    def load(self: Any) -> None:
        if not hasattr(self, "index"):
            original(self)

    return load


# Addresses


@_replaces(AddressBook, "response_urls")
def ignores_announced_addresses(original: Any) -> Any:
    """A member responds only to the addresses in its own member list."""
    return lambda self, caller, announced: ()


# Watches


@_replaces(Hub, "is_synced")
def progress_overtakes_events(original: Any) -> Any:
    """Progress is sent while events are queued (etcd #15220)."""
    return lambda self, watcher: True


@_replaces(Hub, "join")
def future_watches_start_early(original: Any) -> Any:
    """A watch that starts at a future revision receives earlier events (etcd #20221)."""
    return lambda self, watcher, start: original(self, watcher, start if start <= self.revision else 0)


@_replaces(Hub, "store_replaced")
def watches_skip_snapshot(original: Any) -> Any:
    """Watchers do not receive the changes that a snapshot contains (etcd #15271)."""

    def store_replaced(self: Any) -> None:
        self.revision, self._position = self._store.revision, self._store.position

    return store_replaced


@_replaces(Hub, "_cancel_compacted")
def silent_gaps_after_compaction(original: Any) -> Any:
    """A slow watcher continues after the compacted revision instead of being cancelled (etcd #17529)."""

    def cancel_compacted(self: Any, stream: Any) -> None:
        for watcher in stream.unsynced:
            watcher.next_revision = max(watcher.next_revision, self._store.compacted_revision)

    return cancel_compacted


@_replaces(HistorySlice, "__init__")
def compaction_drops_deletions(original: Any) -> Any:
    """A deletion at the compacted revision is missing for watchers that start there (etcd #18089, #19179)."""

    def init(self: Any, store: Any, first: int, *arguments: Any) -> None:
        if first == store.compacted_revision < store.revision:
            first += any(deleted for _, _, deleted in store.backend.view().changes(first, first + 1))
        original(self, store, first, *arguments)

    return init


# Leases and locks


@_replaces(LeaseManager, "renew_here")
def renews_without_quorum(original: Any) -> Any:
    """A leader renews leases without confirming that it still leads."""

    async def renew_here(self: Any, lease_ids: Sequence[int]) -> list[int]:
        await self._primary_term()
        for lease_id in lease_ids:
            self._lessor.renew(lease_id)
        leases = [self._store.get(lease_id) for lease_id in lease_ids]
        return [0 if lease is None else lease.ttl for lease in leases]

    return renew_here


@_replaces(LeaseManager, "renew_here")
def renews_expired_leases(original: Any) -> Any:
    """The renewal of an expired lease succeeds (etcd PR 20615)."""

    async def renew_here(self: Any, lease_ids: Sequence[int]) -> list[int]:
        return [ttl or 2 for ttl in await original(self, lease_ids)]

    return renew_here


@_replaces(Lessor, "_start_timer")
def new_leaders_do_not_extend_leases(original: Any) -> Any:
    """A new leader ignores renewals that the previous one granted."""

    def take_up(self: Any, lease: Any) -> None:
        if lease.id not in self._expiry:
            self._set_expiry(lease.id, self._now() + lease.last_known_ttl / 3)

    return take_up


@_replaces(Lessor, "_now")
def leases_expire_early(original: Any) -> Any:
    """The clock that expires leases runs a tenth too fast."""
    return lambda self: original(self) * 1.1


@_replaces(ReplicatedState, "_expire_leases")
def accepts_old_lease_expiries(original: Any) -> Any:
    """An expiry that was proposed by a deposed leader is applied (etcd #15247)."""

    return lambda self, request: self.leases.expire(request.ids, request.grants)


@_replaces(QueuePlace, "wait")
def locks_for_expired_leases(original: Any) -> Any:
    """A waiting client acquires a lock although its lease has expired (etcd #11456)."""

    async def wait(self: Any) -> bool:
        await original(self)
        self.revision = self._replica.state.store.revision
        return True

    return wait


# Rejoining


@_replaces(replacement, "_check_silent")
def replaces_live_members(original: Any) -> Any:
    """The leader replaces a follower as soon as a process with its name asks."""
    return lambda node, old, attempts: original(node, old, attempts) if old == node.id else None


@_replaces(Progress, "observed_silence")
def new_leaders_assume_silence(original: Any) -> Any:
    """A member that has not responded to a new leader yet counts as silent for ever."""
    return property(lambda self: self.silent_ticks)


@_replaces(replacement, "_check_majority")
def replaces_without_majority(original: Any) -> Any:
    """The leader proposes a replacement although the other voters do not respond."""
    return lambda node, old: None


@_replaces(replacement, "_check_no_other")
def concurrent_rejoins(original: Any) -> Any:
    """The leader replaces a member while another one still rejoins."""
    return lambda node, membership, old: None


@_replaces(Membership, "_replace")
def forgets_to_promote(original: Any) -> Any:
    """A member that loses its data again before its promotion stays a learner."""

    def replace_member(self: Any, change: Any) -> Any:
        self.lineage(change.old).promote = False
        return original(self, change)

    return replace_member


@_replaces(MemberChanges, "replace")
def rejoins_with_the_old_id(original: Any) -> Any:
    """A member that has lost its data gets its ID back."""

    async def keep(self: Any, request: Any) -> int:
        await self._wait_for_earlier_changes()
        return replacement.choose(self._node, self._membership, request)

    return keep


# Repair


@_replaces(Repairs, "send_store")
def repairs_without_majority(original: Any) -> Any:
    """A member offers its store for a repair although no majority confirms its hash."""

    async def send_store(self: Any, to: int, *, only_as_leader: bool) -> Any:
        try:
            return await original(self, to, only_as_leader=only_as_leader)
        except StatusError as error:
            if "no majority" not in error.message:
                raise
            index = self._flushed_at.index
            return peer_pb2.ConfirmedStore(index=index, hash=await self._comparisons.answer(index))

    return send_store


@_replaces(Repairs, "send_store")
def repairs_with_older_store(original: Any) -> Any:
    """A repair installs the last flush of another member, which may be older than the damaged store."""

    async def send_store(self: Any, to: int, *, only_as_leader: bool) -> Any:
        metadata = StoreCopy(self._state.store.backend).metadata()
        self._outgoing.send(InstallSnapshot(self._node.id, to, REPAIR_TERM, metadata))
        return peer_pb2.ConfirmedStore(index=metadata.index)

    patch.object(StoreRepair, "_is_usable", lambda *_: True).start()
    return send_store


@_replaces(StoreRepair, "_replace")
def repairs_forget_votes(original: Any) -> Any:
    """A repair takes the term of the new store, without a vote."""

    def without_vote(self: Any, metadata: Any, loaded: Any) -> None:
        self._contents = replace(self._contents, hard_state=(0, 0, 0))
        original(self, metadata, loaded)

    return without_vote


@_replaces(Repairs, "hash_at")
def damaged_members_leave_together(original: Any) -> Any:
    """A member tells the others neither that it is damaged nor that it is about to leave."""
    return lambda self, index: _state_hash(self._hashes.at(index))


async def _state_hash(hashing: Any) -> Any:
    found = await hashing
    return peer_pb2.StateHash(version=found.version, digest=found.digest)


@_replaces(Repairs, "_may_leave")
def leaves_without_majority(original: Any) -> Any:
    """A damaged member leaves without asking whether the others can do without it."""
    return lambda self: asyncio.sleep(0, True)


@_replaces(changes, "_replicated_items")
def compares_only_keys(original: Any) -> Any:
    """Members compare the history of their keys, but not leases, users and members."""
    return lambda tables: ()


@_replaces(StateHashes, "_hash")
def hashes_current_state(original: Any) -> Any:
    """A member hashes the state that it has when it is asked, instead of that at the check."""
    return lambda self, tables, index: original(self, self._state.store.tables(), index)


@_replaces(state_hashes, "stored_compaction")
def hashes_compacted_history(original: Any) -> Any:
    """A member hashes the state at a check although it has compacted its history since."""
    return lambda tables: 0


@_replaces(Scanner, "_read")
def does_not_scan(original: Any) -> Any:
    """The background scan reads nothing."""
    return lambda self, pieces, bytes_per_second: asyncio.sleep(0)


@_replaces(Kept, "keep")
def deletes_differing_stores(original: Any) -> Any:
    """Of a store that has differed, only the manifest is kept."""
    return lambda self, kind, paths, reason: original(self, kind, list(paths)[:1], reason)


@_replaces(StoreRepair, "_check_history")
def repairs_repeated_differences(original: Any) -> Any:
    """A member that differs for the second time is repaired again."""
    return lambda self: None


@_replaces(KnownPeers, "mend")
def forgets_heard_members(original: Any) -> Any:
    """A damaged list of the members that were heard is replaced by an empty one."""
    return lambda self, membership, contents: original(self, membership, None)


# Stalled disks


@_replaces(StallHandover, "tick")
def stalled_leaders_keep_leading(original: Any) -> Any:
    """A leader whose disk is stalled keeps sending heartbeats, and confirms no renewal (etcd #13527)."""
    return lambda self, blocked_ticks: None


@_replaces(StallHandover, "tick")
def hands_over_to_slow_disks(original: Any) -> Any:
    """A stalled leader transfers leadership without comparing the disks."""

    def tick(self: Any, blocked_ticks: int) -> None:
        followers = self._node.followers()
        if followers and blocked_ticks and blocked_ticks % self._election_ticks == 0:
            self._node.transfer_leader(max(followers, key=lambda peer: followers[peer].match))

    return tick


@_replaces(StallHandover, "tick")
def hands_over_without_quorum(original: Any) -> Any:
    """A stalled leader transfers leadership although its successor needs its vote."""

    def tick(self: Any, blocked_ticks: int) -> None:
        with patch.object(ConfState, "has_quorum", lambda _, voters: bool(voters)):
            original(self, blocked_ticks)

    return tick


# Continuous backup


@_replaces(Archiver, "_follow")
def followers_trim_too_much(original: Any) -> Any:
    """At a mark, a follower forgets its whole backlog, including what is not archived yet."""

    def follow(self: Any, mark: log_pb2.ArchiveMark) -> None:
        original(self, mark)
        if not self._feed.leads(self._term):
            self._backlog.trim(self._feed.index)

    return follow


@_replaces(Archiver, "_help")
def followers_do_not_help(original: Any) -> Any:
    """Nobody uploads the changes that a new leader lacks."""
    return lambda self, mark: None


@_replaces(Upkeep, "_copy")
def copies_only_once(original: Any) -> Any:
    """No full copy follows a gap."""
    return lambda self: asyncio.sleep(0) if any("-base-" in name for name in self._bucket.list()) else original(self)


@_replaces(Replay, "_repeat")
def cuts_take_all_table_changes(original: Any) -> Any:
    """A restore that ends inside an entry takes all of its changes of leases and users."""

    def repeat(self: Any, entry: archive_pb2.ArchivedEntry, target: Target) -> bool:
        whole: bool = original(self, entry, target)
        if not whole and self.moment.index == entry.index:
            for item in entry.items:
                if item.table != META:
                    self._change(item)
        return whole

    return repeat


@_replaces(Replay, "_change")
def restores_forget_users(original: Any) -> Any:
    """A restore does not repeat the changes of users and roles, which a watch would not report either."""
    return lambda self, entry, item: None if item.table == AUTH else original(self, entry, item)


@_replaces(retention, "expired")
def expires_copies_by_age(original: Any) -> Any:
    """The last full copy before the retention period is deleted, although the changes after it need it."""

    def expired(timeline: Timeline, now_us: int, options: ArchiveOptions) -> list[str]:
        old = [one for one in timeline.copies[:-1] if now_us - one.moment.time_us > options.retention_seconds * 1e6]
        return [*original(timeline, now_us, options), *(name for copy in old for name in copy.names)]

    return expired


@_replaces(upkeep, "merge")
def merges_delete_first(original: Any) -> Any:
    """Objects are deleted before the one that replaces them is stored."""

    def merge(bucket: Bucket, run: list[Stretch]) -> None:
        merged = b"".join(bucket.get(one.name) for one in run)
        bucket.delete([one.name for one in run])
        bucket.put(run[-1]._replace(first=run[0].first).name, merged)

    return merge


if __name__ == "__main__":
    name, *arguments = sys.argv[1:] or [""]
    if name not in MUTANTS:
        sys.exit(
            f"usage: python -m tests.simulation.mutants NAME [ARGUMENTS OF raftkv sim]\nnames: {', '.join(MUTANTS)}"
        )
    MUTANTS[name]()
    sys.exit(main(arguments))
