"""Mutants of the write-ahead log: durability, and recovery at startup."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from raftkv.raft import AppendEntriesResponse, Entry, EntryKind, RaftNode, RequestVoteResponse
from raftkv.raft.leader import Leader
from raftkv.raft.log import RaftLog
from raftkv.raft.progress import Progress
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.server.member import starter
from raftkv.store.wal import Cursor, Wal
from raftkv.store.wal import format as wal_format
from raftkv.store.wal import log as wal_log
from raftkv.store.wal.votes import VoteFiles
from tests.simulation.mutants.registry import replaces, searched, staged

# Durability


@searched(seeds=2000, seconds=8, soak=True)
@replaces(LogWriter, "sync")
def acknowledges_before_fsync(original: Any) -> Any:
    """Entries count as durable as soon as they are handed to the disk (etcd #14370)."""

    def sync(self: LogWriter) -> bool:
        batch, self._unsynced = self._unsynced, []
        groups = [group for _, group in batch if group is not None]
        if groups:
            move = None if self._installation is None else self._installation.move_into_place
            self.jobs.run(self.thread, partial(self._write, groups, move), lambda: None)
        self._persisted(batch)
        return bool(batch)

    return sync


@searched(seeds=2000, seconds=8, soak=True)
@replaces(RaftNode, "_handle_request_vote")
def sends_votes_before_fsync(original: Any) -> Any:
    """A vote is sent before it is durable (raft e9e525d)."""

    def handle(self: RaftNode, message: Any) -> None:
        original(self, message)
        out = self._out
        votes = [m for m in out.messages_after_persist if isinstance(m, RequestVoteResponse)]
        out.messages += votes
        out.messages_after_persist = [m for m in out.messages_after_persist if not isinstance(m, RequestVoteResponse)]

    return handle


@searched("I6", seeds=40, faults="crash-after-vote", first=18)
@replaces(LogWriter, "_encode")
def does_not_persist_votes(original: Any) -> Any:
    """The vote is missing from the hard state that is written."""

    def without_vote(self: LogWriter, ready: Any, suffix: bytes) -> Any:
        state = ready.hard_state
        return original(
            self, ready if state is None else replace(ready, hard_state=replace(state, voted_for=0)), suffix
        )

    return without_vote


@searched("I6", "I24", seeds=20, faults="vote-damage")
@replaces(VoteFiles, "save")
def keeps_one_copy_of_votes(original: Any) -> Any:
    """A new term or vote is written to only one of its two files."""

    def save(self: VoteFiles, term: int, voted_for: int) -> None:
        self._found = self._found[:1]
        original(self, term, voted_for)

    return save


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Wal, "_write")
def retries_failed_fsync(original: Any) -> Any:
    """A failed fsync is retried and succeeds, although the data may be lost (PostgreSQL's fsyncgate)."""

    def write(self: Wal, groups: Sequence[Any]) -> None:
        try:
            original(self, groups)
        except OSError:
            assert self._file is not None
            self._file.sync()
            records = sum(len(group.records) for group in groups)
            self._position += records + wal_format.MARKER_BYTES
            self._written = groups[-1]

    return write


@searched(seeds=2000, faults="bit-flip", soak=True)
@replaces(Wal, "_load")
def truncates_damaged_records(original: Any) -> Any:
    """An acknowledged record that is damaged is taken for the end of the log (NATS 2.12.1)."""

    def load(self: Wal) -> Any:
        with patch.object(wal_log, "end_of_log", lambda *_: None), patch.object(Wal, "_compare", lambda *_: None):
            return original(self)

    return load


@searched(seeds=2000, seconds=8, soak=True)
@replaces(wal_log, "end_of_log")
def refuses_torn_writes(original: Any) -> Any:
    """A write that was cut short by a power failure is taken for damage (etcd #15069)."""

    def end_of_log(path: str, tail: bytes, group_start: int, damage: int, salt: int) -> str | None:
        if original(path, tail, group_start, damage, salt) is not None:
            raise wal_format.CorruptLog(path, damage, "a record is damaged")
        return None

    return end_of_log


@searched("I9", seeds=100, faults="replaced-write", first=68)
@replaces(RaftLog, "_cut_writes")
def counts_replaced_writes(original: Any) -> Any:
    """A completed write makes the entries durable that have since replaced those it contains (raft 897e1cf)."""
    return lambda self, standing: None


