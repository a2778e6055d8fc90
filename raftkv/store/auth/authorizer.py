"""Authorization of requests: the permissions that each operation requires.

A caller needs permission for every key that the request reads, writes or reveals anything about. For a transaction,
this includes the compares and both branches, at any depth. A put with `prev_kv` reads the key. Revoking a lease deletes
the keys attached to it, so revoking it, renewing it or attaching a key to it requires write permission for all of them.
"""

from collections.abc import Callable, Iterable
from itertools import islice

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, OPERATION_COST, Task
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.caller import Caller
from raftkv.store.auth.permissions import Permissions
from raftkv.store.auth.store import AuthStore
from raftkv.store.mvcc.interval import Interval, interval

type LeaseKeys = Callable[[int], Iterable[bytes]]
"""Returns the keys attached to a lease, or nothing if the lease does not exist."""
type LeaseSpan = Callable[[int], Interval]
"""Returns an interval that contains all keys attached to a lease."""

_INTERNAL = frozenset({"member_attributes", "lease_expiry", "lease_checkpoints", "log_in"})
"""Operations that clients cannot request directly. `log_in` is proposed after the password has been checked."""
_FOR_ROOT = frozenset({"alarm", "compaction", "state_check", "timeline_marker", "cluster_version_confirmation"})
_KEYS_PER_UNIT = 8
"""Number of a lease's keys that are checked per unit of cost (`raftkv.load.tasks`)."""


class Authorizer:
    """Checks requests against the current users and roles.

    All checks raise UserEmpty, AuthOldRevision or PermissionDenied.
    """

    __slots__ = ("_auth", "_lease_keys", "_lease_span")

    def __init__(self, auth: AuthStore, lease_keys: LeaseKeys, lease_span: LeaseSpan) -> None:
        self._auth = auth
        self._lease_keys = lease_keys
        self._lease_span = lease_span

    def check_proposal(self, name: str, proposal: log_pb2.Proposal) -> Task[None]:
        """Check an operation that is about to be applied. No lease may change between the steps."""
        if proposal.caller.member or name in _INTERNAL:
            return
        caller = Caller(proposal.caller.user, proposal.caller.revision)
        if name == "put":
            permissions, put = self._auth.permissions(caller), proposal.put
            _put(permissions, put)
            if put.lease:
                yield from self._lease(permissions, put.lease)
        elif name == "txn":
            yield from self.check_txn(caller, proposal.txn)
        elif name == "delete_range":
            _delete_range(self._auth.permissions(caller), proposal.delete_range)
        elif name == "lease_revoke":
            yield from self._lease(self._auth.permissions(caller), proposal.lease_revoke.ID)
        elif name == "lease_grant" or (name == "alarm" and proposal.alarm.action == rpc_pb2.AlarmRequest.GET):
            self._auth.check_user(caller)
        elif name in _FOR_ROOT or name.startswith(("auth_", "user_", "role_")):
            self._auth.check_root(caller)
        else:
            # Refuse operations that were added without a rule.
            raise errors.PermissionDenied

    def check_range(self, caller: Caller, request: rpc_pb2.RangeRequest) -> None:
        """Check that the caller may read the requested range."""
        self._auth.check_read(caller, interval(request.key, request.range_end))

    def check_txn(self, caller: Caller, request: rpc_pb2.TxnRequest) -> Task[None]:
        """Check a transaction against the permissions that the caller has now."""
        return self._txn(self._auth.permissions(caller), request, set())

    def check_renewal(self, caller: Caller, lease_id: int) -> Task[None]:
        """Check that the caller may renew a lease, which keeps its keys alive. They may change between the steps."""
        permissions = self._auth.permissions(caller)
        if not permissions.may_write(self._lease_span(lease_id)):
            yield OPERATION_COST
            yield from _write_in_steps(permissions, list(self._lease_keys(lease_id)))

    def check_keys_read(self, caller: Caller, keys: Iterable[bytes]) -> None:
        """Check that the caller may read each of these keys."""
        permissions = self._auth.permissions(caller)
        for key in keys:
            _read(permissions, key)

    def _txn(self, permissions: Permissions, request: rpc_pb2.TxnRequest, leases: set[int]) -> Task[None]:
        """Check the compares and both branches. `leases` collects lease IDs, so that each is checked only once."""
        for compare in request.compare:
            _read(permissions, compare.key, compare.range_end)
            yield OPERATION_COST
        for branch in (request.success, request.failure):
            for op in branch:
                kind = op.WhichOneof("request")
                if kind == "request_range":
                    _read(permissions, op.request_range.key, op.request_range.range_end)
                elif kind == "request_put":
                    put = op.request_put
                    _put(permissions, put)
                    if put.lease and put.lease not in leases:
                        leases.add(put.lease)
                        yield from self._lease(permissions, put.lease)
                elif kind == "request_delete_range":
                    _delete_range(permissions, op.request_delete_range)
                elif kind == "request_txn":
                    yield from self._txn(permissions, op.request_txn, leases)
                else:
                    raise errors.PermissionDenied
                yield OPERATION_COST

    def _lease(self, permissions: Permissions, lease_id: int) -> Task[None]:
        """Check the keys of a lease: one by one, unless a single permitted range contains them all."""
        if not permissions.may_write(self._lease_span(lease_id)):
            yield from _write_in_steps(permissions, self._lease_keys(lease_id))


def _write_in_steps(permissions: Permissions, keys: Iterable[bytes]) -> Task[None]:
    unchecked = iter(keys)
    while some := list(islice(unchecked, _KEYS_PER_UNIT * BATCH_ITEMS)):
        if not permissions.write.covers_keys(some):
            raise errors.PermissionDenied
        yield len(some) // _KEYS_PER_UNIT


def _put(permissions: Permissions, request: rpc_pb2.PutRequest) -> None:
    _write(permissions, request.key)
    if request.prev_kv:
        _read(permissions, request.key)


def _delete_range(permissions: Permissions, request: rpc_pb2.DeleteRangeRequest) -> None:
    _write(permissions, request.key, request.range_end)
    if request.prev_kv:
        _read(permissions, request.key, request.range_end)


def _read(permissions: Permissions, key: bytes, range_end: bytes = b"") -> None:
    if not permissions.may_read(interval(key, range_end)):
        raise errors.PermissionDenied


def _write(permissions: Permissions, key: bytes, range_end: bytes = b"") -> None:
    if not permissions.may_write(interval(key, range_end)):
        raise errors.PermissionDenied
