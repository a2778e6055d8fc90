"""Alarms: problems of individual members that the log makes known to all members.

While NOSPACE is active, every member refuses requests that need space; while CORRUPT is active, every member refuses
all writes. An alarm stays active until it is disarmed, with one exception. A NOSPACE alarm that only its member has
raised is automatic: it also ends when that member clears it or is removed, or when the leader clears it
because that member cannot (`quota`).
"""

import asyncio
import logging
from collections.abc import Container, Sequence

from raftkv import errors
from raftkv.load.tasks import Task, finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.enum_names import enum_name
from raftkv.replica.runtime.protocols import Proposer
from raftkv.store.auth import MEMBER
from raftkv.store.engine import META, Tables
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.validate import has_put

logger = logging.getLogger(__name__)

_ALARMS = b"alarms"
_AUTOMATIC = b"automatic_alarms"

GET, ACTIVATE, DEACTIVATE = (rpc_pb2.AlarmRequest.GET, rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.AlarmRequest.DEACTIVATE)
NONE, NOSPACE, CORRUPT = rpc_pb2.NONE, rpc_pb2.NOSPACE, rpc_pb2.CORRUPT

# The operations that CORRUPT refuses. Lease expiry is not among them: the remaining time of a lease is known to all
# members, and a refused expiry would be proposed again and again.
_WRITES = ("put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke")


def stored_alarms(tables: Tables) -> Sequence[rpc_pb2.AlarmMember]:
    """The alarms that a store holds."""
    return rpc_pb2.AlarmResponse.FromString(tables.get(META, _ALARMS) or b"").alarms


def raise_alarm(propose: Proposer, kind: rpc_pb2.AlarmType, member: int) -> asyncio.Future[list[bytes]]:
    """Raise an alarm for a member through the log, with the result and the errors of `propose`."""
    logger.warning("alarm %s of member %x is raised", enum_name(rpc_pb2.AlarmType.DESCRIPTOR, kind), member)
    request = rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=member, alarm=kind)
    return propose("alarm", request.SerializeToString(), MEMBER)


def clear_alarm(propose: Proposer, member: int, reason: str) -> asyncio.Future[list[bytes]]:
    """Clear a member's NOSPACE alarm through the log, with the result and the errors of `propose`.

    The entry has no effect unless the alarm is automatic when the entry is applied. `reason` follows the member's
    ID in the log message, as in "has space again".
    """
    logger.info("member %x %s, so its alarm NOSPACE is cleared", member, reason)
    request = rpc_pb2.AlarmRequest(action=DEACTIVATE, memberID=member, alarm=NOSPACE)
    return propose("alarm", request.SerializeToString(), MEMBER)