# Applying entries early


@searched("I9", seeds=10, faults="stalled-log")
@replaces(LogWriter, "when_durable")
def flushes_beyond_the_log(original: Any) -> Any:
    """The store is flushed with entries that are not in the durable log (TiKV #16796)."""
    return lambda self, index, then: then()


@searched("I9", seeds=30, faults="stalled-log,member-changes")
@replaces(RaftLog, "_may_apply_early")
def applies_changes_early(original: Any) -> Any:
    """A membership change is applied before it is in the member's durable log."""
    return lambda self, entry: original(self, Entry(entry.term, entry.index, EntryKind.NORMAL, entry.data))


@searched("I9", seeds=30, faults="stalled-log", first=3)
@replaces(RaftLog, "_may_apply_early")
def applies_new_terms_early(original: Any) -> Any:
    """An entry is applied although the member's disk has none of its term."""
    return lambda self, entry: original(self, Entry(self.term(self.durable) or 0, entry.index, entry.kind, entry.data))


@searched("I9", seeds=20, faults="stalled-log")
@replaces(RaftLog, "_may_apply_early")
def applies_early_without_limit(original: Any) -> Any:
    """The limit on entries that are applied early holds for each one, but not for their sum."""

    def may_apply_early(self: RaftLog, entry: Entry) -> Any:
        self._early_bytes = 0
        return original(self, entry)

    return may_apply_early


@searched("I9", seeds=10, faults="stalled-log")
@replaces(Leader, "_maybe_commit")
def counts_own_unsynced_copy(original: Any) -> Any:
    """The leader counts its own copy of an entry while it is still being written."""

    def maybe_commit(self: Leader) -> Any:
        self._progress[self._id].accepted(self._log.writing)
        return original(self)

    return maybe_commit


@searched("I24", "I32", seeds=20, faults="stalled-log", first=3)
@replaces(RaftNode, "applied_to")
def acknowledges_applied_entries(original: Any) -> Any:
    """A follower acknowledges an entry once it is applied, as if that proved it durable."""

    def applied_to(self: RaftNode, index: int) -> None:
        original(self, index)
        if self.leader not in (0, self.id) and self.log.term(index) == self.term:
            answer = AppendEntriesResponse(
                sender=self.id,
                to=self.leader,
                term=self.term,
                rejected=False,
                index=index,
                hint_index=0,
                hint_term=0,
                losses=self.losses,
            )
            self._out.messages.append(answer)

    return applied_to


@searched("I9", seeds=30, faults="stalled-log", first=3)
@replaces(RaftLog, "restore")
def counts_pending_snapshots(original: Any) -> Any:
    """A snapshot counts as durable as soon as it is accepted, which releases flushes and later entries."""

    def restore(self: RaftLog, index: int, term: int) -> None:
        original(self, index, term)
        self.snapshot_persisted(index)

    return restore


# Recovery of the log


@searched("I4", seeds=20, faults="lost-copy", first=6)
@replaces(RaftNode, "_count_vote")
def counts_recovering_votes(original: Any) -> Any:
    """The vote of another member counts although that member may have lost entries (FAST 2018, figure 2)."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted, recovering=recovering and voter == self.id
    )


@searched("I4", "I32", seeds=20, faults="lost-copy", first=3)
@replaces(RaftNode, "_count_vote")
def counts_own_recovering_vote(original: Any) -> Any:
    """A candidate that may have lost entries counts its own vote."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted, recovering=recovering and voter != self.id
    )


@searched("I23", seeds=20, faults="lost-tail")
@replaces(RaftNode, "_count_vote")
def recovering_members_never_vote(original: Any) -> Any:
    """The vote of a recovering member does not count even if every voter grants its own."""
    return lambda self, voter, granted, recovering: original(
        self, voter, granted=granted and not recovering, recovering=recovering
    )


@searched("I4", seeds=30, faults="forgotten-change", first=7)
@replaces(RaftNode, "electorate")
def elects_without_added_voters(original: Any) -> Any:
    """The votes of all voters elect a leader, although an unapplied entry adds another one."""
    return lambda self: self.conf_state.voters


