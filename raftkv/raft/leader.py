"""The leader's part of Raft: replication, commitment, linearizable reads and leadership transfer.

A `Leader` exists for one term. Stepping down discards it, together with everything it was waiting for. It sends entries
before they are durable on its own disk, and counts its own copy when `persisted()` reports it (dissertation section
10.2.1).
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from .config import RaftConfig
from .configuration import NOBODY, ConfigurationHistory, NodeId
from .log import RaftLog
from .messages import (
    AppendEntries,
    AppendEntriesResponse,
    ConflictingHistories,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ProposalDropped,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    SnapshotMetadata,
    TimeoutNow,
)
from .progress import Progress, ProgressState
from .read_only import Read, ReadRounds
from .ready import Fetch, Outbox, ReadState

BURST_BYTES: Final = 2 << 20
"""Data after which sending to a follower pauses until the next response or proposal. The driver encodes all messages of
a Ready at once, so a whole window would hold up its other work."""


class Leader:
    """The state and logic that a node needs only while it leads, for one term.

    Invariants:
    1. The log is only appended to. Only entries of this term are committed by counting copies.
    2. `_uncommitted_bytes` is the size of the entries above the commit index.
    3. Reads are answered only after an entry of this term has been committed.
    4. No entry after a configuration change is committed before that change has been applied.
    """

    def __init__(self, config: RaftConfig, term: int, log: RaftLog, members: ConfigurationHistory, out: Outbox) -> None:
        """Start leading: append the term's empty entry and send it to the followers.

        Args:
            term: the term that the node has won.
            log: the node's log, shared with the node.
            members: the node's configurations, shared with the node.
            out: collects messages and read states for the next Ready.
        """
        self._config = config
        self._id = config.id
        self._term = term
        self._log = log
        self._members = members
        self._out = out
        self._progress: dict[NodeId, Progress] = {}
        self._reads = ReadRounds()
        self._early_reads: list[tuple[bytes, NodeId]] = []
        self._confirmers: tuple[NodeId, ...] = ()
        """Followers that confirmed the last round of reads and are asked first for the next one; empty: ask all."""
        self._transferee: NodeId = NOBODY
        self._transfer_ticks = self._heartbeat_ticks = self._quorum_ticks = 0
        """Ticks since the transfer was requested, since the last heartbeat, and since the quorum was checked."""
        self._uncommitted_bytes = _data_bytes(log.slice(log.commit + 1, log.last_index + 1))
        changes = _changes(log.slice(log.applied + 1, log.commit + 1))
        self._unapplied_change = changes[-1] if changes else 0
        """Index of a configuration change that is committed, but not applied yet; 0: none."""
        self._track_members(active=False)
        # Committing this empty entry commits everything before it (sections 3.6.2 and 6.4). Inherited entries may
        # contain a configuration change, so no new one is proposed before this entry is applied (section 4.1 and its
        # erratum).
        log.append([Entry(term, log.last_index + 1, EntryKind.NORMAL, b"")])
        self._pending_conf_index = log.last_index
        self._broadcast_append()

    def step(self, message: Message) -> None:
        """Process a message that only leaders understand."""
        if isinstance(message, AppendEntriesResponse):
            self._append_answered(message)
        elif isinstance(message, HeartbeatResponse):
            self._heartbeat_answered(message)
        elif isinstance(message, ReadIndex):
            self._read_requested(message)
        elif isinstance(message, Propose):
            with suppress(ProposalDropped):
                self.propose(message.data)

    # Proposals

    def propose(self, data: Sequence[bytes], kind: EntryKind = EntryKind.NORMAL) -> None:
        """Append each item as one entry and replicate them.

        Raises:
            ProposalDropped: leadership is being transferred, or `max_uncommitted_bytes` is reached.
        """
        if self._transferee != NOBODY:
            raise ProposalDropped("leadership is being transferred")
        size = sum(map(len, data))
        if self._uncommitted_bytes and self._uncommitted_bytes + size > self._config.max_uncommitted_bytes:
            raise ProposalDropped(f"{self._uncommitted_bytes} bytes are not committed yet")
        self._uncommitted_bytes += size
        first = self._log.last_index + 1
        self._log.append([Entry(self._term, first + place, kind, item) for place, item in enumerate(data)])
        self._broadcast_append()

    def propose_conf_change(self, data: bytes) -> None:
        """Propose a configuration change, one at a time.

        Raises:
            ProposalDropped: an earlier change or the first entry of this term has not been applied yet; or as in
                `propose`.
        """
        if not self.may_change_conf:
            raise ProposalDropped(
                f"index {self._pending_conf_index} must be applied before a configuration is proposed"
            )
        self.propose([data], EntryKind.CONF_CHANGE)
        self._pending_conf_index = self._log.last_index

    @property
    def may_change_conf(self) -> bool:
        """Whether no configuration change is in progress, including any inherited from earlier terms."""
        return self._pending_conf_index <= self._log.applied

    # Membership

    def members_changed(self) -> None:
        """Follow a new configuration: replicate to its members and count its voters."""
        if self._transferee not in self._members.current.voters:
            self._transferee = NOBODY
        # Treat a new member as active, so that CheckQuorum does not depose us. It may need a snapshot immediately.
        self._track_members(active=True)
        self._broadcast_append()

    def applied(self) -> None:
        """Commit the entries that have waited for a configuration change, if it has been applied now."""
        if 0 < self._unapplied_change <= self._log.applied:
            self._unapplied_change = 0
            if self._maybe_commit():
                self._broadcast_append()

    def _track_members(self, *, active: bool) -> None:
        self._confirmers = ()
        config, known = self._config, self._progress
        self._progress = {
            member: known.get(member)
            or Progress(self._log.last_index + 1, config.max_inflight_messages, config.max_inflight_bytes, active)
            for member in self._members.current.members()
        }
        self._count_own_copies()

    def match_indexes(self) -> dict[NodeId, int]:
        """Return the index up to which each member's log is known to match ours."""
        return {peer: progress.match for peer, progress in self._progress.items()}

    def followers(self) -> dict[NodeId, Progress]:
        """Return the replication progress of every other member."""
        return {peer: self._progress[peer] for peer in self._peers()}

    def unreachable(self, peer: NodeId) -> None:
        """Stop streaming to this peer, probe for the end of its log, and forget the capacity that it reported."""
        progress = self._progress.get(peer)
        if peer in self._confirmers:
            self._confirmers = ()
        if progress is None:
            return
        # The peer may come back with a full disk, or with less memory.
        progress.has_capacity = False
        progress.connection_lost(self._config.max_message_bytes)

    def snapshot_reported(self, peer: NodeId, *, ok: bool) -> None:
        """Record the outcome of a snapshot transfer. Replication continues with the peer's next response."""
        progress = self._progress.get(peer)
        if progress is not None and progress.state is ProgressState.SNAPSHOT:
            progress.become_probe(after_snapshot=ok)
            progress.probe_sent = True

    # Time

    def tick(self) -> bool:
        """Advance time by one tick. Return False if no quorum has responded for an election timeout (section 6.2)."""
        config = self._config
        self._heartbeat_ticks += 1
        self._transfer_ticks += 1
        self._quorum_ticks += 1
        for progress in self._progress.values():
            progress.silent_ticks += 1
        if self._transfer_ticks >= config.election_ticks:
            self._transferee = NOBODY
        if self._quorum_ticks >= config.election_ticks:
            self._quorum_ticks = 0
            if config.check_quorum and not self._heard_quorum():
                return False
        if self._heartbeat_ticks >= config.heartbeat_ticks:
            self._heartbeat_ticks = 0
            self.beat()
        return True

    def beat(self) -> None:
        """Send heartbeats. They repeat the latest round of reads, in case its messages were lost."""
        log = self._log
        log.replicated = max(log.replicated, min(log.commit, *self.match_indexes().values()))
        newest = self._reads.newest()
        if newest:
            # The followers asked last may be gone. Ask all, and prefer those that respond first.
            self._confirmers = ()
        self._send_heartbeats(self._peers(), newest)

    def _heard_quorum(self) -> bool:
        """Return whether a quorum has responded since the last call."""
        heard = {peer for peer, progress in self._progress.items() if progress.active or peer == self._id}
        for progress in self._progress.values():
            progress.active = False
        return self._members.current.has_quorum(heard)

    def transfer(self, to: NodeId) -> None:
        """Transfer leadership: bring a voter up to date, then tell it to start an election (section 3.10).

        Proposals are refused until we step down, or abandon the transfer after an election timeout.
        """
        if to == self._id or to not in self._members.current.voters:
            return
        self._transferee = to
        self._transfer_ticks = 0
        progress = self._progress[to]
        if progress.match == self._log.last_index:
            self._out.messages.append(TimeoutNow(self._id, to, self._term))
        else:
            progress.probe_sent = False
            self._send_append(to)

    # Replication (sections 3.5 and 10.2.2)

    def _peers(self) -> list[NodeId]:
        return [peer for peer in self._progress if peer != self._id]

    def _broadcast_append(self) -> None:
        for peer in self._peers():
            self._send_append(peer)

    def _send_append(self, peer: NodeId) -> None:
        """Send the entries that a follower lacks, as far as its window allows. An empty append still carries the commit
        index."""
        progress = self._progress[peer]
        if self._waits_for_space(peer, progress):
            return
        limit = progress.inflight_bytes + BURST_BYTES
        while not progress.paused() and progress.inflight_bytes < limit:
            if not self._append_from(peer, progress, self._log.last_index + 1) or progress.next > self._log.last_index:
                return

    def _waits_for_space(self, peer: NodeId, progress: Progress) -> bool:
        """Whether this is a learner whose disk is nearly full. It gets nothing, because no commit depends on it."""
        return progress.disk_full and peer in self._members.current.learners

    def _append_from(self, peer: NodeId, progress: Progress, hi: int, *, ask: bool = False) -> bool:
        """Send one append with the entries [next, hi). Return False if they have been compacted. `ask`
        requests a response even if there is nothing new."""
        prev = progress.next - 1
        prev_term = self._log.term(prev)
        if prev_term is None:
            self._fetch(peer, progress, hi)
            return False
        entries = self._log.slice(progress.next, hi, progress.append_bytes(self._config.max_message_bytes))
        silent = not (entries or ask) and progress.state is ProgressState.REPLICATE
        self._out.messages.append(
            AppendEntries(self._id, peer, self._term, prev, prev_term, entries, self._log.commit, silent)
        )
        progress.sent(prev + len(entries), _data_bytes(entries))
        return True

    def _fetch(self, peer: NodeId, progress: Progress, hi: int) -> None:
        """Ask the driver for the compacted entries [next, hi), or send a snapshot."""
        prev = progress.next - 1
        # An empty follower needs a snapshot, because the state before the first entry need not be empty.
        if not self._config.fetches_entries or not prev or progress.disk_full:
            self._send_snapshot(peer, progress)
        elif progress.has_capacity:
            # A probe has no entries, because it is repeated with every heartbeat.
            last = prev if progress.state is ProgressState.PROBE else min(hi - 1, self._log.snapshot_index)
            self._out.fetches.append(Fetch(peer, prev, last, progress.room_bytes))
        # Otherwise wait for the response to a heartbeat, which reports the follower's disk.

    def fetched(self, fetch: Fetch, entries: list[Entry]) -> None:
        """Send the result of a `Fetch`, if the follower still needs it. Committed entries are valid in any term."""
        peer = fetch.peer
        progress = self._progress.get(peer)
        if progress is None or progress.state is ProgressState.SNAPSHOT:
            return
        if progress.next - 1 == fetch.first:
            if not entries:
                self._send_snapshot(peer, progress)
                return
            prev, new = entries[0], [] if progress.paused() else entries[1:]
            self._out.messages.append(
                AppendEntries(self._id, peer, self._term, prev.index, prev.term, new, self._log.commit)
            )
            progress.sent(prev.index + len(new), _data_bytes(new))
        self._send_append(peer)

    def _send_snapshot(self, peer: NodeId, progress: Progress) -> None:
        if progress.active:
            index, term = self._log.snapshot_index, self._log.snapshot_term
            progress.become_snapshot(index)
            metadata = SnapshotMetadata(index=index, term=term, conf_state=self._members.at(index))
            self._out.messages.append(InstallSnapshot(self._id, peer, self._term, metadata))

    def _send_heartbeats(self, peers: Iterable[NodeId], context: bytes) -> None:
        for peer in peers:
            # Cap the commit index at the match index: beyond it, the follower's log may differ from ours.
            progress = self._progress[peer]
            commit = min(progress.match, self._log.commit)
            term = self._log.term(commit) or 0
            self._out.messages.append(
                Heartbeat(
                    self._id,
                    peer,
                    self._term,
                    commit,
                    context,
                    progress.losses,
                    progress.recovered(),
                    term,
                    self._log.replicated,
                    self._log.commit,
                )
            )

    def _responder(self, peer: NodeId, losses: int) -> Progress | None:
        """Return the progress of a follower that has responded, or None if the response must be ignored.

        A response is ignored if its sender is not a member, or sent it before its latest loss of entries
        (`HardState.losses`). A response that reports a new loss voids the follower's earlier acknowledgements.
        """
        progress = self._progress.get(peer)
        if progress is None or losses < progress.losses:
            return None
        if losses > progress.losses:
            progress.lost_entries(losses, self._log.last_index)
        return progress

    def _append_answered(self, message: AppendEntriesResponse) -> None:
        """Update the follower's position, and continue replicating."""
        progress = self._responder(message.sender, message.losses)
        if progress is None:
            return
        progress.active = True
        if message.rejected:
            hint, _ = self._log.newest_not_after(message.hint_index, message.hint_term)
            if self._config.fetches_entries and min(message.hint_index, message.index - 1) < self._log.snapshot_index:
                # The terms of compacted entries are not in memory, and a search on disk would be slow. If the
                # follower's own hint does not match, its commit index does.
                hint = message.hint_index if message.hint_index < message.index else message.commit
            if progress.rejected(message.index, hint):
                if self._config.fetches_entries and hint < self._log.snapshot_index and not progress.has_capacity:
                    # `_fetch` needs a report on the follower's disk. A failover must not wait a tick for it.
                    self._send_heartbeats((message.sender,), b"")
                self._send_append(message.sender)
        else:
            self._append_accepted(message, progress)

    def _append_accepted(self, message: AppendEntriesResponse, progress: Progress) -> None:
        log = self._log
        if message.index > log.last_index:
            # The follower knows of committed entries that we lack, so we must not lead.
            raise ConflictingHistories(
                f"member {message.sender:x} has entry {message.index}, but this leader's log ends at {log.last_index}"
            )
        was_paused = progress.paused()
        recovers = progress.match < progress.recovery_index <= message.index
        progress.accepted(message.index)
        if recovers:
            # Tell the follower at once that it has recovered. If leadership is being transferred to it, it may need its
            # own vote, which does not count towards a majority while it is recovering.
            self._send_heartbeats((message.sender,), b"")
        has_snapshot = progress.state is ProgressState.SNAPSHOT and progress.match >= log.snapshot_index
        if progress.state is ProgressState.PROBE or has_snapshot:
            progress.become_replicate()
        if self._maybe_commit():
            self._broadcast_append()
        elif was_paused or progress.next <= log.last_index:
            self._send_append(message.sender)
        if message.sender == self._transferee and progress.match == log.last_index:
            self._out.messages.append(TimeoutNow(self._id, message.sender, self._term))

    def _heartbeat_answered(self, message: HeartbeatResponse) -> None:
        """Record that a follower is alive. Its response may confirm reads, and may reveal that appends were lost."""
        progress = self._responder(message.sender, message.losses)
        if progress is None:
            return
        progress.active = True
        progress.silent_ticks = 0
        progress.disk_ticks, progress.stalled_recently = message.disk_ticks, message.stalled_recently
        progress.disk_full, progress.damaged = message.disk_full, message.damaged
        progress.has_capacity, progress.max_index_bytes = message.has_capacity, message.max_index_bytes
        progress.room_bytes = message.room_bytes
        probing, progress.probe_sent = progress.probe_sent, False
        if progress.match < self._log.last_index:
            all_sent = progress.full() or progress.next > self._log.last_index
            streaming = progress.state is ProgressState.REPLICATE and all_sent
            if streaming or (probing and not self._waits_for_space(message.sender, progress)):
                # Appends or their responses may have been lost. The response to an empty append will show that. They
                # may also just be slow, and a copy of their entries for every heartbeat would fill the link.
                self._append_from(message.sender, progress, progress.next, ask=True)
            else:
                self._send_append(message.sender)
        if message.context:
            self._confirm_reads(message.context, message.sender)

    # Commitment (section 3.6.2)

    def persisted(self) -> None:
        """Count our own copies of entries that have become durable."""
        self._count_own_copies()
        if self._maybe_commit():
            self._broadcast_append()

    def _count_own_copies(self) -> None:
        own = self._progress.get(self._id)
        if own is not None:
            own.accepted(self._log.durable)

    def commit_recorded(self, index: int) -> None:
        """Commit the membership change that `_maybe_commit` delayed: the commit index `index` is durable here."""
        self._commit(index)
        self._unapplied_change = index
        self._broadcast_append()

    def _maybe_commit(self) -> bool:
        """Commit entries of our own term that a quorum holds. Return whether there were any.

        A removed member shuts down as soon as it learns of its removal. If we restarted without remembering that the
        removal is committed, we might need that member's vote to commit it again: of two members, the survivor could
        never lead. So a membership change is committed only after its commit index is durable here. Until then we
        behave as if the last acknowledgement had not arrived yet, and heartbeats and appends continue.

        Later entries wait until the change is applied, and need a majority of the new voters. Otherwise a removed
        member could be one of only two that hold an entry, and a single lost tail would leave no voter with a copy.
        """
        log = self._log
        if log.decided > log.commit or self._unapplied_change or log.commit == log.last_index:
            return False
        index = self._members.current.committed_index(lambda voter: self._progress[voter].match)
        if index <= log.commit or log.term(index) != self._term:
            return False
        if changes := _changes(log.slice(log.commit + 1, index + 1)):
            log.decided = changes[0]
            return False
        self._commit(index)
        return True

    def _commit(self, index: int) -> None:
        log = self._log
        self._uncommitted_bytes -= _data_bytes(log.slice(log.commit + 1, index + 1))
        log.commit_to(index)
        if self._early_reads:
            waiting, self._early_reads = self._early_reads, []
            for context, requester in waiting:
                self.read(context, requester)

    # Linearizable reads (section 6.4)

    def read(self, context: bytes, requester: NodeId) -> None:
        """Send the requester an index at which its read is linearizable, once a quorum has confirmed our leadership."""
        commit = self._log.commit
        if self._log.term(commit) != self._term:
            # Defer the read: a new leader knows the commit index only after committing an entry of its own term.
            self._early_reads.append((context, requester))
            return
        read = Read(context, requester, commit)
        if self._members.current.has_quorum((self._id,)):
            self._answer_read(read)
            return
        name = self._reads.add(read, self._id)
        if name is not None:
            self._send_heartbeats(self._confirmers or self._peers(), name)

    def _read_requested(self, message: ReadIndex) -> None:
        """Answer a follower at once if its request is the only confirmation that we need (docs/design.md#reads).

        The request shows that its sender was still in our term after its own reads had arrived. It may have been
        delayed since, so it never counts for a round, which other reads share.
        """
        if message.term == self._term and self._is_settled() and self._is_quorum_with(message.sender):
            self._answer_read(Read(message.context, message.sender, self._log.commit))
        else:
            self.read(message.context, message.sender)

    def _is_settled(self) -> bool:
        """Whether an entry of this term is committed, and no newer configuration can be in force on another member."""
        return self._log.term(self._log.commit) == self._term and self.may_change_conf

    def _is_quorum_with(self, follower: NodeId) -> bool:
        return self._members.current.has_quorum((self._id, follower))

    def _confirm_reads(self, name: bytes, follower: NodeId) -> None:
        """Count an acknowledgement of a round of reads.

        The followers that confirm a round form a quorum with us, so only they are asked for the next one. Asking all
        would cost two more messages per read and follower. If one of them stops responding, the next heartbeat asks
        all.
        """
        conf_state = self._members.current
        confirmed, acks = self._reads.acknowledge(name, follower, conf_state.has_quorum)
        for read in confirmed:
            self._answer_read(read)
        if confirmed and not self._confirmers:
            voters = acks.intersection(conf_state.voters)
            self._confirmers = tuple(peer for peer in self._peers() if peer in voters)

    def sole_read_index(self) -> int | None:
        """Return the current read index if we are the only voter and have committed in this term, otherwise None."""
        commit = self._log.commit
        if self._log.term(commit) != self._term or not self._members.current.has_quorum((self._id,)):
            return None
        return commit

    def reads_announced(self) -> None:
        """Record that our heartbeats have been returned in a Ready."""
        self._reads.announced()

    def _answer_read(self, read: Read) -> None:
        if read.requester == self._id:
            self._out.read_states.append(ReadState(read.context, read.index))
        else:
            self._out.messages.append(ReadIndexResponse(self._id, read.requester, self._term, read.context, read.index))


def _changes(entries: list[Entry]) -> list[int]:
    """Return the indexes of the configuration changes among entries."""
    return [entry.index for entry in entries if entry.kind is EntryKind.CONF_CHANGE]


def _data_bytes(entries: list[Entry]) -> int:
    return sum([len(entry.data) for entry in entries])
