"""The table of the RPCs of the client port. A row has all the traits by which a member treats the RPC's calls.

A member does not start if an RPC has no row. Each row must name its access rule. By default a call is audited, needs a
quorum and all data, and has no privilege.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.load.policy import Priority
from raftkv.pb import rpc_pb2


class Rule(Enum):
    """What an RPC requires of its caller while authentication is enabled."""

    ANYONE = "nothing"
    USER = "an existing user"
    KEYS = "permission for all keys in the request, when it takes effect"
    EACH_REQUEST = "the same as KEYS, for each request of a stream"
    ROOT = "the role root"
    ROOT_APPLIED = "the role root, when the log entry is applied"
    ROOT_TO_CHANGE = "the same as ROOT_APPLIED for changes, an existing user otherwise"
    ROOT_OR_SELF = "the role root, unless the request is about the caller itself"


class Retry(Enum):
    """What etcd's Go client does if a member refuses a call."""

    REPEAT = "repeats it, up to 100 times"
    RESUME = "opens the stream again, at once and without limit"
    NEVER = "gives up"


def _always(request: bytes) -> bool:
    return True


def _never(request: bytes) -> bool:
    return False


def _if_serializable(request: bytes) -> bool:
    return rpc_pb2.RangeRequest.FromString(request).serializable


def _if_only_serializable_reads(request: bytes) -> bool:
    txn = rpc_pb2.TxnRequest.FromString(request)
    return all(op.request_range.serializable for ops in (txn.success, txn.failure) for op in ops)


def _unless_linearizable(request: bytes) -> bool:
    return not rpc_pb2.MemberListRequest.FromString(request).linearizable


class Traits(NamedTuple):
    """A row of the table."""

    access: Rule
    audited: bool = True
    """Whether its calls are audited, and logged if they are slow. False only for RPCs that access no user data."""
    relayed: bool = False
    """Whether Relay passes it on, because it is about the member that receives it."""
    local: Callable[[bytes], bool] = _never
    """Whether an encoded request needs no quorum, so that a draining member serves it."""
    learner: Callable[[bytes], bool] = _never
    """Whether a learner serves an encoded request."""
    go_retry: Retry = Retry.REPEAT
    waits: bool = True
    """Whether it waits for a member to catch up. False if operators or probes need it while there is no quorum."""
    needs_data: bool = True
    """False if any replica answers it, even one without the cluster's data."""
    saves_history: bool = False
    """Whether an operator needs it to save the history of a superseded member."""
    priority: Priority | None = None
    """URGENT if it has `overtakes`, or frees memory. LOCK if it may never end, and so could keep out an Unlock."""
    overtakes: bool = False
    """Whether it uses `URGENT_STREAMS`. A delay would cost clients their leases, or load balancers their targets."""
    long: bool = False
    """Whether it is slow by nature, like hashing a password, so that its duration is not logged."""
    key: tuple[int, ...] = ()
    """The field numbers that lead to the key in its request, for Top and the log."""
    json: str | None = ""
    """Its path in the JSON gateway, if it is one of etcd's RPCs. Empty: derived from its name. None: it has none."""