@searched("I23", "I24", "I32", seeds=40, faults="lost-tail")
@replaces(Progress, "lost_entries")
def keeps_match_index(original: Any) -> Any:
    """The leader still relies on the acknowledgements of a follower that has reported a loss."""

    def lost_entries(self: Progress, losses: int, last_index: int) -> None:
        self.losses, self.recovery_index = losses, last_index

    return lost_entries


@searched("I23", "I24", "I32", seeds=20, faults="late-acknowledgement")
@replaces(Leader, "_responder")
def accepts_acknowledgements_of_lost_entries(original: Any) -> Any:
    """An acknowledgement from before a loss counts although it arrives after the report of that loss."""
    return lambda self, peer, losses: original(self, peer, losses) or self._progress.get(peer)


@searched("I5", "I24", seeds=20, faults="lost-tail")
@replaces(RaftNode, "_handle_heartbeat")
def heartbeats_commit_lost_entries(original: Any) -> Any:
    """A follower accepts the commit index of a leader that does not know of its loss yet."""
    return lambda self, message: original(
        self, replace(message, losses=self.losses, recovered=message.recovered and message.losses == self.losses)
    )


@searched("I32", seeds=20, faults="late-acknowledgement")
@replaces(Progress, "recovered")
def recovers_when_the_leader_knows(original: Any) -> Any:
    """A recovery ends as soon as the leader knows of the loss."""
    return lambda self: self.losses > 0


@searched("I23", seeds=20, faults="lost-tail")
@replaces(Progress, "recovered")
def never_recovers(original: Any) -> Any:
    """A follower is never told that its recovery has ended."""
    return lambda self: False


@searched("I4", "I24", "I32", seeds=150, faults="lost-tail", first=20)
@replaces(Wal, "repair")
def erases_tail_before_marking(original: Any) -> Any:
    """The tail is erased before the member is durably marked as recovering."""

    def repair(self: Wal) -> None:
        lost, self._lost_end = self._lost_end, False
        original(self)
        if lost:
            assert self._votes is not None
            self._votes.begin_recovery()

    return repair


@searched("I24", "I32", seeds=20, faults="lost-tail")
@replaces(Wal, "_load")
def restarts_end_recovery(original: Any) -> Any:
    """A member that restarts during its recovery votes normally."""
    return lambda self: replace(original(self), recovering=self._lost_end)


@searched("I24", "I32", seeds=20, faults="lost-tail", first=2)
@replaces(Wal, "_compare")
def ignores_the_extent(original: Any) -> Any:
    """A log that ends after a complete group is taken to be complete."""
    return lambda self, known, contents: None


@searched("I42", seeds=20, faults="cut-write")
@replaces(Wal, "_was_cut_short")
def recovers_after_kills(original: Any) -> Any:
    """A write that was cut short by the death of its process counts as a possible loss."""
    return lambda self, known: False


@searched("I42", seeds=5, faults="power-failure")
@replaces(Wal, "_compare")
def recovers_after_reboots(original: Any) -> Any:
    """Every reboot counts as a torn log, so a majority elects nobody while one machine is down."""
    return lambda self, known, contents: (
        original(self, known, contents) or (None if known.is_exact(self._boot_id) else "the machine has rebooted")
    )


@searched("I4", "I24", "I32", seeds=20, faults="lost-tail", first=2)
@replaces(Wal, "_was_cut_short")
def trusts_the_extent_after_reboots(original: Any) -> Any:
    """A group beyond the extent counts as never acknowledged, although a power failure may have made it stale."""
    return lambda self, known: original(self, known._replace(boot_id=self._boot_id))


@searched("I24", seeds=20, faults="lost-tail", first=3)
@replaces(starter, "continue_from_store")
def log_stays_behind_store(original: Any) -> Any:
    """A shortened log is used although the store has applied entries that it lacks."""
    return lambda wal, contents, store: None


@staged("tests/simulation/test_absence.py")
@replaces(Cursor, "_replay")
def sends_replaced_entries(original: Any) -> Any:
    """A leader takes every entry in its old segments as committed, although a later record may replace it."""
    return lambda self, record, position: (
        original(self, record, position) or (self._spans[-1].last if self._spans else 0)
    )
