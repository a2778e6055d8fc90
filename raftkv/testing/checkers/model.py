"""A simple model of the keyspace, built by replaying the committed log, to check the store against.

It keeps the outcome of every proposal, the events of every revision and all versions of every key, so that a response
can be checked at the revision that it names. Responses, keys and events are the messages of etcd's API.
"""

import operator
from bisect import bisect_right
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import kv_pb2, log_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.testing.checkers.history import mark_of


@dataclass(frozen=True, slots=True)
class ProposalOutcome:
    """The result of a proposal: the revision after it, and its response, without a header, or its error."""

    revision: int
    wrote: bool
    response: Any
    error: type[StatusError] | None


@dataclass(slots=True)
class LeaseState:
    """A lease that has not ended. `serial` is the position of its grant among all grants, counting from 1."""

    serial: int
    term: int
    """Term of its grant."""
    keys: set[bytes] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class LeaseEnd:
    """The end of a lease, by expiry or revocation."""

    index: int
    expired: bool
    after_election: bool
    """Whether it ended in a later term than that of its grant, so that an earlier leader may still know it."""


class Model:
    """A reference implementation of the keyspace and leases, which remembers its state at every revision."""

    def __init__(self) -> None:
        self.revision = 1
        self.index = 0
        self.compacted = -1
        self.compactions: dict[int, int] = {}
        """Log index of each successful compaction, by its revision."""
        self.state: dict[bytes, kv_pb2.KeyValue] = {}
        self.versions: dict[bytes, list[tuple[int, kv_pb2.KeyValue | None]]] = {}
        """Revision of each change of a key, and the key after it, or None if it was deleted."""
        self.events: dict[int, list[kv_pb2.Event]] = {}
        self.index_of: dict[int, int] = {1: 0}
        """Log index of the entry that created each revision."""
        self.leases: dict[int, LeaseState] = {}
        self.grants = 0
        self.granted: dict[int, list[int]] = {}
        """Log indexes of the grants of each lease ID."""
        self.ended: dict[int, list[LeaseEnd]] = {}
        self.outcomes: dict[int, ProposalOutcome] = {}
        """Outcome of each client operation in the log, by the operation's number."""
        self.repeated: list[int] = []
        """Numbers of operations that are in the log more than once."""
        self.full: set[int] = set()
        """Members with an active NOSPACE alarm."""
        self._held: set[int] = set()
        """Members whose NOSPACE alarm an operator has raised. A member cannot clear such an alarm itself."""
        self.corrupt: set[int] = set()
        """Members with an active CORRUPT alarm."""
        self._removed: set[int] = set()
        self._by_member = False
        """Whether a member made the current proposal on its own behalf, and not for a client."""
        self._term = 0
        self._uncommitted: list[kv_pb2.Event] = []
        """Events of the next revision."""
        self._operations: dict[str, Callable[[Any], Message | None]] = {
            "put": self._put,
            "delete_range": self._delete_range,
            "txn": self._txn,
            "compaction": self._compact,
            "lease_grant": self._grant,
            "lease_revoke": self._revoke,
            "lease_expiry": self._expire,
            "alarm": self._alarm,
        }

    def apply(self, index: int, term: int, data: bytes) -> None:
        """Apply the next entry."""
        self.index, self._term = index, term
        for proposal in log_pb2.Batch.FromString(data).proposals:
            operation = self._operations.get(name := proposal.WhichOneof("operation") or "")
            if operation is None:
                continue
            request, before = getattr(proposal, name), self.revision
            self._by_member = proposal.caller.member
            response: Message | None = None
            error: type[StatusError] | None = None
            try:
                if self.corrupt and name not in ("lease_expiry", "alarm"):
                    raise errors.Corrupt
                if self.full and _takes_space(request):
                    raise errors.NoSpace
                response = operation(request)
                self._commit()
            except StatusError as refused:
                error = type(refused)
            if mark := mark_of(request.SerializeToString()):
                if mark in self.outcomes:
                    self.repeated.append(mark)
                self.outcomes[mark] = ProposalOutcome(self.revision, self.revision > before, response, error)

    def remove_member(self, member: int) -> None:
        """Apply the removal of a member, which ends the alarm that it has raised."""
        self._removed.add(member)
        self.full -= {member} - self._held

    def _commit(self) -> None:
        """Make the events so far a revision, if there are any."""
        events, self._uncommitted = self._uncommitted, []
        if events:
            self.revision += 1
            self.index_of[self.revision] = self.index
            self.events[self.revision] = events
            for event in events:
                kv = None if event.type == kv_pb2.Event.DELETE else event.kv
                self.versions.setdefault(event.kv.key, []).append((self.revision, kv))

    # Keys

    def _put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        if request.lease and request.lease not in self.leases:
            raise errors.LeaseNotFound
        old = self.state.get(request.key)
        new = kv_pb2.KeyValue(
            key=request.key,
            create_revision=self.revision + 1 if old is None else old.create_revision,
            mod_revision=self.revision + 1,
            version=1 if old is None else old.version + 1,
            value=request.value,
            lease=request.lease,
        )
        self._detach(old)
        if request.lease:
            self.leases[request.lease].keys.add(request.key)
        self.state[request.key] = new
        self._uncommitted.append(kv_pb2.Event(kv=new, prev_kv=old))
        return rpc_pb2.PutResponse(prev_kv=old if request.prev_kv else None)

    def _delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        keys = sorted(key for key in self.state if inside(key, request.key, request.range_end))
        deleted = [self._delete(key) for key in keys]
        return rpc_pb2.DeleteRangeResponse(deleted=len(deleted), prev_kvs=deleted if request.prev_kv else ())

    def _delete(self, key: bytes) -> kv_pb2.KeyValue:
        old = self.state.pop(key)
        self._detach(old)
        kv = kv_pb2.KeyValue(key=key, mod_revision=self.revision + 1)
        self._uncommitted.append(kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=kv, prev_kv=old))
        return old

    def _detach(self, kv: kv_pb2.KeyValue | None) -> None:
        if kv is not None and kv.lease in self.leases:
            self.leases[kv.lease].keys.discard(kv.key)

    def _txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        succeeded = all(_holds(compare, self.state.get(compare.key)) for compare in request.compare)
        ops = request.success if succeeded else request.failure
        if any(op.request_put.lease and op.request_put.lease not in self.leases for op in ops):
            raise errors.LeaseNotFound
        for op in ops:
            revision = op.request_range.revision
            if revision > self.revision:
                raise errors.FutureRev
            if 0 < revision < self.compacted:
                raise errors.Compacted
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=map(self._run, ops))

    def _run(self, op: rpc_pb2.RequestOp) -> rpc_pb2.ResponseOp:
        """Run an operation of a transaction."""
        if op.HasField("request_put"):
            response = rpc_pb2.ResponseOp(response_put=self._put(op.request_put))
        elif op.HasField("request_delete_range"):
            response = rpc_pb2.ResponseOp(response_delete_range=self._delete_range(op.request_delete_range))
        elif op.request_range.revision:
            response = rpc_pb2.ResponseOp(response_range=self.range_at(op.request_range, op.request_range.revision))
        else:
            response = rpc_pb2.ResponseOp(response_range=_select(op.request_range, self.state.values()))
        return _with_revision(response, self.revision + bool(self._uncommitted))

    def _compact(self, request: rpc_pb2.CompactionRequest) -> rpc_pb2.CompactionResponse:
        if request.revision <= self.compacted:
            raise errors.Compacted
        if request.revision > self.revision:
            raise errors.FutureRev
        self.compacted = request.revision
        self.compactions[request.revision] = self.index
        return rpc_pb2.CompactionResponse()

    def _alarm(self, request: rpc_pb2.AlarmRequest) -> None:
        member = request.memberID
        if request.alarm == rpc_pb2.CORRUPT and request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            self.corrupt.add(member)
        elif request.alarm == rpc_pb2.CORRUPT and request.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            self.corrupt.discard(member)
        if request.alarm != rpc_pb2.NOSPACE or (self._by_member and member in self._held | self._removed):
            return
        if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            self.full.add(member)
            if not self._by_member:
                self._held.add(member)
        elif request.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            self.full.discard(member)
            self._held.discard(member)

    # Leases

    def _grant(self, request: rpc_pb2.LeaseGrantRequest) -> rpc_pb2.LeaseGrantResponse:
        if request.ID in self.leases:
            raise errors.LeaseExist
        self.grants += 1
        self.leases[request.ID] = LeaseState(self.grants, self._term)
        self.granted.setdefault(request.ID, []).append(self.index)
        return rpc_pb2.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    def _revoke(self, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:
        if request.ID not in self.leases:
            raise errors.LeaseNotFound
        self._end(request.ID, expired=False)
        return rpc_pb2.LeaseRevokeResponse()

    def _expire(self, request: log_pb2.LeaseExpiry) -> None:
        for lease_id in request.ids if request.term == self._term else ():
            if lease_id in self.leases and self.leases[lease_id].serial <= request.grants:
                self._end(lease_id, expired=True)

    def _end(self, lease_id: int, *, expired: bool) -> None:
        lease = self.leases.pop(lease_id)
        for key in sorted(lease.keys):
            self._delete(key)
        self._commit()
        self.ended.setdefault(lease_id, []).append(LeaseEnd(self.index, expired, self._term > lease.term))

    # Reads

    def at(self, key: bytes, revision: int) -> kv_pb2.KeyValue | None:
        """Return a key at a revision."""
        versions = self.versions.get(key, [])
        count = bisect_right(versions, revision, key=lambda version: version[0])
        if not count:
            return None
        _, kv = versions[count - 1]
        return kv

    def kvs_at(self, first: bytes, end: bytes, revision: int) -> list[kv_pb2.KeyValue]:
        """Return the keys of an interval at a revision, in no particular order."""
        keys = [key for key in self.versions if inside(key, first, end)]
        return [kv for key in keys if (kv := self.at(key, revision)) is not None]

    def range_at(self, request: rpc_pb2.RangeRequest, revision: int) -> rpc_pb2.RangeResponse:
        """Return the response to a range at a revision."""
        return _select(request, self.kvs_at(request.key, request.range_end, revision))

    def read_txn_at(self, request: rpc_pb2.TxnRequest, revision: int) -> rpc_pb2.TxnResponse:
        """Return the response to a read-only transaction at a revision."""
        succeeded = all(_holds(compare, self.at(compare.key, revision)) for compare in request.compare)
        ops = request.success if succeeded else request.failure
        ranges = [rpc_pb2.ResponseOp(response_range=self.range_at(op.request_range, revision)) for op in ops]
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=[_with_revision(op, revision) for op in ranges])


