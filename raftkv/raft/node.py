"""The Raft core: messages, ticks and proposals in, a `Ready` out.

The core has no clock, sockets, files or threads. Time passes by calls of `tick()`, randomness is passed in, and
everything that must be sent or made durable is returned in a `Ready`. `Ready` also states the durability rules:
`messages` may be sent immediately, `messages_after_persist` only once the Ready they came with is durable, and
`advance(ready)` reports that. Only there do the node's own vote and its own copies of entries count, so a leader writes
to its disk in parallel with its followers (dissertation section 10.2.1).

`ready()` may be called again before an earlier Ready has been advanced. Readys with something to persist are advanced
in the order in which they were returned.

This module implements terms, votes, elections and followers; `leader.py` implements leaders. Only the `_become_*`
methods change the term and the role. Within a term, a node also grants its vote (`_handle_request_vote`) and learns who
leads (`_follow`).

Differences from the dissertation: PreVote (9.6) and CheckQuorum (6.2) are on by default; followers forward proposals;
and a configuration takes effect when it is applied, not when it is appended. A node may also restart without the end of
its log, and is `recovering` until a leader has sent it again (docs/design.md#a-shortened-log). Followers do not wait
for their election timeout if they see that the leader's process has died (`succession.py`).
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import wraps
from typing import Any, cast

from .config import DiskStatus, RaftConfig, Role
from .configuration import NOBODY, ConfigurationHistory, ConfState, NodeId
from .leader import Leader
from .log import RaftLog
from .messages import (
    AppendEntries,
    AppendEntriesResponse,
    ConflictingHistories,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InvariantViolation,
    LostEntries,
    Message,
    ProposalDropped,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    SnapshotMetadata,
    TimeoutNow,
)
from .progress import Progress
from .ready import Fetch, Outbox, ReadState, Ready
from .succession import Succession


def _guarded[Method: Callable[..., Any]](method: Method) -> Method:
    """Wrap a method so that any error except `ProposalDropped` disables the node for good.

    The node's state may be inconsistent after such an error, and continuing could make the damage durable.
    """

    @wraps(method)
    def guarded(self: RaftNode, *args: Any, **options: Any) -> Any:
        if self._poison is not None:
            raise self._poison
        try:
            return method(self, *args, **options)
        except ProposalDropped:
            raise
        except Exception as error:
            self._poison = error if isinstance(error, InvariantViolation) else InvariantViolation(repr(error))
            raise

    return cast(Method, guarded)


def _nobody(data: bytes) -> NodeId:
    return NOBODY


class RaftNode:
    """The Raft state of one member.

    Invariants:
    1. `term` never decreases, and `voted_for` changes at most once in a term.
    2. A leader's log only grows, and committed entries never change.
    3. No message in `messages` reveals a term or vote that is not durable. Forwarded proposals and PreVote requests
       name a term without promising anything in it.
    4. `_leading` is set exactly while `role` is LEADER.

    After a method has raised `InvariantViolation`, every method does so and changes nothing.
    """

    def __init__(
        self,
        config: RaftConfig,
        conf_state: ConfState,
        hard_state: HardState,
        entries: Sequence[Entry],
        *,
        snapshot_index: int = 0,
        snapshot_term: int = 0,
        applied: int = 0,
        added_voter: Callable[[bytes], NodeId] = _nobody,
    ) -> None:
        """Start as a follower, from durable state.

        Args:
            conf_state: the configuration to start with, which is recorded as that of `snapshot_index`.
            hard_state: the persisted term, vote and commit index.
            entries: the persisted entries after `snapshot_index`.
            snapshot_index: index of the last compacted entry; 0: none.
            snapshot_term: term of that entry.
            applied: index of the last applied entry. It overrides a lower `hard_state.commit`, because only committed
                entries are applied.
            added_voter: returns the member that the data of a configuration change makes a voter, or `NOBODY`. A driver
                that changes the members must provide it, because elections depend on it (`electorate`).

        Raises:
            InvariantViolation: the entries, indexes and terms are inconsistent.
        """
        self.config = config
        self.id = config.id
        commit = max(hard_state.commit, applied, snapshot_index)
        self.log = RaftLog(
            entries,
            snapshot_index=snapshot_index,
            snapshot_term=snapshot_term,
            commit=commit,
            applied=applied,
            max_early_bytes=config.max_early_bytes,
        )
        if self.log.last_term > hard_state.term:
            raise InvariantViolation(f"last entry of term {self.log.last_term}, but term is {hard_state.term}")
        self.term = hard_state.term
        self.voted_for = hard_state.voted_for
        self.losses = hard_state.losses
        self.recovering = hard_state.recovering
        """Whether our log may lack entries that we have acknowledged."""
        self.role = Role.FOLLOWER
        self.leader: NodeId = NOBODY
        self.leader_commit = 0
        """The leader's commit index according to its last heartbeat. Our log may end before it."""
        self.catch_up_index = 0
        """`leader_commit` if our acknowledged entries end before the log in the leader's memory, otherwise 0."""
        self.disk = DiskStatus()
        """State of this node's disk, as last reported by `report_disk`."""
        self._members = ConfigurationHistory(conf_state, snapshot_index)
        self._added_voter = added_voter
        self._poison: InvariantViolation | None = None
        self._durable_vote = (self.term, self.voted_for)
        self._handed_state = self._hard_state()
        """Hard state of the latest Ready that contained one."""
        self._handed_leader: NodeId = NOBODY
        self._wanted_commit = 0
        self._out = Outbox()
        self._snapshot: SnapshotMetadata | None = None
        """An accepted snapshot for the next Ready."""
        self._outstanding: deque[Ready] = deque()
        """The Readys that have not been advanced yet."""
        self._leading: Leader | None = None
        self._votes: dict[NodeId, bool] = {}
        self._recovering_voters: set[NodeId] = set()
        """Members in `_votes` that were recovering when they voted."""
        self._succession: Succession | None = None
        self._election_elapsed = 0
        self._randomized_timeout = 0
        self._reset_election_timer()
        self._handlers: dict[type, Callable[..., None]] = {
            RequestVote: self._handle_request_vote,
            RequestVoteResponse: self._handle_vote_response,
            AppendEntries: self._handle_append,
            Heartbeat: self._handle_heartbeat,
            InstallSnapshot: self._handle_install_snapshot,
            TimeoutNow: self._handle_timeout_now,
            ReadIndexResponse: self._handle_read_index_response,
        }

    # Inputs

    @_guarded
    def tick(self) -> None:
        """Advance time by one tick."""
        self._election_elapsed += 1
        if self._leading is not None:
            if not self._leading.tick():
                self._become_follower(self.term, NOBODY)
        elif self._election_elapsed >= self._election_timeout():
            self._succession = None
            self.campaign()
        elif self._succession is not None:
            self._tick_succession(self._succession)

    @_guarded
    def step(self, message: Message) -> None:
        """Process a message from a peer. Its term is compared with ours here, before anything specific to the message
        (section 3.3)."""
        if not self._settle_term(message):
            return
        handle = self._handlers.get(type(message))
        if handle is not None:
            handle(message)
        elif self._leading is not None:
            self._leading.step(message)

    @_guarded
    def propose(self, data: Sequence[bytes]) -> None:
        """Append each item as one entry, or forward the items to the leader.

        Forwarded items are accepted only in the current term: a later leader drops them.

        Raises:
            ProposalDropped: no leader is known, leadership is being transferred, or `max_uncommitted_bytes` is
                reached.
        """
        if self._leading is not None:
            self._leading.propose(data)
        elif self.leader == NOBODY:
            raise ProposalDropped("no leader")
        else:
            self._out.messages.append(Propose(self.id, self.leader, self.term, tuple(data)))

    @_guarded
    def propose_conf_change(self, data: bytes) -> None:
        """Propose a configuration change. The previous one must have been applied (section 4.1).

        Raises:
            ProposalDropped: we do not lead, or an earlier change or the first entry of our term has not been
                applied yet.
        """
        if self._leading is None:
            raise ProposalDropped("only the leader proposes configurations")
        self._leading.propose_conf_change(data)

    @_guarded
    def apply_conf_state(self, conf_state: ConfState, index: int) -> None:
        """Use a new configuration. Called when the entry at `index`, which contains it, is applied."""
        if index <= self.log.snapshot_index:
            # A snapshot has replaced the entries that were being applied, and its configuration is newer.
            return
        self._members.apply(conf_state, index)
        if self.role is Role.FOLLOWER:
            return
        if self.id not in conf_state.voters:
            if self._leading is not None:
                # Send the commit index before stepping down, because we may shut down next. Members that do not know
                # that our removal is committed would wait for our vote.
                self._leading.beat()
            self._become_follower(self.term, NOBODY)
        elif self._leading is not None:
            self._leading.members_changed()

    @_guarded
    def read_index(self, context: bytes) -> None:
        """Request an index at which a read is linearizable. A later Ready returns it with the same context.

        Messages may be lost, so repeat the request if there is no answer. The index is valid only for reads that
        reached this node before the call.

        Raises:
            ProposalDropped: no leader is known.
        """
        if self._leading is not None:
            self._leading.read(context, self.id)
        elif self.leader == NOBODY:
            raise ProposalDropped("no leader")
        else:
            self._out.messages.append(ReadIndex(self.id, self.leader, self._confirmed_term(), context))

    def _confirmed_term(self) -> int:
        """Return the term whose leader may count our `ReadIndex` as a confirmation; 0: none."""
        counts = self.vote_is_durable and not self.recovering and self.id in self.conf_state.voters
        return self.term if counts else 0

    def sole_read_index(self) -> int | None:
        """Return the index at which a read is linearizable right now in a cluster of one, otherwise None."""
        # A query cannot damage the node's state, and `_guarded` would add 2% to every get.
        if self._poison is not None:
            raise self._poison
        return None if self._leading is None else self._leading.sole_read_index()

    @_guarded
    def transfer_leader(self, to: NodeId) -> None:
        """Transfer leadership to a voter once it has caught up. Give up after an election timeout (section 3.10)."""
        if self._leading is not None:
            self._leading.transfer(to)

    @_guarded
    def campaign(self) -> None:
        """Start an election, if this node is allowed to."""
        if self.role is Role.LEADER or not self._promotable():
            return
        if self.config.pre_vote:
            self._become_pre_candidate()
        else:
            self._become_candidate(transfer=False)

    @_guarded
    def extend_log(self, message: AppendEntries) -> None:
        """As a pre-candidate, append entries from a voter that cannot lead, and campaign again (docs/design.md#repair).

        The sender is not a leader, so the entries must continue our log exactly, replace nothing, and are not
        acknowledged. We then hold a longer prefix of some leader's log, just as if that leader's last appends had
        reached us.
        """
        log, entries = self.log, message.entries
        continues = (message.prev_log_index, message.prev_log_term) == (log.last_index, log.last_term)
        if self.role is not Role.PRE_CANDIDATE or not continues or not entries:
            return
        self._become_follower(max(self.term, entries[-1].term), NOBODY)
        log.merge(entries)
        # Adopt the commit index, as with any append: it tells us which configuration the entries were proposed under.
        log.commit_to(min(message.commit, log.last_index))
        self.campaign()

    def report_disk(self, status: DiskStatus) -> None:
        """Report the state of this node's disk. A slow one lengthens the election timeout."""
        self.disk = status

    @_guarded
    def report_unreachable(self, peer: NodeId) -> None:
        """Report that messages to a peer are being lost. Replication to it returns to probing."""
        if self._leading is not None:
            self._leading.unreachable(peer)

    @_guarded
    def report_down(self, peer: NodeId) -> None:
        """Report that a peer's process seems to have died. If it is the leader, an election begins at once.

        The report is only a hint. Voters that have not made the same observation ignore the election (`_in_lease`).
        """
        config = self.config
        if peer != self.leader or self.role is not Role.FOLLOWER or not (config.pre_vote and config.check_quorum):
            return
        self.leader = NOBODY
        # A member with a slow disk votes, but leaves the campaign to others, as in `_election_timeout`.
        if self._promotable() and self.disk.ticks <= 1:
            self._succession = Succession(self.id, peer, self.log)
            self._become_pre_candidate()

    @_guarded
    def report_snapshot(self, peer: NodeId, *, ok: bool) -> None:
        """Report whether the snapshot sent to a peer was installed."""
        if self._leading is not None:
            self._leading.snapshot_reported(peer, ok=ok)

    @_guarded
    def report_fetched(self, fetch: Fetch, entries: list[Entry]) -> None:
        """Deliver the entries of a `Fetch`. If there are none, the peer gets a snapshot."""
        if self._leading is not None:
            self._leading.fetched(fetch, entries)

    @_guarded
    def applied_to(self, index: int) -> None:
        """Report that the state machine has applied all entries up to `index`."""
        self.log.applied_to(index)
        if self._leading is not None:
            self._leading.applied()

    @_guarded
    def compact(self, index: int) -> None:
        """Drop the log up to `index`, which has been applied and is covered by a snapshot."""
        self.log.compact(index)
        self._members.compact(index)

    # Outputs

    def has_ready(self) -> bool:
        """Whether `ready()` would return anything."""
        return bool(self._out.messages) or self._has_more_than_messages()

    def _has_more_than_messages(self) -> bool:
        """Whether a Ready would contain more than messages that can be sent immediately."""
        return bool(
            self._out.messages_after_persist
            or self.log.has_work()
            or self._out.read_states
            or self._snapshot
            or self.leader != self._handed_leader
            or self._has_new_state()
        )

    def persist_commit(self, index: int) -> None:
        """Let the next Ready persist the commit index, unless one of at least the committed `index` has been persisted.

        Raft does not need this. It lets a member that restarts without a quorum apply those entries, and a sole voter
        can do so anyway.
        """
        if self.conf_state.voters != (self.id,):
            self._wanted_commit = index

    def _has_new_state(self) -> bool:
        """Whether the hard state must be persisted even without new entries.

        That is the case for a new term or vote, the end of a recovery, and a commit index that the leader needs to be
        durable (`Leader._maybe_commit`) or that `persist_commit` has asked for.
        """
        log, handed = self.log, self._handed_state
        awaited = log.decided != log.commit and log.decided != handed.commit
        voted = self.term != handed.term or self.voted_for != handed.voted_for
        return awaited or voted or self.recovering != handed.recovering or handed.commit < self._wanted_commit

    def _hard_state(self) -> HardState:
        return HardState(
            term=self.term,
            voted_for=self.voted_for,
            commit=self.log.decided,
            losses=self.losses,
            recovering=self.recovering,
        )

    @_guarded
    def take_messages(self) -> list[Message]:
        """Take the pending messages without building a Ready, if there is no other output. No `advance` is needed.

        This fast path serves most messages: heartbeats and their responses, on which linearizable reads wait. If the
        list is empty, there may still be a Ready.
        """
        if not self._out.messages or self._has_more_than_messages():
            return []
        return self._take_messages()

    def take_fetches(self) -> Sequence[Fetch]:
        """Take the requests for compacted entries. The driver answers them with `report_fetched`."""
        fetches = self._out.fetches
        if fetches:
            self._out.fetches = []
        return fetches or ()

    def _take_messages(self) -> list[Message]:
        if self._leading is not None:
            self._leading.reads_announced()
        messages, self._out.messages = self._out.messages, []
        return messages

    @_guarded
    def ready(self) -> Ready:
        """Return everything to persist, send and apply. Call `advance()` once it is durable."""
        out, log = self._out, self.log
        entries = log.take_to_persist()
        hard_state = None
        if entries or self._snapshot is not None or self._has_new_state():
            # Persist the commit index whenever entries are persisted. A member that holds an entry proposed under a new
            # configuration must not forget, over a restart, that this configuration is in force.
            state = self._hard_state()
            if state != self._handed_state:
                hard_state = self._handed_state = state
        ready = Ready(
            hard_state=hard_state,
            entries=entries,
            snapshot=self._snapshot,
            messages=self._take_messages(),
            messages_after_persist=out.messages_after_persist,
            committed=log.take_to_apply(self.config.max_apply_bytes),
            read_states=out.read_states,
            leader=self.leader if self.leader != self._handed_leader else None,
        )
        out.messages_after_persist, out.read_states = [], []
        self._snapshot = None
        self._handed_leader = self.leader
        if ready.must_sync:
            self._outstanding.append(ready)
        return ready

    @_guarded
    def advance(self, ready: Ready) -> None:
        """Record that a Ready is durable. From now on our own vote and our own copies of its entries count.

        A Ready with nothing to persist may be advanced at any time, or never.

        Raises:
            InvariantViolation: this is not the oldest Ready that has yet to be advanced.
        """
        if not ready.must_sync:
            return
        if not self._outstanding or self._outstanding[0] is not ready:
            raise InvariantViolation("Readys must be advanced in the order they were handed out")
        self._outstanding.popleft()
        state = ready.hard_state
        if state is not None:
            if self._leading is not None and state.commit > self.log.commit:
                self._leading.commit_recorded(state.commit)
            # A commit index that we persisted as the leader is valid even if we have stepped down since.
            self.log.commit_to(state.commit)
            self._durable_vote = (state.term, state.voted_for)
            if self.role is Role.CANDIDATE and self._durable_vote == (self.term, self.id):
                self._count_vote(self.id, granted=True, recovering=self.recovering)
        if ready.snapshot is not None:
            self.log.snapshot_persisted(ready.snapshot.index)
        if ready.entries:
            self.log.persisted()
            if self._leading is not None:
                self._leading.persisted()

    # State

    @property
    def conf_state(self) -> ConfState:
        """The current configuration."""
        return self._members.current

    def electorate(self) -> tuple[NodeId, ...]:
        """Return the members that take part in our elections: the voters, and any that an unapplied entry adds.

        An unapplied entry that adds a voter may be committed although no reachable member remembers that. Later entries
        may then have been committed with the new voter's help, and it may hold their last copy.
        """
        log, voters = self.log, self.conf_state.voters
        unapplied = log.slice(log.applied + 1, log.last_index + 1)
        added = {self._added_voter(entry.data) for entry in unapplied if entry.kind is EntryKind.CONF_CHANGE}
        return (*voters, *sorted(added.difference((NOBODY, *voters))))

    def awaited_votes(self) -> set[NodeId]:
        """Return the members that have not answered our campaign, if it needs every vote and nobody has refused.

        A campaign needs every vote once a recovering member takes part (`_elects`). Otherwise the set is empty.
        """
        votes = self._votes
        if self._recovering_voters.isdisjoint(votes) or not all(votes.values()):
            return set()
        return {*self.electorate()} - votes.keys()

    @property
    def installing(self) -> bool:
        """Whether a snapshot has been accepted whose Ready has not been advanced yet."""
        return self._snapshot is not None or any(ready.snapshot is not None for ready in self._outstanding)

    @property
    def vote_is_durable(self) -> bool:
        """Whether the current term and vote are on disk, so that messages may reveal them."""
        return self._durable_vote == (self.term, self.voted_for)

    def vote_request(self, peer: NodeId) -> RequestVote | None:
        """Return the request of our current campaign that a peer has not answered yet, if it may be sent now."""
        pre_vote = self.role is Role.PRE_CANDIDATE
        if peer in self._votes or not (pre_vote or (self.role is Role.CANDIDATE and self.vote_is_durable)):
            return None
        return self._vote_request(peer, self.term + pre_vote, pre_vote=pre_vote, transfer=False)

    @property
    def election_timer(self) -> tuple[int, int]:
        """The ticks since the election timer was reset, and the ticks at which it expires. A leader ignores it."""
        return self._election_elapsed, self._election_timeout()

    @property
    def times_out_next(self) -> bool:
        """Whether the election timeout ends with the next tick, unless a message resets it."""
        return self._leading is None and self._election_elapsed + 1 >= self._election_timeout()

    @property
    def may_change_conf(self) -> bool:
        """Whether `propose_conf_change` is not blocked by an earlier change."""
        return self._leading is not None and self._leading.may_change_conf

    def match_indexes(self) -> dict[NodeId, int]:
        """Return the index up to which each member's log is known to match ours; empty unless we lead."""
        return {} if self._leading is None else self._leading.match_indexes()

    def ticks_since_quorum(self) -> int:
        """Return the ticks since a follower heard from its leader, or since a leader heard from a quorum."""
        if self._leading is None:
            return self._election_elapsed
        silent = {peer: progress.silent_ticks for peer, progress in self._leading.followers().items()}
        ranked = sorted([silent.get(voter, 0) for voter in self.conf_state.voters])
        ticks = ranked[len(ranked) // 2] if ranked else 0
        # A leader steps down within two election timeouts of silence. A higher count therefore comes from the initial
        # `Progress.silent_ticks` of a new leader, which has had no response yet.
        return ticks if ticks <= 2 * self.config.election_ticks else 0

    def followers(self) -> dict[NodeId, Progress]:
        """Return the replication progress of every other member, for reading only; empty unless we lead."""
        return {} if self._leading is None else self._leading.followers()

    def snapshot_point(self, index: int, *, max_entries: int, max_bytes: int) -> SnapshotMetadata:
        """Return the point to compact to, given a snapshot of `index` or later. `index` has been applied.

        At most `max_entries` entries with `max_bytes` of data before `index` stay for slow followers.
        """
        index = self.log.retained_from(index, max_entries=max_entries, max_bytes=max_bytes)
        term = self.log.term(index)
        assert term is not None
        return SnapshotMetadata(index=index, term=term, conf_state=self._members.at(index))

    # Roles: the only methods that change the term and the role

    def _become_follower(self, term: int, leader: NodeId) -> None:
        self._enter_term(term)
        self.role = Role.FOLLOWER
        self.leader = leader

    def _become_pre_candidate(self) -> None:
        """Ask for pre-votes, which show whether we could win without changing any term or vote (section 9.6)."""
        self._votes = {}
        self.leader = NOBODY
        self.role = Role.PRE_CANDIDATE
        self._reset_election_timer()
        self._count_vote(self.id, granted=True, recovering=self.recovering)
        if self.role is Role.PRE_CANDIDATE:
            self._request_votes(self.term + 1, pre_vote=True, transfer=False)

    def _become_candidate(self, *, transfer: bool) -> None:
        self._enter_term(self.term + 1)
        self.role = Role.CANDIDATE
        self.leader = NOBODY
        self.voted_for = self.id
        # The requests are sent once our own vote is durable, and it counts from then on (`advance`).
        self._request_votes(self.term, pre_vote=False, transfer=transfer)

    def _become_leader(self) -> None:
        if self.role is not Role.CANDIDATE or self._durable_vote != (self.term, self.id):
            raise InvariantViolation(f"{self.id:x} leads term {self.term} as {self.role}, vote {self._durable_vote}")
        self._enter_term(self.term)
        self.role = Role.LEADER
        self.leader = self.id
        # Winning ends a recovery: the election has shown that no member has a committed entry that we lack.
        self.recovering = False
        self._leading = Leader(self.config, self.term, self.log, self._members, self._out)

    def _enter_term(self, term: int) -> None:
        if term < self.term:
            raise InvariantViolation(f"term {term} after {self.term}")
        if term != self.term:
            self.term = term
            self.voted_for = NOBODY
            self._succession = None
        self._votes = {}
        self._leading = None
        self._reset_election_timer()

    def _reset_election_timer(self) -> None:
        self._election_elapsed = 0
        ticks = self.config.election_ticks
        self._randomized_timeout = ticks + int(self.config.random.random() * ticks)

    # Elections (sections 3.4, 3.6.1, 4.2.3 and 9.6)

    def _election_timeout(self) -> int:
        """Return the current election timeout in ticks, which a slow disk lengthens.

        Members with faster disks then campaign first. If all disks are slow, an election has time for its two writes:
        the candidate's vote, and then those of the voters. The first tick of a write is ignored, because even a fast
        write can span a tick. The extension is capped. Persisting a vote takes three syncs, so the cap is higher while
        an election in which we have voted is undecided.
        """
        voting = self.leader == NOBODY and self.voted_for != NOBODY and self.role is not Role.PRE_CANDIDATE
        limit = (12 if voting else 3) * self.config.election_ticks
        return self._randomized_timeout + min(2 * max(0, self.disk.ticks - 1), limit)

    def _promotable(self) -> bool:
        """Whether we may campaign: we are in the `electorate`, and no snapshot or committed configuration is pending.

        A learner may campaign as soon as its log holds its promotion, without knowing that it is committed. If an
        election needs its vote and its log is the most recent, no other member can win.
        """
        if self.installing or self.id not in self.electorate():
            return False
        log = self.log
        return all(entry.kind is not EntryKind.CONF_CHANGE for entry in log.slice(log.applied + 1, log.decided + 1))

    def _request_votes(self, term: int, *, pre_vote: bool, transfer: bool) -> None:
        out = self._out.messages if pre_vote else self._out.messages_after_persist
        for peer in self.electorate():
            if peer != self.id:
                out.append(self._vote_request(peer, term, pre_vote=pre_vote, transfer=transfer))

    def _vote_request(self, peer: NodeId, term: int, *, pre_vote: bool, transfer: bool) -> RequestVote:
        log = self.log
        return RequestVote(
            self.id,
            peer,
            term,
            log.last_index,
            log.last_term,
            pre_vote,
            transfer,
            log.commit,
            log.term(log.commit) or 0,
        )

    def _count_vote(self, voter: NodeId, *, granted: bool, recovering: bool) -> None:
        votes = self._votes
        if voter not in votes:
            votes[voter] = granted
            if recovering:
                self._recovering_voters.add(voter)
            else:
                self._recovering_voters.discard(voter)
        if self._elects({peer for peer, vote in votes.items() if vote}):
            if self.role is not Role.PRE_CANDIDATE:
                self._become_leader()
            elif self._succession is None or not self._succession.awaits(self.conf_state.voters, votes):
                self._become_candidate(transfer=False)
        elif not self._elects({peer for peer in self.electorate() if votes.get(peer, True)}):
            # We cannot win even if all outstanding votes are granted.
            self._become_follower(self.term, NOBODY)

    def _elects(self, granting: set[NodeId]) -> bool:
        """Whether these votes elect us: either a majority without recovering voters, or the whole electorate.

        A recovering voter may grant its vote although we lack an entry that it has helped to commit. Any other member
        of the electorate may be the last one that holds that entry, so all of them must agree.
        """
        doubtful = self._recovering_voters.intersection(self._votes)
        return self.conf_state.has_quorum(granting - doubtful) or granting.issuperset(self.electorate())

    def _tick_succession(self, succession: Succession) -> None:
        succession.ticks += 1
        if succession.ticks >= self.config.election_ticks:
            # Return to ordinary elections: the preferred successor may be unable to win, and must not block the rest.
            self._succession = None
        if self.role is Role.PRE_CANDIDATE:
            self._count_vote(self.id, granted=True, recovering=self.recovering)
        if self.role is Role.PRE_CANDIDATE:
            # Repeat the requests: voters ignore them until they notice the leader's death themselves.
            self._request_votes(self.term + 1, pre_vote=True, transfer=False)

    def _gives_way(self, rival: RequestVote) -> bool:
        """Return whether the order of succession lets us grant a rival's pre-vote.

        If the rival comes before us in that order, we also end our own campaign.
        """
        succession = self._succession
        if succession is None or rival.term != self.term + 1:
            return True
        precedes = succession.precedes(rival)
        if self.role is Role.PRE_CANDIDATE:
            if not precedes:
                self._become_follower(self.term, NOBODY)
            elif rival.sender not in self._votes:
                # Repeat our request: the rival may have ignored the first one, because it still trusted the leader
                # then.
                self._out.messages.append(self._vote_request(rival.sender, rival.term, pre_vote=True, transfer=False))
        return not precedes

    def _in_lease(self) -> bool:
        """Whether we heard from a leader so recently that vote requests must be ignored (section 4.2.3)."""
        recent = self._leading is not None or self._election_elapsed < self.config.election_ticks
        return self.config.check_quorum and self.leader != NOBODY and recent

    def _settle_term(self, message: Message) -> bool:
        """Compare the message's term with ours. Return whether to process the message."""
        if message.term == 0 or message.term == self.term:
            return True
        if message.term < self.term:
            self._answer_stale(message)
            # An outdated request for a read index confirms nothing, but still gets its round.
            return isinstance(message, ReadIndex)
        if isinstance(message, RequestVote):
            if not message.transfer and self._in_lease():
                return False
            if message.pre_vote:
                return True
        if isinstance(message, RequestVoteResponse) and message.pre_vote and message.granted:
            # Keep our term: a granted pre-vote carries the term that we asked about, and have not entered yet.
            return True
        from_leader = isinstance(message, AppendEntries | Heartbeat | InstallSnapshot)
        self._become_follower(message.term, message.sender if from_leader else NOBODY)
        return True

    def _answer_stale(self, message: Message) -> None:
        """Send our term to a deposed leader or an outdated pre-candidate, which would not learn it otherwise."""
        if isinstance(message, AppendEntries | Heartbeat | InstallSnapshot):
            self._answer_append(message.sender, rejected=True)
        elif isinstance(message, RequestVote) and message.pre_vote:
            self._answer_vote(message, self.term, granted=False)

    def _learn_of_conf_change(self, message: RequestVote) -> None:
        """Adopt a candidate's commit index if that commits a membership change in our log.

        If an election needs our vote and our log is the most recent, only we can win. Without a leader, nobody else
        would tell us that a voter whose vote we wait for has been removed.
        """
        log = self.log
        waiting = self.role is Role.FOLLOWER or self.role is Role.PRE_CANDIDATE
        if not waiting or message.commit <= log.commit or log.term(message.commit) != message.commit_term:
            return
        if any(entry.kind is EntryKind.CONF_CHANGE for entry in log.slice(log.commit + 1, message.commit + 1)):
            log.commit_to(message.commit)

    def _handle_request_vote(self, message: RequestVote) -> None:
        self._learn_of_conf_change(message)
        free = self.voted_for == message.sender or (self.voted_for == NOBODY and self.leader == NOBODY)
        may_vote = free or (message.pre_vote and message.term > self.term)
        # A learner whose log lacks its promotion votes without comparing logs. That is safe, because it has helped to
        # commit nothing. It cannot campaign either, so its refusal could block an election forever.
        indifferent = self.id in self.conf_state.learners and self.id not in self.electorate()
        granted = may_vote and (indifferent or self.log.is_up_to_date(message.last_log_index, message.last_log_term))
        if message.pre_vote and not self._gives_way(message):
            granted = False
        # A granted pre-vote names the requested term; all other responses name our own.
        self._answer_vote(message, message.term if granted else self.term, granted=granted)
        if granted and not message.pre_vote:
            self.voted_for = message.sender
            self._election_elapsed = 0

    def _answer_vote(self, message: RequestVote, term: int, *, granted: bool) -> None:
        answer = RequestVoteResponse(self.id, message.sender, term, granted, message.pre_vote, self.recovering)
        self._out.messages_after_persist.append(answer)

    def _handle_vote_response(self, message: RequestVoteResponse) -> None:
        if self.role is not (Role.PRE_CANDIDATE if message.pre_vote else Role.CANDIDATE):
            return
        if message.pre_vote and message.granted and message.term != self.term + 1:
            return
        self._count_vote(message.sender, granted=message.granted, recovering=message.recovering)

    def _handle_timeout_now(self, message: TimeoutNow) -> None:
        # Ignore the transfer while our disk is stalled. The vote requests would be sent only after the stall, and would
        # depose the member that leads by then.
        if self.role is Role.FOLLOWER and self._promotable() and not self.disk.stalled:
            self._become_candidate(transfer=True)

    # Followers

    def _follow(self, leader: NodeId) -> None:
        if self.role is Role.LEADER:
            raise ConflictingHistories(f"two leaders in term {self.term}: {self.id:x} and {leader:x}")
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, leader)
        self.leader = leader
        self._succession = None
        self._election_elapsed = 0

    def _handle_append(self, message: AppendEntries) -> None:
        self._follow(message.sender)
        log, prev = self.log, message.prev_log_index
        if prev < log.commit:
            # The append starts within our committed entries, which every leader has. Answer with our commit index, so
            # that the leader continues from there.
            last_new = log.commit
        elif log.term(prev) == message.prev_log_term:
            log.merge(message.entries)
            last_new = prev + len(message.entries)
            # Commit no further than this message reaches: beyond it, our log may still differ from the leader's.
            log.commit_to(min(message.commit, last_new))
        else:
            hint_index, hint_term = log.newest_not_after(prev, message.prev_log_term)
            self._answer_append(message.sender, prev, hint_index, hint_term, rejected=True)
            return
        if not message.silent:
            self._answer_append(message.sender, last_new)

    def _answer_append(
        self, leader: NodeId, index: int = 0, hint_index: int = 0, hint_term: int = 0, *, rejected: bool = False
    ) -> None:
        commit = self.log.commit if rejected else 0
        answer = AppendEntriesResponse(
            self.id, leader, self.term, rejected, index, hint_index, hint_term, self.losses, commit
        )
        self._out.messages_after_persist.append(answer)

    def _handle_heartbeat(self, message: Heartbeat) -> None:
        self._follow(message.sender)
        if message.losses > self.losses:
            raise LostEntries(f"it has reported {message.losses} losses of entries, but remembers {self.losses}")
        # Trust the commit index only if the leader knows of our latest loss of entries. Otherwise it relies on
        # acknowledgements of entries that we may have lost. Our log may even hold older entries in their place.
        if message.losses == self.losses:
            self.log.commit_acknowledged(message.commit, message.commit_term)
            if message.recovered:
                self.recovering = False
        self.log.replicated = max(self.log.replicated, message.replicated)
        self.leader_commit = message.leader_commit
        self.catch_up_index = 0 if message.commit_term else message.leader_commit
        disk = self.disk
        answer = HeartbeatResponse(
            self.id,
            message.sender,
            self.term,
            message.context,
            disk.ticks,
            disk.stalled_recently,
            self.losses,
            disk.full,
            disk.damaged,
            disk.max_index_bytes,
            disk.has_capacity,
            disk.room_bytes,
        )
        # Only a durable term may be revealed. If it is durable, the response need not wait for entries that are being
        # written.
        durable = self._durable_vote == (self.term, self.voted_for)
        (self._out.messages if durable else self._out.messages_after_persist).append(answer)

    def _handle_install_snapshot(self, message: InstallSnapshot) -> None:
        self._follow(message.sender)
        log, metadata = self.log, message.metadata
        if log.term(metadata.index) == metadata.term:
            log.commit_to(metadata.index)
        elif metadata.index > log.commit:
            # Accept the snapshot even if its configuration lacks us: a later entry may be the one that adds us.
            log.restore(metadata.index, metadata.term)
            self._members.restore(metadata.conf_state, metadata.index)
            self._snapshot = metadata
        self._answer_append(message.sender, log.commit)

    def _handle_read_index_response(self, message: ReadIndexResponse) -> None:
        self._out.read_states.append(ReadState(message.context, message.index))
