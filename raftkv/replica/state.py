"""The replicated state, and the one place where it changes.

Everything here is a function of the log alone, so all members agree. An operation that fails does so on every member
and changes nothing. The applied index is stored in the same flush as the effects of the entry, so a crash can neither
skip an entry nor apply it twice.

A transaction may compare a million keys. Applying therefore pauses during the checks of an entry's first proposal,
while nothing of the entry has taken effect. Flushes, snapshots and reads never see part of an entry.
"""

import math
import struct
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv import errors
from raftkv.auth import AuthStore
from raftkv.auth.authorizer import Authorizer
from raftkv.auth.passwords import decode_hash
from raftkv.auth.tokens import SimpleTokens
from raftkv.chunked import ChunkedMessage
from raftkv.lease.store import LeaseObserver, LeaseStore
from raftkv.mvcc import META, Backend, Flush, Store, StoreReplacedError, Tables, Txn
from raftkv.mvcc.interval import interval
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.alarms import Alarms
from raftkv.replica.authentication import apply_login
from raftkv.replica.headers import HeaderEncoder
from raftkv.replica.membership import Membership
from raftkv.replica.proposals import Proposal, Proposals, decode_proposals
from raftkv.replica.read_scheduler import ReadScheduler
from raftkv.replica.timings import Timings
from raftkv.status import StatusError
from raftkv.steps import BYTES_PER_UNIT, Steps, finish
from raftkv.wire import field_tag, varint

_GRANT_ID: Final = field_tag(rpc_pb2.LeaseGrantResponse, "ID")
_GRANT_TTL: Final = field_tag(rpc_pb2.LeaseGrantResponse, "TTL")

_APPLIED = b"applied"
LONG_KEYS = 5000
"""Number of keys whose deletion in one revision, and so in one event loop iteration, takes tens of milliseconds."""
_APPLIED_FORMAT = struct.Struct(">QQ")
COST_PER_OPERATION = 8
"""Cost of steps (`raftkv.steps`) that takes about as long as applying one operation."""

Checked = Txn | StatusError | None
"""The result of checking a transaction: it is prepared, or refused. None if it has not been checked."""


def applied_position(tables: Tables) -> tuple[int, int]:
    """Return index and term of the last entry whose effects the store holds."""
    encoded = tables.get(META, _APPLIED)
    if encoded is None:
        return 0, 0
    index, term = _APPLIED_FORMAT.unpack(encoded)
    return index, term


def set_applied_position(store: Store, index: int, term: int) -> None:
    """Store, with the next flush, the index and term up to which entries have been applied."""
    store.set_meta(_APPLIED, _APPLIED_FORMAT.pack(index, term))


class Snapshot(NamedTuple):
    """The state as of one applied entry, frozen so that a thread can write it while later entries are applied."""

    applied_index: int
    backend: Backend
    """The backend that holds the previous snapshot."""
    changes: Flush
    """The changes since that snapshot. After `changes.write()`, pass them to `backend.end_flush`."""