class Alarms:
    """The active alarms, stored beside the keys.

    Invariants:
    1. Every member in `_automatic` has a NOSPACE alarm in `_on`.
    """

    def __init__(self, store: Store) -> None:
        """Load the alarms of a store. Changes are saved in its metadata."""
        self._store = store
        self._on: set[tuple[rpc_pb2.AlarmType, int]] = set()
        self._automatic: set[int] = set()
        """Members whose NOSPACE alarm no operator has raised."""
        self.load()

    def load(self) -> None:
        """Load the alarms that the store holds now."""
        self._on = {(one.alarm, one.memberID) for one in stored_alarms(self._store.backend)}
        automatic = rpc_pb2.AlarmResponse.FromString(self._store.backend.get(META, _AUTOMATIC) or b"")
        self._automatic = {one.memberID for one in automatic.alarms}

    def _save(self) -> None:
        automatic = [one for one in self.get(NOSPACE) if one.memberID in self._automatic]
        self._store.set_meta(_ALARMS, rpc_pb2.AlarmResponse(alarms=self.get()).SerializeToString())
        self._store.set_meta(_AUTOMATIC, rpc_pb2.AlarmResponse(alarms=automatic).SerializeToString())

    def forget(self) -> None:
        """Remove all alarms: the members they belong to no longer exist."""
        self._on.clear()
        self._automatic.clear()
        self._save()

    def drop_removed(self, removed: Container[int]) -> None:
        """Drop the automatic alarms of removed members, which can no longer clear them."""
        for member in [member for member in self._automatic if member in removed]:
            self._automatic.remove(member)
            self._on.remove((NOSPACE, member))
            self._save()

    def get(self, kind: rpc_pb2.AlarmType = NONE) -> list[rpc_pb2.AlarmMember]:
        """Return the alarms of one kind, or all of them, ordered by kind and member."""
        on = sorted(self._on)
        return [rpc_pb2.AlarmMember(memberID=member, alarm=alarm) for alarm, member in on if kind in (NONE, alarm)]

    def names(self) -> Sequence[str]:
        """Return the names of the active kinds, or the number of a kind that this version does not know."""
        return [enum_name(rpc_pb2.AlarmType.DESCRIPTOR, alarm) for alarm in sorted({alarm for alarm, _ in self._on})]

    def texts(self) -> Sequence[str]:
        """Return each alarm in etcd's text form."""
        kinds = rpc_pb2.AlarmType.DESCRIPTOR
        return [f"memberID:{member} alarm:{enum_name(kinds, alarm)}" for alarm, member in sorted(self._on)]

    def is_on(self, kind: rpc_pb2.AlarmType, member: int) -> bool:
        """Whether this alarm is active for this member."""
        return (kind, member) in self._on

    @property
    def refuses_puts(self) -> bool:
        """Whether NOSPACE is active for any member, and CORRUPT, whose error comes first, is not."""
        return bool(self._on) and {alarm for alarm, _ in self._on} & {NOSPACE, CORRUPT} == {NOSPACE}

    def is_automatic(self, member: int) -> bool:
        """Whether this member has a NOSPACE alarm that it may clear."""
        return member in self._automatic

    def apply_proposal(self, proposal: log_pb2.Proposal, removed: Container[int]) -> bytes:
        """Apply a proposal, given the IDs of the `removed` members. Return the encoded response without its header."""
        request = proposal.alarm
        # `caller.member` can be trusted: the member that receives a request fills it in, not the client.
        if proposal.caller.member and request.alarm == NOSPACE:
            alarms = [] if request.memberID in removed else self._apply_automatic(request)
        else:
            alarms = self.apply(request)
        return rpc_pb2.AlarmResponse(alarms=alarms).SerializeToString()

    def _apply_automatic(self, request: rpc_pb2.AlarmRequest) -> list[rpc_pb2.AlarmMember]:
        # Leave an operator's alarm alone. It may have been raised after the member made this proposal.
        if self.is_on(NOSPACE, request.memberID) and not self.is_automatic(request.memberID):
            return []
        return self.apply(request, automatic=True)

    def apply(self, request: rpc_pb2.AlarmRequest, *, automatic: bool = False) -> list[rpc_pb2.AlarmMember]:
        """Apply a request and return the alarms it concerns. Disarming an inactive alarm concerns none.

        `automatic` marks a NOSPACE alarm that the request raises. Without it, an active alarm loses that mark.
        """
        alarm = request.alarm, request.memberID
        if request.action == GET:
            return self.get(request.alarm)
        if request.action == ACTIVATE and request.alarm != NONE:
            self._on.add(alarm)
        elif request.action == DEACTIVATE and alarm in self._on:
            self._on.remove(alarm)
        else:
            return []
        if request.alarm == NOSPACE:
            if automatic and request.action == ACTIVATE:
                self._automatic.add(request.memberID)
            else:
                self._automatic.discard(request.memberID)
        self._save()
        return [rpc_pb2.AlarmMember(memberID=request.memberID, alarm=request.alarm)]

    def check(self, name: str, proposal: log_pb2.Proposal) -> None:
        """Refuse an operation that an alarm forbids, before it changes anything.

        Raises:
            NoSpace: the NOSPACE alarm is active, and the operation contains a put or grants a lease.
            Corrupt: the CORRUPT alarm is active, and the operation is a write.
        """
        if self._on:
            finish(self.check_task(name, proposal))

    def check_task(self, name: str, proposal: log_pb2.Proposal) -> Task[None]:
        """Like `check`, for a transaction that may be large."""
        kinds = {alarm for alarm, _ in self._on}
        if CORRUPT in kinds and name in _WRITES:
            raise errors.Corrupt
        if NOSPACE in kinds and name in ("put", "lease_grant"):
            raise errors.NoSpace
        if NOSPACE in kinds and name == "txn" and (yield from has_put(proposal.txn)):
            raise errors.NoSpace
