"""The replicated state, and the one place where it changes.

Everything here is a function of the log alone, so all members agree. An operation that fails does so on every member
and changes nothing. The applied index is stored in the same flush as the effects of the entry, so a crash can neither
skip an entry nor apply it twice.

An entry may delete a million keys, or compare values on a cold disk, so it is applied by a cooperative task
(`raftkv.load.tasks`). Reads see only whole revisions, and flushes and hashes only whole entries.
"""

import struct
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, OPERATION_COST, Task
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.cluster_version import GAPS_VERSION
from raftkv.protocol.status import StatusError
from raftkv.protocol.wire import field_tag, varint
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.alarms import Alarms
from raftkv.replica.state.changes import EntryChanges
from raftkv.replica.state.entries import Proposal
from raftkv.replica.state.membership import Membership, forced_member
from raftkv.replica.state.results import ResultListener
from raftkv.store.auth import AuthStore
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.auth.passwords import decode_hash
from raftkv.store.auth.tokens import SimpleTokens
from raftkv.store.engine import META, Backend, Flush, StoreDamaged, Tables
from raftkv.store.lease.store import LeaseObserver, LeaseStore
from raftkv.store.mvcc import Body, Store

_GRANT_ID: Final = field_tag(rpc_pb2.LeaseGrantResponse, "ID")
_GRANT_TTL: Final = field_tag(rpc_pb2.LeaseGrantResponse, "TTL")

TIMELINE_MARKER: Final = b"archive_mark"
"""Name of the newest `raftkvpb.TimelineMarker` in the metadata."""
_APPLIED: Final = b"applied"
_APPLIED_FORMAT: Final = struct.Struct(">QQ")


class LogPosition(NamedTuple):
    """The index and the term of a log entry."""

    index: int  # type: ignore[assignment]
    term: int


def applied_position(tables: Tables) -> LogPosition:
    """Return the position of the last entry whose effects the store holds."""
    encoded = tables.get(META, _APPLIED)
    if encoded is None:
        return LogPosition(index=0, term=0)
    index, term = _APPLIED_FORMAT.unpack(encoded)
    return LogPosition(index, term)


def set_applied_position(store: Store, index: int, term: int) -> None:
    """Store, with the next flush, the index and term up to which entries have been applied."""
    store.set_meta(_APPLIED, _APPLIED_FORMAT.pack(index, term))


def ancestry_of_child(parent: log_pb2.TimelineMarker, revision: int, *, restored: bool) -> log_pb2.Ancestry:
    """Return the ancestry of a timeline that leaves that of the marker `parent` after a revision."""
    root = parent.ancestry.root or parent.timeline
    return log_pb2.Ancestry(root=root, parent=parent.timeline, revision=revision, restored=restored)


def end_timeline(store: Store, *, forced: bool = False) -> None:
    """End the store's timeline, so that the archiver begins a child of it.

    This is needed when a new cluster starts from this store, because the original cluster may have gone further.
    `forced` distinguishes --force-new-cluster from a restore.
    """
    marker = log_pb2.TimelineMarker.FromString(store.get_meta(TIMELINE_MARKER) or b"")
    if marker.timeline:
        ancestry = ancestry_of_child(marker, store.revision, restored=True)
        ancestry.forced = forced
    elif forced or marker.HasField("ancestry"):
        return
    else:
        # A snapshot file does not name its timeline.
        ancestry = log_pb2.Ancestry(restored=True)
    store.set_meta(TIMELINE_MARKER, log_pb2.TimelineMarker(url=marker.url, ancestry=ancestry).SerializeToString())


def apply_login(store: AuthStore, tokens: SimpleTokens | None, request: log_pb2.LogIn, index: int) -> str:
    """Apply a login, and return its token.

    Args:
        tokens: receives the token; None if this member does not use simple tokens.
        request: the login, whose password has already been checked.
        index: the index of the entry, which becomes part of the token.

    Raises:
        AuthNotEnabled: authentication is disabled.
        AuthOldRevision: users have changed since the password was checked.
    """
    if not store.enabled:
        raise errors.AuthNotEnabled
    if request.revision != store.revision:
        raise errors.AuthOldRevision
    token = SimpleTokens.token(request.token_prefix, index)
    if tokens is not None:
        tokens.assign(token, request.name)
    return token


