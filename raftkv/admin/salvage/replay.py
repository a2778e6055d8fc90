"""Applies the log to the copy of a damaged store, one operation at a time.

`ReplicatedState` applies every operation whose outcome is known. Any other operation is *undecided*: it is skipped, and
everything that it may have changed is in doubt from then on, until a later write replaces it.

An entry that is not known to be committed is applied too: if a later entry was committed, then so was this one. But the
keys that it changes are left out, because either state may be the true one.
"""

from collections.abc import Iterable

from raftkv import errors
from raftkv.admin.salvage.doubts import Doubt, Doubts, Write, WriteEffects, all_puts
from raftkv.admin.salvage.report import SalvageReport, Undecided
from raftkv.backup.snapshot.conversion import ALL_KEYS
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import Entry, EntryKind, NodeId
from raftkv.replica.state.entries import Proposal, decode_proposals
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import Caller
from raftkv.store.engine import AUTH, LEASES, Journal
from raftkv.store.mvcc.interval import interval

_KEY_OPERATIONS = ("put", "delete_range", "txn")
_ENDS_LEASES = ("lease_revoke", "lease_expiry")
_UNCOMMITTED = "this member does not know whether the entry was committed"


class SalvageReplay:
    """Applies log entries to the copied store, and keeps the doubts and the report up to date."""

    def __init__(self, doubts: Doubts, report: SalvageReport, *, member: NodeId, commit: int) -> None:
        """Create a state machine on the copied store.

        Args:
            doubts: the store, and what is unknown about it.
            report: receives the undecided operations and the missing keys.
            member: the ID of the member that wrote the log.
            commit: the highest index that counts as committed.
        """
        self._doubts = doubts
        self._store = store = doubts.store
        self._report = report
        self._member = member
        self._commit = commit
        self.state = ReplicatedState(store, Membership(store))
        """The real state machine. Each operation is applied as an entry of its own, so its index is not the log's."""
        self._entry = Entry(0, 0, EntryKind.NORMAL, b"")
        self._committed = True

    def apply(self, entry: Entry) -> None:
        """Apply the next entry.

        Raises:
            OfflineError: it changes users or roles, but may not be committed.
            UnknownEntry: a newer version of raftkv wrote it.
        """
        self._entry = entry
        # A sole voter commits whatever is durable in its log, and may acknowledge it before it records that.
        self._committed &= entry.index <= self._commit or self.state.membership.conf_state.voters == (self._member,)
        if entry.kind is EntryKind.CONF_CHANGE or not entry.data:
            self._run(entry.data)
            return
        for proposal in decode_proposals(entry.data):
            if proposal.operation in _KEY_OPERATIONS:
                self._write(proposal)
            elif proposal.operation in _ENDS_LEASES:
                self._end_leases(proposal)
            elif proposal.operation == "lease_grant":
                self._grant(proposal)
            else:
                self._run_proposal(proposal)

    # The real state machine

    def _run(self, data: bytes) -> Journal:
        backend = self._store.backend
        backend.begin_journal()
        finish(self.state.apply(Entry(self._entry.term, self.state.index + 1, self._entry.kind, data)))
        journal = backend.end_journal()
        assert journal is not None
        return journal

    def _run_proposal(self, proposal: Proposal) -> Journal:
        journal = self._run(log_pb2.Batch(proposals=[proposal.message]).SerializeToString())
        if self._committed:
            return journal
        tables = {table for table, *_ in journal.tables}
        if AUTH in tables:
            raise OfflineError(
                f"entry {self._entry.index} changes users or roles, but {_UNCOMMITTED}: salvage another member, or "
                "use --assume-committed"
            )
        if journal.keys or (LEASES in tables and proposal.operation != "lease_checkpoints"):
            self._list(proposal, _UNCOMMITTED, journal.keys)
        return journal

    def _check_allowed(self, proposal: Proposal) -> str:
        """Return why it is unknown whether permissions allow a proposal; empty if they do.

        Raises:
            StatusError: permissions or alarms refuse it.
        """
        state, name, message = self.state, proposal.operation, proposal.message
        state.alarms.check(name, message)
        if not state.auth.enabled and message.caller.needs_auth:
            raise errors.AuthenticationOff
        if not state.auth.enabled or message.caller.member:
            return ""
        uses_lease = name == "lease_revoke" or any(put.lease for put in all_puts(proposal))
        caller = Caller(message.caller.user, message.caller.revision)
        if uses_lease and self._doubts.attachments and not state.auth.permissions(caller).may_write(ALL_KEYS):
            return "its user needs permission for all keys of a lease, and those are unknown"
        finish(state.authorizer.check_proposal(name, message))
        return ""

    # Operations

    def _write(self, proposal: Proposal) -> None:
        doubts, store = self._doubts, self._store
        try:
            unknown_permission = self._check_allowed(proposal)
        except StatusError:
            return
        plan = doubts.plan(proposal.request)
        if not plan.writes:
            return
        if reason := plan.undecided or unknown_permission:
            self._skip(proposal, reason, [key for write in plan.writes for key in self._keys_of(write)])
            return
        changes, before = self._doubts_after(plan), store.revision
        deletions = [write for write in plan.writes if isinstance(write, rpc_pb2.DeleteRangeRequest)]
        only_deletes = len(deletions) == len(plan.writes)
        may_find_more = only_deletes and any(
            doubts.touches(one.key, one.range_end, Doubt.EXISTENCE) for one in deletions
        )
        for sub, key in enumerate(self._run_proposal(proposal).keys):
            if Doubt.VALUE in changes.get(key, Doubt.NONE):
                doubts.placeholders[store.revision, sub] = key
        if store.revision > before or (only_deletes and not plan.reads_history):
            self._settle(changes.items())
        if may_find_more:
            self._lose_count(before + 1)

    def _doubts_after(self, plan: WriteEffects) -> dict[bytes, Doubt]:
        """Return the new doubt of each key that the writes of a decided plan affect, if they succeed."""
        doubts = self._doubts
        changes: dict[bytes, Doubt] = {}
        for write in plan.writes:
            if isinstance(write, rpc_pb2.DeleteRangeRequest):
                changes |= dict.fromkeys(doubts.keys_in(interval(write.key, write.range_end)), Doubt.NONE)
                continue
            kept = Doubt.NUMBERS | Doubt.VALUE if write.ignore_value else Doubt.NUMBERS
            doubt = changes.get(write.key, doubts.of(write.key)) & kept
            changes[write.key] = doubt | Doubt.NUMBERS if doubts.revision else doubt
        return changes

    def _end_leases(self, proposal: Proposal) -> None:
        doubts, leases = self._doubts, self.state.leases
        named = [proposal.request.ID] if proposal.operation == "lease_revoke" else proposal.request.ids
        possible = [lease for lease in named if leases.exists(lease) or lease in doubts.leases]
        if not possible:
            return
        try:
            unknown_permission = self._check_allowed(proposal)
        except StatusError:
            return
        if unknown_permission:
            doubts.leases.update(possible)
            self._skip(proposal, unknown_permission, [key for lease in possible for key in leases.keys_of(lease)])
            return
        before = self._store.revision
        # Keys whose existence is in doubt stay in doubt. The store may attach them to the wrong lease, so their
        # deletion here proves nothing.
        certain = [key for lease in possible for key in leases.keys_of(lease) if Doubt.EXISTENCE not in doubts.of(key)]
        deleted = set(self._run_proposal(proposal).keys)
        self._settle((key, Doubt.NONE) for key in certain if key in deleted)
        if doubts.attachments:
            self._lose_count(before + len(possible))

    def _grant(self, proposal: Proposal) -> None:
        doubts, leases, lease = self._doubts, self.state.leases, proposal.request.ID
        doubts.grants |= lease in doubts.leases
        grants = leases.grants
        self._run_proposal(proposal)
        if doubts.grants and leases.grants > grants:
            doubts.leases.add(lease)
            # A new lease has keys only if they came from a snapshot of etcd without their lease.
            self._skip(proposal, "an earlier lease with an unknown end may affect it", list(leases.keys_of(lease)))

    # Bookkeeping

    def _keys_of(self, write: Write) -> list[bytes]:
        """Return the keys that a write may change."""
        if isinstance(write, rpc_pb2.PutRequest):
            return [write.key]
        request = rpc_pb2.RangeRequest(key=write.key, range_end=write.range_end, keys_only=True)
        stored = rpc_pb2.RangeResponse.FromString(b"".join(self._store.range(request))).kvs
        return [kv.key for kv in stored] + self._doubts.keys_in(interval(write.key, write.range_end))

    def _skip(self, proposal: Proposal, reason: str, keys: list[bytes]) -> None:
        """Leave a proposal undecided, and put the keys that it may have changed in doubt."""
        for key in keys:
            self._doubts.set(key, Doubt.ALL)
        self._doubts.attachments = True
        self._lose_count(self._store.revision + 1)
        self._list(proposal, reason, keys)

    def _list(self, proposal: Proposal, reason: str, keys: list[bytes]) -> None:
        index, report = self._entry.index, self._report
        report.undecided.append(Undecided(index, proposal.operation, reason, sorted(set(keys))))
        for key in keys:
            report.missing_keys.setdefault(key, f"the {proposal.operation} in entry {index} may have changed it")

    def _settle(self, changes: Iterable[tuple[bytes, Doubt]]) -> None:
        """Record the doubts of keys after a decided operation."""
        for key, doubt in changes:
            self._doubts.set(key, doubt)
            if self._committed and Doubt.VALUE not in doubt:
                self._report.missing_keys.pop(key, None)

    def _lose_count(self, highest: int) -> None:
        """Put the revision in doubt, and raise it to the highest that is possible, so that none is used twice."""
        self._doubts.revision = True
        self._store.skip_revisions(max(0, highest - self._store.revision))
