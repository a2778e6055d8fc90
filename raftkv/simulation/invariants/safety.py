"""The safety properties of Raft, checked after every event loop iteration of a member.

Only the member that ran is checked, and only what has changed since its last check. All entries that any member has
committed are collected here; every other check compares with them.
"""

from typing import NamedTuple

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InvariantViolation,
    Message,
    NodeId,
    RequestVote,
    RequestVoteResponse,
    Role,
)
from raftkv.replica.replica import Replica
from raftkv.replica.state.changes import EntryChanges, hash_state
from raftkv.simulation.invariants.durability import DurabilityChecks
from raftkv.simulation.invariants.repairs import mark_of
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import Scheduler
from raftkv.simulation.world.trigger import Trigger
from raftkv.store.engine import META
from raftkv.testing.checkers.violation import Violation

VOTES = (RequestVote, RequestVoteResponse)
_REVEALING = frozenset((AppendEntries, AppendEntriesResponse, Heartbeat, HeartbeatResponse, *VOTES))
"""Messages whose term must survive a restart of the sender."""
LOOK_BACK = 20
"""Number of committed entries that are compared again in each check."""
HASH_INTERVAL = 8
"""Number of entries between two hashes of the whole state. Hashing after every entry would be too slow."""


class CheckedPosition(NamedTuple):
    """A member's Raft state at its last check. The member is checked again only when this changes."""

    term: int = 0
    last_index: int = 0
    last_term: int = 0
    commit: int = 0
    applied: int = -1
    role: Role | None = None
    recovering: bool = True


_UNKNOWN = CheckedPosition()