def _finished(body: bytes | None) -> Task[bytes | None]:
    """Return a task that has no steps left, and whose result is `body`."""
    yield from []
    return body


def _in_one_step(operation: Callable[[Any], bytes | None], proposal: Proposal) -> Task[bytes | None]:
    """Apply an operation that never needs to pause, and return its result as a task."""
    return _finished(operation(proposal.request))


def _change_auth(operation: Callable[[Any], bytes | None], proposal: Proposal) -> Task[bytes | None]:
    """Change a user or a role. Only a few such changes share an iteration, because a role may have many users."""
    yield BATCH_ITEMS
    return operation(proposal.request)


class StateSnapshot(NamedTuple):
    """The state as of one applied entry, frozen so that a thread can write it while later entries are applied."""

    applied_index: int
    backend: Backend
    """The backend that holds the previous snapshot."""
    changes: Flush
    """The changes since that snapshot. After `changes.write()`, pass them to `backend.end_flush`."""


@dataclass(eq=False, repr=False)
class ReplicatedState:
    """Everything that follows from the log: keys, leases, users, members and alarms.

    It changes only in `apply` and `restore`. `snapshot` freezes it for the disk.

    Invariants:
    1. `index` and `term` are those of the last entry that is completely applied, in memory and in the store.
    2. Entries are applied in index order without gaps.
    3. `_applying` is set from the first step of an entry to its last, and for good if one of them fails.
    """

    store: Store
    """The keys and their history."""
    membership: Membership
    results: ResultListener = field(default_factory=ResultListener)
    """Receives the result of each operation."""
    tokens: SimpleTokens | None = None
    """Follows logins and changes of users. None if tokens are signed, and so need no state."""
    lease_observer: LeaseObserver | None = None
    """Follows grants and revocations."""
    on_conf_change: Callable[[log_pb2.ConfChange, int, StatusError | None], None] = lambda *_: None
    """Gets each membership change with its index, and with its error if it was refused."""

    def __post_init__(self) -> None:
        self.leases = leases = LeaseStore(self.store, self.lease_observer)
        self.auth = auth = AuthStore(self.store) if self.tokens is None else AuthStore(self.store, self.tokens.revoke)
        """Users and roles."""
        self.alarms = Alarms(self.store)
        self.authorizer = Authorizer(auth, leases.keys_of, leases.span_of)
        """Checks requests against `auth`."""
        self._checked_index = 0
        """Index of the last entry with a `state_check`."""
        self._applying: Entry | None = None
        self._after_entry: list[Callable[[], None]] = []
        self._listeners: list[Callable[[EntryChanges], None]] = []
        self._check_listeners: list[Callable[[], None]] = []
        self._load()
        short: dict[str, Callable[[Any], bytes | None]] = {
            "compaction": lambda request: self.store.compact(request.revision),
            "lease_checkpoints": self._checkpoint_leases,
            "member_attributes": self._publish,
            "cluster_version_confirmation": self._confirm_cluster_version,
            "state_check": self._check_state,
            "timeline_marker": self._store_timeline_marker,
            "log_in": lambda request: apply_login(auth, self.tokens, request, self.index + 1).encode(),
            "auth_enable": lambda _: auth.enable(),
            "auth_disable": lambda _: auth.disable(),
            "user_add": lambda request: auth.user_add(request, decode_hash(request.hashedPassword)),
            "user_delete": lambda request: auth.user_delete(request.name),
            "user_change_password": lambda request: auth.user_change_password(
                request.name, decode_hash(request.hashedPassword)
            ),
            "user_grant_role": lambda request: auth.user_grant_role(request.user, request.role),
            "user_revoke_role": lambda request: auth.user_revoke_role(request.name, request.role),
            "role_add": lambda request: auth.role_add(request.name),
            "role_delete": lambda request: auth.role_delete(request.role),
            "role_grant_permission": auth.role_grant_permission,
            "role_revoke_permission": lambda request: auth.role_revoke_permission(
                request.role, request.key, request.range_end
            ),
        }
        self._operations: dict[str, Callable[[Proposal], Task[Any]]] = {
            "put": lambda proposal: self.store.write_put(proposal.request),
            "delete_range": lambda proposal: self.store.write_delete_range(proposal.request),
            "txn": lambda proposal: self.store.write_txn(proposal.request),
            "lease_grant": lambda proposal: _finished(self._grant_lease(proposal)),
            "lease_revoke": lambda proposal: leases.revoke(proposal.request.ID),
            "lease_expiry": lambda proposal: self._expire_leases(proposal.request),
            "alarm": lambda proposal: _finished(self.alarms.apply_proposal(proposal.message, self.membership.removed)),
        }
        """Creates the task for each operation. Its result is the response without a header: a `Body`, or None."""
        for name, operation in short.items():
            self._operations[name] = partial(
                _change_auth if name.startswith(("user_", "role_")) else _in_one_step, operation
            )

    def _load(self) -> None:
        self.index, self.term = applied_position(self.store.backend)
        self.alarms.load()
        self.auth.load()

    def subscribe(self, listener: Callable[[EntryChanges], None]) -> None:
        """Call `listener` with the changes of each entry that begins from now on, in log order.

        `restore` skips entries, which shows as a gap in their indexes.
        """
        self.between_entries(partial(self._listeners.append, listener))

    def subscribe_to_checks(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each entry with a `state_check`, before the next one begins."""
        self._check_listeners.append(listener)

    @property
    def applying(self) -> bool:
        """Whether an entry is applied only in part."""
        return self._applying is not None

    def between_entries(self, then: Callable[[], None]) -> None:
        """Call `then` now, or as soon as the entry in progress has been applied."""
        if self._applying is None:
            then()
        else:
            self._after_entry.append(then)

    def snapshot(self) -> StateSnapshot:
        """Freeze the state. This is only possible `between_entries`, and only one snapshot may be in progress.

        Once it is written, the log is no longer needed up to its index, and the backend can be sent to another member.
        """
        assert self._applying is None, "an entry is incomplete"
        return StateSnapshot(self.index, self.store.backend, self.store.begin_flush())

    def restore(self, store: Store, leases: LeaseStore) -> None:
        """Take over a newer state, loaded from another member's snapshot.

        The caller closes the task of an entry in progress, and removes the previous backend.

        Raises:
            RevisionRegression: the two members did not start from the same data.
        """
        self.store.replace(store)
        self.leases.replace(leases)
        self.membership.load()
        self._load()
        # The snapshot may have interrupted an entry that asks for a state hash. Drop those callbacks: they would see
        # the snapshot's state instead of the state at that entry.
        self._after_entry = [then for then in self._after_entry if then not in self._check_listeners]
        self._end_entry()

    def apply(self, entry: Entry) -> Task[None]:
        """Apply the next committed entry. After any error, the member must stop.

        Raises:
            RuntimeError, UnknownEntry: the entry is out of order, or holds an unknown operation or cluster version.
            StoreDamaged: a value that the entry needs cannot be read. Other members may be able to apply it.
        """
        if entry.index != self.index + 1 or self._applying is not None:
            raise RuntimeError(f"entry {entry.index} to apply after {self.index}")
        store, self._applying = self.store, entry
        if self._listeners:
            store.backend.begin_journal()
        if entry.term > self.term:
            self.results.term_started(entry.term)
        if entry.kind is EntryKind.CONF_CHANGE:
            self._change_members(entry)
        else:
            yield from self._apply_batch(self.results.decode(entry.data), entry.term)
        self.index, self.term = entry.index, entry.term
        journal = store.backend.end_journal() if self._listeners else None
        set_applied_position(store, entry.index, entry.term)
        if journal is not None:
            changes = EntryChanges(entry.index, entry.term, store.revision, journal, self._checked_index == entry.index)
            for listener in self._listeners:
                listener(changes)
        self._end_entry()

    def _end_entry(self) -> None:
        self._applying = None
        while self._after_entry:
            self._after_entry.pop(0)()

    def _apply_batch(self, proposals: Sequence[Proposal], term: int) -> Task[None]:
        store, results = self.store, self.results
        cost = 0
        for proposal in proposals:
            if cost:
                yield cost
            results.started()
            name, simple = proposal.operation, proposal.compare_and_put
            try:
                if self.auth.enabled:
                    yield from self.authorizer.check_proposal(name, proposal.message)
                elif proposal.message.HasField("caller") and proposal.message.caller.needs_auth:
                    raise errors.AuthenticationOff
                # Only a general transaction can be too large to check in one step.
                if name == "txn" and simple is None:
                    yield from self.alarms.check_task(name, proposal.message)
                else:
                    self.alarms.check(name, proposal.message)
                # The fast path for the transactions of Kubernetes returns None for those that it cannot handle.
                body: Body | None = None if simple is None else store.compare_and_put(simple)
                if body is None:
                    body = yield from self._operations[name](proposal)
            except StoreDamaged:
                # Stop instead of refusing the operation: it succeeds on the other members, so the states would diverge.
                raise
            except StatusError as error:
                results.failed(proposal, error.with_traceback(None))
            else:
                results.succeeded(proposal, body or b"", store.revision, term)
            cost = OPERATION_COST

    def _change_members(self, entry: Entry) -> None:
        change = log_pb2.ConfChange.FromString(entry.data)
        error: StatusError | None = None
        try:
            self.membership.apply(change, entry.index)
            self.alarms.drop_removed(self.membership.removed)
            if forced_member(change).ID:
                end_timeline(self.store, forced=True)
            if change.HasField("force"):
                self.membership.versions.raise_to(GAPS_VERSION)
                self.store.leave_gap(change.force.skipped_revisions)
        except StatusError as refused:
            error = refused
        self.on_conf_change(change, entry.index, error)

    def _publish(self, attributes: log_pb2.MemberAttributes) -> None:
        assert self._applying is not None, "no entry is in progress"
        self.membership.publish(attributes, self._applying.term)

    def _confirm_cluster_version(self, confirmation: log_pb2.ClusterVersionConfirmation) -> None:
        assert self._applying is not None, "no entry is in progress"
        self.membership.versions.confirm(confirmation, self._applying.term)

    def _check_state(self, request: log_pb2.StateCheck) -> bytes:
        """Have the state check's listeners called after the current entry, and return that entry's encoded index."""
        self._after_entry += self._check_listeners
        self._checked_index = self.index + 1
        return self._checked_index.to_bytes(8, "big")

    def _store_timeline_marker(self, marker: log_pb2.TimelineMarker) -> None:
        if self._is_current(marker.term):
            self.store.set_meta(TIMELINE_MARKER, marker.SerializeToString())

    def _grant_lease(self, proposal: Proposal) -> bytes:
        lease = self.leases.grant(proposal.request.ID, proposal.request.TTL)
        lease.creator = sys.intern(proposal.message.caller.user)
        self.results.lease_granted(lease.ttl)
        return _GRANT_ID + varint(lease.id) + _GRANT_TTL + varint(lease.ttl)

    def _expire_leases(self, request: log_pb2.LeaseExpiry) -> Task[None]:
        if self._is_current(request.term):
            yield from self.leases.expire(request.ids, request.grants)

    def _checkpoint_leases(self, request: log_pb2.LeaseCheckpoints) -> None:
        if self._is_current(request.term):
            self.leases.checkpoint(zip(request.ids, request.deadlines, strict=False), request.clock, request.grants)

    def _is_current(self, term: int) -> bool:
        """Return whether the leader of a term has appended the entry in progress."""
        return self._applying is not None and self._applying.term == term