def _with_revision(response: rpc_pb2.ResponseOp, revision: int) -> rpc_pb2.ResponseOp:
    """Set the revision in the header of a transaction's operation."""
    getattr(response, response.WhichOneof("response") or "").header.revision = revision
    return response


def _select(request: rpc_pb2.RangeRequest, kvs: Iterable[kv_pb2.KeyValue]) -> rpc_pb2.RangeResponse:
    """Return the response to a range. `kvs` may contain other keys as well."""
    found = sorted((kv for kv in kvs if inside(kv.key, request.key, request.range_end)), key=lambda kv: kv.key)
    if request.count_only:
        return rpc_pb2.RangeResponse(count=len(found))
    response = rpc_pb2.RangeResponse(count=len(found), kvs=found[: request.limit or None])
    response.more = len(response.kvs) < len(found)
    if request.keys_only:
        for kv in response.kvs:
            kv.ClearField("value")
    return response


def _takes_space(request: Message) -> bool:
    """Whether the NOSPACE alarm blocks a request, because it may put something."""
    if isinstance(request, rpc_pb2.TxnRequest):
        ops = (*request.success, *request.failure)
        return any(op.HasField("request_put") or _takes_space(op.request_txn) for op in ops)
    return isinstance(request, rpc_pb2.PutRequest | rpc_pb2.LeaseGrantRequest)


def inside(key: bytes, first: bytes, end: bytes) -> bool:
    """Whether a key is in the range of a request."""
    if not end:
        return key == first
    return first <= key and (end == b"\0" or key < end)


_MISSING = kv_pb2.KeyValue()
_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
_RESULTS: tuple[Callable[[Any, Any], bool], ...] = operator.eq, operator.gt, operator.lt, operator.ne


def _holds(compare: rpc_pb2.Compare, kv: kv_pb2.KeyValue | None) -> bool:
    """Whether a comparison holds for a key. A missing key has zeros in all fields, but no value."""
    name = _FIELDS[compare.target]
    if kv is None and name == "value":
        return False
    return _RESULTS[compare.result](getattr(kv or _MISSING, name), getattr(compare, name))