class Invariants:
    """Checks the properties of figure 3.2 in the dissertation, and that terms and votes are durable when they are sent
    (section 3.8)."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._durability = DurabilityChecks()
        self.on_leader: Trigger[int] = Trigger()
        """Fires with the machine number of each new leader."""
        self.committed: list[Entry] = []
        """All entries that any member has committed, starting at index 1."""
        self.committed_at: list[int] = []
        """Time (ns) when each entry was first known to be committed."""
        self.committed_by: dict[int, tuple[NodeId, ...]] = {}
        """Voters that have committed each membership change, by its index."""
        self._committed_in: list[int] = []
        """Term in which each entry was first known to be committed."""
        self._acknowledged: dict[NodeId, tuple[int, int]] = {}
        """Term and index of each member's highest acknowledgement."""
        self.voters: tuple[NodeId, ...] = ()
        """Voters after the highest entry that any member has applied."""
        self._voters_index = -1
        self.elections = 0
        self.removed: set[NodeId] = set()
        """Members whose removal has been applied by any member."""
        self.role_changes: list[tuple[int, int, str, int]] = []
        """Time (ns), machine number, role and term, for the timeline."""
        self._progress: dict[NodeId, CheckedPosition] = {}
        """Position of each running member at its last check."""
        self._states: dict[int, tuple[object, ...]] = {}
        self._hashes: dict[int, bytes] = {}
        self._changes: dict[int, tuple[object, ...]] = {}
        self._leaders: dict[int, NodeId] = {}
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        self._terms: dict[NodeId, int] = {}
        self._took_part: set[NodeId] = set()
        """Members whose term has reached another member."""
        self._votes: dict[tuple[NodeId, int], NodeId] = {}
        self._led: dict[NodeId, tuple[int, int]] = {}
        self._leading: dict[NodeId, Replica] = {}
        self._last_start: dict[NodeId, tuple[FaultyDisk, int, int]] = {}
        """Each member's disk at its last start, the `mishaps` of that disk, and the `losses` of its log."""

    def started(self, process: Process) -> None:
        """Check a process that has just opened its log.

        Raises:
            Violation: the member suspects a lost log tail, although its disk has had no power failure or damage.
        """
        self._durability.started(process)
        disk, node = process.machine.disk, process.replica.node
        before = self._last_start.get(node.id)
        self._last_start[node.id] = disk, disk.mishaps, node.losses
        if before is None:
            return
        old_disk, mishaps, losses = before
        if old_disk is not disk and node.id not in self._took_part:
            # Forget what the member sent with its earlier volume. No other member received its term, so none can tell
            # this start from a first one.
            self._terms.pop(node.id, None)
            self._acknowledged.pop(node.id, None)
            self._votes = {(voter, term): vote for (voter, term), vote in self._votes.items() if voter != node.id}
        if old_disk is disk and mishaps == disk.mishaps and node.losses > losses:
            raise Violation(f"I42: {node.id:x} is recovering, although only its process has crashed")

    def sent(self, message: Message) -> None:
        """Check the vote that a message reveals, and remember its term.

        Raises:
            Violation: the sender has voted for another member in the same term.
        """
        if type(message) not in _REVEALING:
            return
        vote = None
        if isinstance(message, VOTES):
            if message.pre_vote:
                return
            if isinstance(message, RequestVote):
                vote = message.sender
            elif message.granted:
                vote = message.to
        sender, term = message.sender, message.term
        if isinstance(message, AppendEntriesResponse) and not message.rejected:
            self._acknowledged[sender] = max(self._acknowledged.get(sender, (0, 0)), (term, message.index))
        if term > self._terms.get(sender, 0):
            self._terms[sender] = term
        if vote is not None and self._votes.setdefault((sender, term), vote) != vote:
            raise Violation(
                f"I6 vote durability: {sender:x} votes for {vote:x} in term {term}, "
                f"after voting for {self._votes[sender, term]:x}"
            )

    def accepted(self, message: Message) -> None:
        """Record that a message has reached its receiver."""
        if type(message) in _REVEALING and not (isinstance(message, VOTES) and message.pre_vote):
            self._took_part.add(message.sender)

    def died(self, member: NodeId) -> None:
        """Forget a member whose process has died, until it is restarted."""
        self._leading.pop(member, None)
        self._progress.pop(member, None)

    def check(self, process: Process) -> None:
        """Check a process after an iteration of its event loop.

        Raises:
            Violation: the process breaks an invariant.
        """
        replica = process.replica
        node = replica.node
        log = node.log
        # Record removals before any early return: a member stops at its removal, perhaps in the middle of a later
        # entry.
        self.removed.update(replica.state.membership.removed)
        before = self._progress.get(node.id, _UNKNOWN)
        # A half-applied entry leaves a state that matches no index, so postpone the checks of the applied state.
        applied = before.applied if replica.state.applying else replica.state.index
        now = CheckedPosition(node.term, log.last_index, log.last_term, log.commit, applied, node.role, node.recovering)
        failed = replica.fail_stop.failed
        if not failed.done():
            self._durability.check_disk(process)
        if now == before or (failed.done() and isinstance(failed.result(), InvariantViolation)):
            return
        self._progress[node.id] = now
        if now.term < self._terms.get(node.id, 0):
            raise Violation(
                f"I6 term durability: {node.id:x} is in term {now.term} after sending term {self._terms[node.id]}"
            )
        if log.applied > now.commit or now.applied > now.commit:
            raise Violation(f"I9: {node.id:x} has applied {now.applied}, but committed {now.commit}")
        if now.commit < before.commit:
            raise Violation(f"I9: the commit index of {node.id:x} falls from {before.commit} to {now.commit}")
        if before.recovering and not now.recovering:
            self._check_acknowledged(replica)
        if now.role is not before.role or now.term != before.term:
            self._check_role(process)
        if now.last_index != before.last_index or now.last_term != before.last_term or now.term != before.term:
            self._check_log(replica, before.last_index)
        if now.commit != before.commit:
            self._check_committed(replica, before.commit)
        # A member may commit entries in the iteration in which it fails. Only its applied state is undefined then.
        if now.applied != before.applied and not failed.done():
            self._check_applied(process)
            if now.applied % HASH_INTERVAL == 0:
                self.check_hash(replica)

    def check_hash(self, replica: Replica) -> None:
        """Compare the hash of all replicated state of a member that is between two entries.

        The member is skipped if it is compacting, or if a fault has changed its state.

        Raises:
            Violation: another member, or an earlier process, had a different state at the same applied index.
        """
        store, index = replica.state.store, replica.state.index
        if not store.compacting and not mark_of(store.backend):
            digest = hash_state(store.view(), index).digest
            if self._hashes.setdefault(index, digest) != digest:
                raise Violation(f"I5 state: after entry {index}, the hash of {replica.node.id:x} differs from another")

    def check_changes(self, member: NodeId, changes: EntryChanges) -> None:
        """Compare the effects of an entry that a member has just applied.

        Raises:
            Violation: the entry had other effects on another member, or in an earlier process.
        """
        # Leave out `member_history`, parts of which differ between members. `check_hash` covers its replicated part.
        tables = [change for change in changes.journal.tables if change[:2] != (META, b"member_history")]
        found = (changes.revision, changes.journal._replace(tables=tables))
        known = self._changes.setdefault(changes.applied_index, found)
        if known != found:
            raise Violation(
                f"I5 changes: entry {changes.applied_index} changes {found!s:.500} on {member:x}, but {known!s:.500} "
                "on another member"
            )

    def acknowledged_index(self, member: NodeId) -> int:
        """Return the last entry that a member may have helped to commit with its newest acknowledgement, or 0."""
        term, index = self._acknowledged.get(member, (0, 0))
        index = min(index, len(self.committed))
        return index if index and self._committed_in[index - 1] == term else 0

    def _check_acknowledged(self, replica: Replica) -> None:
        """Check that a member which starts or ends its recovery holds the entries that it may have helped to commit."""
        node = replica.node
        index = self.acknowledged_index(node.id)
        if index <= node.log.snapshot_index:
            return
        if node.log.term(index) != self.committed[index - 1].term:
            raise Violation(f"I32: {node.id:x} votes normally, but lacks entry {index}, which it has acknowledged")

    def _check_role(self, process: Process) -> None:
        replica, node = process.replica, process.replica.node
        self.role_changes.append((self._scheduler.now, process.number, node.role.value, node.term))
        if node.role is not Role.LEADER:
            self._leading.pop(node.id, None)
            if node.role is not Role.FOLLOWER and node.installing:
                raise Violation(f"I10: {node.id:x} campaigns while its snapshot is not durable")
            return
        leader = self._leaders.setdefault(node.term, node.id)
        if leader != node.id:
            raise Violation(f"I1 election safety: {leader:x} and {node.id:x} lead term {node.term}")
        led_term, _ = self._led.get(node.id, (0, 0))
        if self._leading.get(node.id) is not replica or led_term != node.term:
            self.elections += 1
            self.on_leader.fire(process.number)
        self._leading[node.id] = replica
        self._led[node.id] = node.term, 0
        self._check_complete(replica)

    def _check_complete(self, replica: Replica) -> None:
        """Check that a leader has every entry that was committed before its term."""
        index = len(self.committed)
        node = replica.node
        if index <= node.log.snapshot_index:
            return
        entry = self.committed[index - 1]
        if entry.term <= node.term and node.log.term(index) != entry.term:
            raise Violation(
                f"I4 leader completeness: {node.id:x} leads term {node.term}, but its entry {index} has term "
                f"{node.log.term(index)}, and the committed one {entry.term}"
            )

    def _check_log(self, replica: Replica, last_checked: int) -> None:
        """Check that entries with equal index and term are equal and have equal predecessors."""
        node = replica.node
        log = node.log
        if node.role is Role.LEADER:
            term, length = self._led.get(node.id, (0, 0))
            if term == node.term and log.last_index < length:
                raise Violation(f"I2 leader append-only: {node.id:x} truncates {length} entries to {log.last_index}")
            self._led[node.id] = node.term, log.last_index
        for index in range(log.last_index, log.snapshot_index, -1):
            entry = log.slice(index, index + 1)[0]
            previous = log.term(index - 1)
            found = self._entries.get((index, entry.term))
            if found is None:
                self._entries[index, entry.term] = entry, previous or 0
                continue
            known, known_previous = found
            if known_previous != previous or (known is not entry and known.data != entry.data):
                raise Violation(
                    f"I3 log matching: {node.id:x} has a different entry {index} of term {entry.term}, or before it"
                )
            if index <= last_checked:
                # Stop here: an earlier call has compared all entries before this one.
                return

    def _check_committed(self, replica: Replica, last_checked: int) -> None:
        log = replica.node.log
        committed = self.committed
        first = max(log.snapshot_index, last_checked - LOOK_BACK) + 1
        entries = log.slice(first, log.commit + 1)
        known = committed[first - 1 : first - 1 + len(entries)]
        # This comparison is fast, because nearly all entries are identical objects.
        if entries[: len(known)] != known:
            mine, other = next((one, two) for one, two in zip(entries, known, strict=False) if one != two)
            raise Violation(
                f"I5 state machine safety: {replica.node.id:x} commits entry {mine.index} of term {mine.term}, "
                f"but another member committed one of term {other.term}"
            )
        new = entries[len(known) :]
        for entry in new:
            if entry.index != len(committed) + 1:
                raise Violation(f"entry {entry.index} is committed, but {len(committed) + 1} is unknown")
            committed.append(entry)
            if entry.kind is EntryKind.CONF_CHANGE:
                before = [conf_state for index, conf_state in replica.state.membership.points if index < entry.index]
                self.committed_by[entry.index] = before[-1].voters
            self._committed_in.append(replica.node.term)
            self.committed_at.append(self._scheduler.now)
        if new:
            self._durability.check_commit(replica, new[-1])
            for leader in self._leading.values():
                if (
                    leader.node.role is Role.LEADER
                    and leader.node.term > new[-1].term
                    and not leader.fail_stop.failed.done()
                ):
                    self._check_complete(leader)

    def _check_applied(self, process: Process) -> None:
        """Check the entries applied early, and that members with equal applied indexes have equal states."""
        replica = process.replica
        node, applied, store, leases = replica.node, replica.state, replica.state.store, replica.state.leases
        index = applied.index
        self._durability.check_applied(process, self.committed)
        conf_state = replica.state.membership.conf_state
        # Raft uses the configuration of a snapshot before the store is installed.
        if node.conf_state != conf_state and not node.installing:
            raise Violation(f"I10: {node.id:x} uses {node.conf_state}, but has applied {conf_state}")
        if index > self._voters_index:
            self.voters, self._voters_index = conf_state.voters, index
        auth_revision = applied.auth.revision
        state = (store.revision, store.compacted_revision, len(leases), leases.grants, auth_revision, conf_state)
        known = self._states.setdefault(index, state)
        if known != state:
            raise Violation(
                f"I5 state: after entry {index}, {node.id:x} has revision, compacted revision, leases, grants, auth "
                f"revision and members {state}, but another member has {known}"
            )
