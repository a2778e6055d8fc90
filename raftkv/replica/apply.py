"""Applying committed entries: the one place where replicated state changes.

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
from typing import Any, Final

from raftkv import errors
from raftkv.auth import AuthStore
from raftkv.auth.authorizer import Authorizer
from raftkv.auth.passwords import decode_hash
from raftkv.chunked import ChunkedMessage
from raftkv.lease import LeaseStore
from raftkv.mvcc import META, Store, StoreReplacedError, Tables, Txn
from raftkv.mvcc.encoding import HEADER_REVISION, RESPONSE_HEADER
from raftkv.mvcc.interval import interval
from raftkv.mvcc.validate import CompareAndPut, as_compare_and_put
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.alarms import Alarms
from raftkv.replica.membership import Membership
from raftkv.replica.proposals import Proposal, Proposals, decode_proposals
from raftkv.replica.read_scheduler import ReadScheduler
from raftkv.replica.timings import Timings
from raftkv.status import StatusError
from raftkv.steps import BYTES_PER_UNIT, Steps, finish
from raftkv.wire import field_tag, int_field, varint

_HEADER_CLUSTER_ID: Final = field_tag(rpc_pb2.ResponseHeader, "cluster_id")
_HEADER_MEMBER_ID: Final = field_tag(rpc_pb2.ResponseHeader, "member_id")
_HEADER_RAFT_TERM: Final = field_tag(rpc_pb2.ResponseHeader, "raft_term")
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


class HeaderEncoder:
    """Encodes `etcdserverpb.ResponseHeader` as field 1 of a response."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._member = _HEADER_CLUSTER_ID + varint(cluster_id) + _HEADER_MEMBER_ID + varint(member_id)
        self._revision = self._term = -1
        self._term_field = b""
        self._encoded = b""
        """The last header, which all reads until the next write share."""

    def encode(self, revision: int, term: int) -> bytes:
        """Encode a header. A revision or term of 0 is omitted, as in protobuf."""
        if term != self._term:
            self._revision, self._term, self._term_field = -1, term, int_field(_HEADER_RAFT_TERM, term)
        if revision != self._revision:
            body = self._member + int_field(HEADER_REVISION, revision) + self._term_field
            self._revision, self._encoded = revision, RESPONSE_HEADER + varint(len(body)) + body
        return self._encoded