_SERVICES = {
    "etcdserverpb.KV": {
        "Range": Traits(Rule.KEYS, local=_if_serializable, learner=_if_serializable, key=(1,)),
        "RangeStream": Traits(Rule.KEYS, local=_if_serializable, go_retry=Retry.NEVER, key=(1,), json=None),
        "Put": Traits(Rule.KEYS, key=(1,)),
        "DeleteRange": Traits(Rule.KEYS, priority=Priority.URGENT, key=(1,)),
        "Txn": Traits(Rule.KEYS, local=_if_only_serializable_reads),
        "Compact": Traits(Rule.ROOT_APPLIED, priority=Priority.URGENT, long=True, json="/v3/kv/compaction"),
    },
    "etcdserverpb.Watch": {
        "Watch": Traits(Rule.EACH_REQUEST, go_retry=Retry.RESUME, json="/v3/watch"),
    },
    "etcdserverpb.Lease": {
        "LeaseGrant": Traits(Rule.USER),
        "LeaseRevoke": Traits(Rule.KEYS, priority=Priority.URGENT, overtakes=True),
        "LeaseKeepAlive": Traits(Rule.EACH_REQUEST, go_retry=Retry.RESUME, priority=Priority.URGENT, overtakes=True),
        "LeaseTimeToLive": Traits(Rule.KEYS),
        "LeaseLeases": Traits(Rule.KEYS, local=_always),
    },
    "v3lockpb.Lock": {
        "Lock": Traits(Rule.KEYS, priority=Priority.LOCK, long=True, key=(1,)),
        "Unlock": Traits(Rule.KEYS, key=(1,)),
    },
    "v3electionpb.Election": {
        "Campaign": Traits(Rule.KEYS, priority=Priority.LOCK, long=True, key=(1,)),
        "Proclaim": Traits(Rule.KEYS, key=(1, 1)),
        "Leader": Traits(Rule.KEYS, key=(1,)),
        "Observe": Traits(Rule.KEYS, go_retry=Retry.NEVER, priority=Priority.LOCK, long=True, key=(1,)),
        "Resign": Traits(Rule.KEYS, key=(1, 1)),
    },
    "etcdserverpb.Cluster": {
        "MemberAdd": Traits(Rule.ROOT),
        "MemberRemove": Traits(Rule.ROOT),
        "MemberUpdate": Traits(Rule.ROOT),
        "MemberList": Traits(Rule.USER, local=_unless_linearizable, waits=False),
        "MemberPromote": Traits(Rule.ROOT),
    },
    "etcdserverpb.Maintenance": {
        "Alarm": Traits(Rule.ROOT_TO_CHANGE, relayed=True),
        "Status": Traits(Rule.USER, relayed=True, local=_always, learner=_always, waits=False, needs_data=False),
        "Defragment": Traits(Rule.ROOT, relayed=True, local=_always, long=True),
        "Hash": Traits(Rule.ROOT, local=_always, long=True),
        "HashKV": Traits(Rule.ROOT, relayed=True, local=_always, long=True),
        "Snapshot": Traits(
            Rule.ROOT, local=_always, learner=_always, go_retry=Retry.NEVER, saves_history=True, long=True
        ),
        "MoveLeader": Traits(
            Rule.ROOT, relayed=True, local=_always, long=True, json="/v3/maintenance/transfer-leadership"
        ),
        "Downgrade": Traits(Rule.ROOT),
    },
    "etcdserverpb.Auth": {
        "AuthEnable": Traits(Rule.ROOT_APPLIED),
        "AuthDisable": Traits(Rule.ROOT_APPLIED),
        # Clients ask AuthStatus to find out whether they have to log in.
        "AuthStatus": Traits(Rule.ANYONE),
        "Authenticate": Traits(Rule.ANYONE, saves_history=True, long=True),
        "UserAdd": Traits(Rule.ROOT_APPLIED, long=True),
        "UserGet": Traits(Rule.ROOT_OR_SELF),
        "UserList": Traits(Rule.ROOT),
        "UserDelete": Traits(Rule.ROOT_APPLIED),
        "UserChangePassword": Traits(Rule.ROOT_APPLIED, long=True, json="/v3/auth/user/changepw"),
        "UserGrantRole": Traits(Rule.ROOT_APPLIED, json="/v3/auth/user/grant"),
        "UserRevokeRole": Traits(Rule.ROOT_APPLIED, json="/v3/auth/user/revoke"),
        "RoleAdd": Traits(Rule.ROOT_APPLIED),
        "RoleGet": Traits(Rule.ROOT_OR_SELF),
        "RoleList": Traits(Rule.ROOT),
        "RoleDelete": Traits(Rule.ROOT_APPLIED),
        "RoleGrantPermission": Traits(Rule.ROOT_APPLIED, json="/v3/auth/role/grant"),
        "RoleRevokePermission": Traits(Rule.ROOT_APPLIED, json="/v3/auth/role/revoke"),
    },
    "raftkvpb.Backup": {
        "Timeline": Traits(Rule.USER),
    },
    "raftkvpb.Members": {
        "Reconcile": Traits(Rule.ROOT, long=True),
        "Relay": Traits(Rule.USER, local=_always, learner=_always, waits=False, long=True),
        "Top": Traits(Rule.ROOT, relayed=True, local=_always, learner=_always, waits=False, long=True),
    },
    # gRPC's own services do not pass `call_checks`.
    "grpc.health.v1.Health": {
        "Check": Traits(
            Rule.ANYONE, audited=False, waits=False, needs_data=False, priority=Priority.URGENT, overtakes=True
        ),
        "List": Traits(Rule.ANYONE, audited=False, waits=False, needs_data=False),
        "Watch": Traits(Rule.ANYONE, audited=False, waits=False, needs_data=False, priority=Priority.LOCK),
    },
    "grpc.reflection.v1.ServerReflection": {
        "ServerReflectionInfo": Traits(Rule.ANYONE, audited=False, needs_data=False),
    },
    "grpc.reflection.v1alpha.ServerReflection": {
        "ServerReflectionInfo": Traits(Rule.ANYONE, audited=False, needs_data=False),
    },
}
RPCS: Final = {f"/{service}/{name}": traits for service, rows in _SERVICES.items() for name, traits in rows.items()}
"""The traits of each RPC, by its path."""

# For the transport, which does not know the table
URGENT_CALLS: Final = frozenset(path for path, traits in RPCS.items() if traits.priority is Priority.URGENT)
LOCK_CALLS: Final = frozenset(path for path, traits in RPCS.items() if traits.priority is Priority.LOCK)
OVERTAKING_CALLS: Final = frozenset(path for path, traits in RPCS.items() if traits.overtakes)

# Paths that other modules treat as special cases
RANGE: Final = "/etcdserverpb.KV/Range"
TXN: Final = "/etcdserverpb.KV/Txn"
WATCH: Final = "/etcdserverpb.Watch/Watch"
GRANT: Final = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
STATUS: Final = "/etcdserverpb.Maintenance/Status"
SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"


def check_rows(paths: Iterable[str]) -> None:
    """Raise RuntimeError, which prevents the start of the member, if an RPC has no row."""
    if missing := sorted(set(paths) - RPCS.keys()):
        raise RuntimeError(f"raftkv/server/rpcs.py has no row for {', '.join(missing)}")


def is_local(path: str, request: bytes) -> bool:
    """Return whether a call with this encoded request needs no quorum."""
    try:
        return RPCS[path].local(request)
    except DecodeError:
        # Any other member would refuse a malformed request too.
        return True