class ReplicatedState:
    """Everything that follows from the log: keys, leases, users, members and alarms.

    It changes only in `apply` and `restore`. `snapshot` freezes it for the disk.

    Invariants:
    1. `index` and `term` are those of the last applied entry, in memory and in what the store will flush.
    2. Entries are applied in index order without gaps.
    3. `_checking` belongs to the entry after `index`, and the state has not changed since its first step.
    """

    def __init__(
        self,
        store: Store,
        membership: Membership,
        proposals: Proposals,
        headers: HeaderEncoder,
        *,
        scheduler: ReadScheduler | None = None,
        tokens: SimpleTokens | None = None,
        lease_observer: LeaseObserver | None = None,
        on_conf_change: Callable[[log_pb2.ConfChange, int, StatusError | None], None] = lambda *_: None,
        timings: Timings | None = None,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """Load the state that `store` holds, with its `membership`.

        The other arguments receive the results of entries. The calls in `proposals` get responses with `headers`;
        `scheduler` reads the ranges for those of transactions. `tokens` follows logins and changes of users, and is
        None if tokens are signed. `on_conf_change` gets each membership change with its index, and with its error if it
        was refused.
        """
        self.store = store
        """The keys and their history."""
        self.leases = leases = LeaseStore(store, lease_observer)
        self.auth = auth = AuthStore(store) if tokens is None else AuthStore(store, tokens.revoke)
        """Users and roles."""
        self.membership = membership
        self.alarms = Alarms(store)
        self.authorizer = Authorizer(auth, leases.keys_of, leases.span_of)
        """Checks requests against `auth`."""
        self._proposals = proposals
        self._headers = headers
        self._scheduler = scheduler or ReadScheduler()
        self._on_conf_change = on_conf_change
        self._timings = timings or Timings()
        self._clock = clock
        self._checking: tuple[list[Proposal], Steps[Checked]] | None = None
        """The proposals of the next entry, and the unfinished checks of the first one."""
        self.paused = False
        """Whether the last call of `apply` spent its budget on those checks."""
        self._load()
        self._operations: dict[str, Callable[[Any], bytes | Txn | None]] = {
            "put": store.put,
            "delete_range": store.delete_range,
            "txn": store.start_txn,
            "compaction": lambda request: store.compact(request.revision),
            "lease_grant": self._grant_lease,
            "lease_revoke": lambda request: leases.revoke(request.ID),
            "lease_expiry": self._expire_leases,
            "lease_checkpoints": self._checkpoint_leases,
            "member_attributes": membership.publish,
            "log_in": lambda request: apply_login(auth, tokens, request, self.index).encode(),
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
        """Applies each operation except `alarm`, which also needs its caller. The functions return the encoded response
        without its header, or a prepared transaction."""

    def _load(self) -> None:
        self.index, self.term = applied_position(self.store.backend)
        self.alarms.load()
        self.auth.load()

    def snapshot(self) -> Snapshot | None:
        """Freeze the state as of the last applied entry. Return None if the backend holds all of it already.

        Only one snapshot may be in progress. Once it is written, the log is no longer needed up to its index, and the
        backend's file can be sent to another member.
        """
        changes = self.store.begin_flush()
        return None if changes is None else Snapshot(self.index, self.store.backend, changes)

    def restore(self, store: Store, leases: LeaseStore) -> None:
        """Take over a newer state, loaded from another member's snapshot. The caller closes the previous backend.

        Raises:
            RevisionRegression: the two members did not start from the same data.
        """
        self.store.replace(store)
        self.leases.replace(leases)
        self.membership.load()
        if self._checking is not None:
            self._checking[1].close()
            self._checking = None
        self._load()

    def apply(self, entries: Sequence[Entry], *, work: float = math.inf, until_long: bool = False) -> int:
        """Apply committed entries in order, until the budget `work` is spent. Return how many were applied.

        Work is counted in operations and changed keys. With `until_long`, stop before the first entry that deletes
        `LONG_KEYS` or more at once. If `paused` is set afterwards, the next call continues with the same entry.

        Raises:
            RuntimeError, UnknownEntry: an entry is out of order, or holds an unknown operation; the member must stop.
        """
        applied = operations = 0
        self.paused = False
        counts = self.store.counts
        changed = counts.puts + counts.deletes
        for entry in entries:
            if operations + counts.puts + counts.deletes - changed >= work:
                break
            if entry.index != self.index + 1:
                raise RuntimeError(f"entry {entry.index} to apply after {self.index}")
            changes_members = entry.kind is EntryKind.CONF_CHANGE
            if self._checking is None:
                data = b"" if changes_members else entry.data
                proposals = self._proposals.take_decoded(data) or decode_proposals(data)
                if until_long and self._are_long(proposals):
                    break
                if proposals and proposals[0].operation == "txn" and proposals[0].compare_and_put is None:
                    self._checking = proposals, self._check_txn(proposals[0].message)
            checked: Checked = None
            if self._checking is not None:
                proposals, steps = self._checking
                checked, spent = _advance(steps, work - (operations + counts.puts + counts.deletes - changed))
                operations += spent
                if checked is None:
                    self.paused = True
                    break
                self._checking = None
            if entry.term > self.term:
                self._proposals.term_applied(entry.term)
            self.index, self.term = entry.index, entry.term
            if changes_members:
                self._change_members(entry)
            else:
                self._apply_batch(proposals, checked)
            applied += 1
            operations += len(proposals)
        if applied:
            set_applied_position(self.store, self.index, self.term)
        return applied

    def _are_long(self, proposals: Sequence[Proposal]) -> bool:
        """Whether these proposals delete so many keys that heartbeats would be delayed."""
        size = 0
        for proposal in proposals:
            if proposal.operation == "delete_range":
                size += self.store.count(interval(proposal.request.key, proposal.request.range_end))
            elif proposal.operation in ("lease_revoke", "lease_expiry"):
                ended = [proposal.message.lease_revoke.ID, *proposal.message.lease_expiry.ids]
                size += sum(len(self.leases.keys_of(lease_id)) for lease_id in ended)
        return size >= LONG_KEYS

    def _check_txn(self, proposal: log_pb2.Proposal) -> Steps[Checked]:
        """Do everything for a transaction that comes before its writes."""
        txn = Txn(self.store)
        try:
            if self.auth.enabled:
                yield from self.authorizer.check_proposed_txn(proposal)
            yield from self.alarms.check_in_steps("txn", proposal)
            yield from txn.prepare(proposal.txn)
        except StatusError as error:
            return error.with_traceback(None)
        return txn

    def _apply_batch(self, proposals: Sequence[Proposal], checked: Checked) -> None:
        """Apply the proposals of an entry. `checked` belongs to the first one."""
        operations, waiting, store, headers = self._operations, self._proposals, self.store, self._headers
        clock, times = self._clock, self._timings.applied
        started = clock()
        for proposal in proposals:
            name = proposal.operation
            result: bytes | Txn | StatusError | None = checked
            checked = None
            if result is None:
                try:
                    if self.auth.enabled:
                        self.authorizer.check_proposal(name, proposal.message)
                    self.alarms.check(name, proposal.message)
                    simple = proposal.compare_and_put
                    if name == "alarm":
                        result = self.alarms.apply_proposal(proposal.message, self.membership.removed)
                    else:
                        result = operations[name](proposal.request) if simple is None else store.start_txn(simple)
                except StatusError as error:
                    result = error.with_traceback(None)
            ok = True
            if result is None or isinstance(result, bytes):
                if waiting.awaits(proposal.id):
                    waiting.resolve(proposal.id, [headers.encode(store.revision, self.term), result or b""])
            elif isinstance(result, Txn):
                self._commit(result, proposal.id)
            else:
                ok = False
                waiting.reject(proposal.id, result)
            ended = clock()
            times[name, ok].observe(ended - started)
            started = ended

    def _commit(self, txn: Txn, proposal_id: int) -> None:
        """Apply the writes of a transaction. Its ranges are only read if a call waits here, and delay no entry."""
        response = ChunkedMessage()
        steps = txn.commit(response)
        next(steps)
        future = self._proposals.take_applied(proposal_id)
        if future is None:
            steps.close()
            return
        header = self._headers.encode(self.store.revision, self.term)
        if txn.brief:
            finish(steps)
            future.set_result([header, *response])
        else:
            self._scheduler.start(partial(_response, header, steps, response), future)

    def _change_members(self, entry: Entry) -> None:
        change = log_pb2.ConfChange.FromString(entry.data)
        error: StatusError | None = None
        try:
            self.membership.apply(change, entry.index)
            self.alarms.drop_removed(self.membership.removed)
        except StatusError as refused:
            error = refused
        self._on_conf_change(change, entry.index, error)

    def _grant_lease(self, request: rpc_pb2.LeaseGrantRequest) -> bytes:
        lease = self.leases.grant(request.ID, request.TTL)
        self._timings.lease_ttl.observe(lease.ttl)
        return _GRANT_ID + varint(lease.id) + _GRANT_TTL + varint(lease.ttl)

    def _expire_leases(self, request: log_pb2.LeaseExpiry) -> None:
        if request.term == self.term:
            self.leases.expire(request.ids, request.grants)

    def _checkpoint_leases(self, request: log_pb2.LeaseCheckpoints) -> None:
        if request.term == self.term:
            self.leases.checkpoint(request.checkpoints, request.grants)


def _advance(steps: Steps[Checked], work: float) -> tuple[Checked, int]:
    """Run steps for as long as `work` operations take. Return the result, if any, and the work done."""
    cost = 0
    try:
        while cost < work * COST_PER_OPERATION:
            cost += next(steps)
    except StopIteration as end:
        return end.value, cost // COST_PER_OPERATION
    return None, cost // COST_PER_OPERATION


def _response(header: bytes, steps: Steps[None], body: ChunkedMessage) -> Steps[list[bytes]]:
    """Return the pieces of the response to a transaction that has been applied."""
    try:
        yield from steps
    except StoreReplacedError:
        # Unlike a read, it cannot start again.
        raise errors.Timeout from None
    pieces = [header]
    for piece in body.pieces():
        pieces.append(piece)
        yield len(piece) // (BYTES_PER_UNIT // 16)
    return pieces