class Applier:
    """Applies entries to the store and answers the calls that proposed them.

    Invariants:
    1. `index` and `term` are those of the last applied entry, in memory and in what the store will flush.
    2. Entries are applied in index order without gaps.
    3. `_checking` belongs to the entry after `index`, and the state has not changed since its first step.
    """

    def __init__(
        self,
        store: Store,
        auth: AuthStore,
        leases: LeaseStore,
        membership: Membership,
        proposals: Proposals,
        headers: HeaderEncoder,
        *,
        scheduler: ReadScheduler | None = None,
        timings: Timings | None = None,
        clock: Callable[[], float] = time.perf_counter,
        log_in: Callable[[log_pb2.LogIn, int], str] = lambda request, index: "",
        on_conf_change: Callable[[log_pb2.ConfChange, int, StatusError | None], None] = lambda *_: None,
    ) -> None:
        """`log_in` returns the token for a login. `on_conf_change` gets each membership change with its index, and with
        its error if it was refused. `scheduler` reads the ranges for the responses of transactions."""
        self._store = store
        self._leases = leases
        self._membership = membership
        self._proposals = proposals
        self._headers = headers
        self.alarms = Alarms(store)
        self.auth = auth
        self.authorizer = Authorizer(auth, leases.keys_of, leases.span_of)
        self._clock = clock
        self._timings = timings or Timings()
        self._on_conf_change = on_conf_change
        self._scheduler = scheduler or ReadScheduler()
        self._checking: tuple[list[Proposal], Steps[Checked]] | None = None
        """The proposals of the next entry, and the unfinished checks of the first one."""
        self.paused = False
        """Whether the last call of `apply` spent its budget on those checks."""
        self.load()
        self._operations: dict[str, Callable[[Any], bytes | Txn | None]] = {
            "put": store.put,
            "delete_range": store.delete_range,
            "txn": store.start_txn,
            "compaction": lambda request: store.compact(request.revision),
            "lease_grant": self._grant_lease,
            "lease_revoke": lambda request: leases.revoke(request.ID),
            "lease_expiry": self._expire_leases,
            "lease_checkpoints": self._checkpoint_leases,
            "alarm": lambda request: rpc_pb2.AlarmResponse(alarms=self.alarms.apply(request)).SerializeToString(),
            "member_attributes": membership.publish,
            "log_in": lambda request: log_in(request, self.index).encode(),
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
        """Applies each operation. The functions return the encoded response without its header, or a prepared
        transaction."""

    def load(self) -> None:
        """Load the state that the store holds now."""
        if self._checking is not None:
            self._checking[1].close()
            self._checking = None
        self.index, self.term = applied_position(self._store.backend)
        self.alarms.load()
        self.auth.load()

    def apply(self, entries: Sequence[Entry], *, work: float = math.inf, until_long: bool = False) -> int:
        """Apply committed entries in order, until the budget `work` is spent. Return how many were applied.

        Work is counted in operations and changed keys. With `until_long`, stop before the first entry that deletes
        `LONG_KEYS` or more at once. If `paused` is set afterwards, the next call continues with the same entry.

        Raises:
            RuntimeError, UnknownEntry: an entry is out of order, or holds an unknown operation; the member must stop.
        """
        applied = operations = 0
        self.paused = False
        counts = self._store.counts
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
                if proposals and _may_take_long(proposals[0]):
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
            set_applied_position(self._store, self.index, self.term)
        return applied

    def _are_long(self, proposals: Sequence[Proposal]) -> bool:
        """Whether these proposals delete so many keys that heartbeats would be delayed."""
        size = 0
        for proposal in proposals:
            if proposal.operation == "delete_range":
                size += self._store.count(interval(proposal.request.key, proposal.request.range_end))
            elif proposal.operation in ("lease_revoke", "lease_expiry"):
                ended = [proposal.message.lease_revoke.ID, *proposal.message.lease_expiry.ids]
                size += sum(len(self._leases.keys_of(lease_id)) for lease_id in ended)
        return size >= LONG_KEYS

    def _check_txn(self, proposal: log_pb2.Proposal) -> Steps[Checked]:
        """Do everything for a transaction that comes before its writes."""
        txn = Txn(self._store)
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
        operations, waiting, store, headers = self._operations, self._proposals, self._store, self._headers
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
                    result = operations[name](proposal.request)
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
        header = self._headers.encode(self._store.revision, self.term)
        if txn.brief:
            finish(steps)
            future.set_result([header, *response])
        else:
            self._scheduler.start(partial(_response, header, steps, response), future)

    def _change_members(self, entry: Entry) -> None:
        change = log_pb2.ConfChange.FromString(entry.data)
        error: StatusError | None = None
        try:
            self._membership.apply(change, entry.index)
        except StatusError as refused:
            error = refused
        self._on_conf_change(change, entry.index, error)

    def _grant_lease(self, request: rpc_pb2.LeaseGrantRequest) -> bytes:
        lease = self._leases.grant(request.ID, request.TTL)
        self._timings.lease_ttl.observe(lease.ttl)
        return _GRANT_ID + varint(lease.id) + _GRANT_TTL + varint(lease.ttl)

    def _expire_leases(self, request: log_pb2.LeaseExpiry) -> None:
        if request.term == self.term:
            self._leases.expire(request.ids, request.grants)

    def _checkpoint_leases(self, request: log_pb2.LeaseCheckpoints) -> None:
        if request.term == self.term:
            self._leases.checkpoint(request.checkpoints, request.grants)


def _may_take_long(proposal: Proposal) -> bool:
    """Return whether a proposal is a transaction other than those of Kubernetes, which have a faster path."""
    if proposal.operation != "txn" or isinstance(proposal.request, CompareAndPut):
        return False
    simple = as_compare_and_put(proposal.request)
    if simple is None or not simple.is_plain():
        return True
    proposal.request = simple
    return False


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
