"""The Python client: `Client` for threads, `AsyncClient` for asyncio. docs/client.md is the guide.

Import all classes from this package. Its public modules are:

- `codecs`: conversions between values and stored bytes.
- `errors`: the errors of the client, and what each says about the outcome of a request.
- `rpcs`: the RPCs of etcd, for raw calls.

In the examples, `client` is a client of an empty store, and the comment after a `print` is its output.
"""

# The rest of raftkv reaches the private modules only through `internal`:
#   _async     the asyncio client, in which all logic is written
#   _sync      the blocking client, generated from it
#   _core      what both share: requests, failover and settings
#   _process   forks, signals and greenlets
#   _results   the types that reads and watches return

lazy from raftkv.client import codecs, errors, rpcs  # noqa: F401
lazy from raftkv.client._async.admin import AsyncAdmin
lazy from raftkv.client._async.auth import AsyncAuth
lazy from raftkv.client._async.client import AsyncClient
lazy from raftkv.client._async.lease import AsyncLease
lazy from raftkv.client._async.namespace import AsyncNamespace
lazy from raftkv.client._async.recipes.election import AsyncElection, AsyncTerm
lazy from raftkv.client._async.recipes.lock import AsyncHeldLock, AsyncLock
lazy from raftkv.client._async.recipes.mirror import AsyncMirror
lazy from raftkv.client._async.recipes.registration import AsyncRegistration
lazy from raftkv.client._async.stm import AsyncTransaction
lazy from raftkv.client._async.watch import AsyncWatch
lazy from raftkv.client._core.cluster import Alarm, AuthStatus, KeyHash, Member, Permission, Snapshot, Status
lazy from raftkv.client._core.conditions import BoundKey, Condition, Key
lazy from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put, Txn, TxnResult
lazy from raftkv.client._core.scope import NO_END
lazy from raftkv.client._core.tls import ClientTls
lazy from raftkv.client._core.view import MirrorView
lazy from raftkv.client._results import Batch, Event, Header, Item, LeaseInfo, Range
lazy from raftkv.client._sync.admin import Admin
lazy from raftkv.client._sync.auth import Auth
lazy from raftkv.client._sync.client import Client
lazy from raftkv.client._sync.lease import Lease
lazy from raftkv.client._sync.namespace import Namespace
lazy from raftkv.client._sync.recipes.election import Election, Term
lazy from raftkv.client._sync.recipes.lock import HeldLock, Lock
lazy from raftkv.client._sync.recipes.mirror import Mirror
lazy from raftkv.client._sync.recipes.registration import Registration
lazy from raftkv.client._sync.stm import Transaction
lazy from raftkv.client._sync.watch import Watch
lazy from raftkv.client.codecs import Codec
lazy from raftkv.client.errors import (
    ClientError,
    Closed,
    Conflict,
    DecodeError,
    LeadershipLost,
    LeaseLost,
    LockLost,
    Lost,
    NotConnected,
    OutcomeUnknown,
    Refused,
    Unavailable,
    WatchCompacted,
)

__all__ = [
    "NO_END",
    "Admin",
    "Alarm",
    "AsyncAdmin",
    "AsyncAuth",
    "AsyncClient",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncNamespace",
    "AsyncRegistration",
    "AsyncTerm",
    "AsyncTransaction",
    "AsyncWatch",
    "Auth",
    "AuthStatus",
    "Batch",
    "BoundKey",
    "Client",
    "ClientError",
    "ClientTls",
    "Closed",
    "Codec",
    "Condition",
    "Conflict",
    "DecodeError",
    "Delete",
    "Election",
    "Event",
    "Get",
    "GetRange",
    "Header",
    "HeldLock",
    "Item",
    "Key",
    "KeyHash",
    "LeadershipLost",
    "Lease",
    "LeaseInfo",
    "LeaseLost",
    "Lock",
    "LockLost",
    "Lost",
    "Member",
    "Mirror",
    "MirrorView",
    "Namespace",
    "NotConnected",
    "Operation",
    "OutcomeUnknown",
    "Permission",
    "Put",
    "Range",
    "Refused",
    "Registration",
    "Snapshot",
    "Status",
    "Term",
    "Transaction",
    "Txn",
    "TxnResult",
    "Unavailable",
    "Watch",
    "WatchCompacted",
    "codecs",
]
