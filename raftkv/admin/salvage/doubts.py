"""What is unknown about the state during a salvage, and which operations depend on it.

The store holds one possible state, with an empty placeholder for each damaged value. `Doubts` names every part in which
the true state may differ. An operation that reads none of these parts has the same outcome in both, so the real state
machine can apply it. Where a rule here is coarse, it errs towards doubt.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Flag, auto

from sortedcontainers import SortedDict

from raftkv.pb import rpc_pb2
from raftkv.replica.state.entries import Proposal
from raftkv.store.engine.files import quoted
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.interval import Interval, interval

type Write = rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest


class Doubt(Flag):
    """The unknown parts of a key."""

    NONE = 0
    VALUE = auto()
    NUMBERS = auto()
    """The key's version, create revision and mod revision."""
    EXISTENCE = auto()
    """Whether the key exists, and its lease. This occurs only as a part of `ALL`."""
    ALL = VALUE | NUMBERS | EXISTENCE


_READ_BY: dict[int, Doubt] = {rpc_pb2.Compare.VALUE: Doubt.VALUE, rpc_pb2.Compare.LEASE: Doubt.EXISTENCE}
"""The part that a compare reads, by its target. All other targets read `NUMBERS`."""


@dataclass(slots=True)
class WriteEffects:
    """What a put, a deletion or a transaction does."""

    writes: list[Write] = field(default_factory=list)
    """The request's writes, in order. If its outcome is unknown, all writes that it may make."""
    undecided: str = ""
    """Why the request's outcome is unknown; empty if it is known."""
    reads_history: bool = False
    """Whether the request reads at a given revision, and so fails if that revision is compacted or in the future."""


class Doubts:
    """The unknown parts of one store.

    Invariants:
    1. A key that is not in doubt is the same in the store and in the true state. With `lacks_keys`, all absent keys are
       in doubt.
    2. The revision of the store is never lower than the true one, and equal unless `revision` is set.
    3. Every key that may be attached to one of `leases` has `Doubt.ALL`.
    """

    def __init__(self, store: Store, *, lacks_keys: bool = False) -> None:
        """`lacks_keys` means that keys with unknown names may exist."""
        self.store = store
        self._lacks_keys = lacks_keys
        self._keys: SortedDict[bytes, Doubt] = SortedDict()
        self.placeholders: dict[tuple[int, int], bytes] = {}
        """The key of each record whose value is unknown, by its main and sub revision."""
        self.revision = False
        """Whether the current revision is unknown, and with it the compacted one."""
        self.attachments = lacks_keys
        """Whether leases may have other keys than the store shows."""
        self.leases: set[int] = set()
        """IDs of the leases that may or may not exist."""
        self.grants = False
        """Whether the number of lease grants is unknown. That number decides if an expiry applies to a new lease."""

    def of(self, key: bytes) -> Doubt:
        """Return what is unknown about a key."""
        if self._lacks_keys and not self.store.newest(key):
            return Doubt.ALL
        doubt: Doubt = self._keys.get(key, Doubt.NONE)
        return doubt

    def set(self, key: bytes, doubt: Doubt) -> None:
        """Replace what is unknown about a key."""
        self.attachments |= Doubt.EXISTENCE in doubt
        if doubt:
            self._keys[key] = doubt
        else:
            self._keys.pop(key, None)

    def keys_in(self, span: Interval) -> list[bytes]:
        """Return the keys in an interval that are known to be in doubt."""
        return list(self._keys.irange(*span, inclusive=(True, False)))

    def touches(self, key: bytes, range_end: bytes, part: Doubt) -> bool:
        """Return whether a part is unknown for any key that a request names."""
        if not range_end:
            return part in self.of(key)
        return self._lacks_keys or any(part in self._keys[one] for one in self.keys_in(interval(key, range_end)))

    def plan(self, request: Write | rpc_pb2.TxnRequest) -> WriteEffects:
        """Return what a request does, if permissions and alarms allow it. The request is not applied."""
        plan = WriteEffects()
        self._add(request, plan)
        return plan

    def _add(self, request: Write | rpc_pb2.TxnRequest | rpc_pb2.RangeRequest, plan: WriteEffects) -> None:
        reason = ""
        if isinstance(request, rpc_pb2.TxnRequest):
            for op in self._possible_operations(request, plan):
                self._add(getattr(op, op.WhichOneof("request") or "request_txn"), plan)
        elif isinstance(request, rpc_pb2.RangeRequest):
            plan.reads_history |= request.revision > 0
            if request.revision > 0 and self.revision:
                reason = f"it fails unless revision {request.revision} can be read"
        else:
            plan.writes.append(request)
        if isinstance(request, rpc_pb2.PutRequest):
            if request.lease in self.leases:
                reason = f"it fails unless lease {request.lease:x} exists"
            elif (request.ignore_value or request.ignore_lease) and Doubt.EXISTENCE in self.of(request.key):
                reason = f"it fails unless {quoted(request.key)} exists"
        plan.undecided = plan.undecided or reason

    def _possible_operations(self, request: rpc_pb2.TxnRequest, plan: WriteEffects) -> list[rpc_pb2.RequestOp]:
        known: list[rpc_pb2.Compare] = []
        unknown: list[rpc_pb2.Compare] = []
        for compare in request.compare:
            in_doubt = self.touches(compare.key, compare.range_end, _READ_BY.get(compare.target, Doubt.NUMBERS))
            (unknown if in_doubt else known).append(compare)
        if not rpc_pb2.TxnResponse.FromString(self.store.txn(rpc_pb2.TxnRequest(compare=known))).succeeded:
            return request.failure[:]
        if not unknown:
            return request.success[:]
        what = ("the range from " if unknown[0].range_end else "") + quoted(unknown[0].key)
        plan.undecided = plan.undecided or f"it compares {what}"
        return [*request.success, *request.failure]


def all_puts(proposal: Proposal) -> Iterator[rpc_pb2.PutRequest]:
    """Iterate over the puts of a proposal, in all branches."""
    pending = [proposal.request]
    while pending:
        request = pending.pop()
        if isinstance(request, rpc_pb2.PutRequest):
            yield request
        elif isinstance(request, rpc_pb2.TxnRequest):
            operations = (*request.success, *request.failure)
            pending += [getattr(op, op.WhichOneof("request") or "request_txn") for op in operations]
