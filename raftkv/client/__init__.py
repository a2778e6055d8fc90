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

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.client import codecs
    from raftkv.client._async.admin import AsyncAdmin
    from raftkv.client._async.auth import AsyncAuth
    from raftkv.client._async.client import AsyncClient
    from raftkv.client._async.lease import AsyncLease
    from raftkv.client._async.namespace import AsyncNamespace
    from raftkv.client._async.recipes.election import AsyncElection, AsyncTerm
    from raftkv.client._async.recipes.lock import AsyncHeldLock, AsyncLock
    from raftkv.client._async.recipes.mirror import AsyncMirror
    from raftkv.client._async.recipes.registration import AsyncRegistration
    from raftkv.client._async.stm import AsyncTransaction
    from raftkv.client._async.watch import AsyncWatch
    from raftkv.client._core.cluster import Alarm, AuthStatus, KeyHash, Member, Permission, Snapshot, Status
    from raftkv.client._core.conditions import BoundKey, Condition, Key
    from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put, Txn, TxnResult
    from raftkv.client._core.scope import NO_END
    from raftkv.client._core.tls import ClientTls
    from raftkv.client._core.view import MirrorView
    from raftkv.client._results import Batch, Event, Header, Item, LeaseInfo, Range
    from raftkv.client._sync.admin import Admin
    from raftkv.client._sync.auth import Auth
    from raftkv.client._sync.client import Client
    from raftkv.client._sync.lease import Lease
    from raftkv.client._sync.namespace import Namespace
    from raftkv.client._sync.recipes.election import Election, Term
    from raftkv.client._sync.recipes.lock import HeldLock, Lock
    from raftkv.client._sync.recipes.mirror import Mirror
    from raftkv.client._sync.recipes.registration import Registration
    from raftkv.client._sync.stm import Transaction
    from raftkv.client._sync.watch import Watch
    from raftkv.client.codecs import Codec
    from raftkv.client.errors import (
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

_MODULES = {
    "_async.admin": "AsyncAdmin",
    "_async.auth": "AsyncAuth",
    "_async.client": "AsyncClient",
    "_async.lease": "AsyncLease",
    "_async.namespace": "AsyncNamespace",
    "_async.recipes.election": "AsyncElection AsyncTerm",
    "_async.recipes.lock": "AsyncHeldLock AsyncLock",
    "_async.recipes.mirror": "AsyncMirror",
    "_async.recipes.registration": "AsyncRegistration",
    "_async.stm": "AsyncTransaction",
    "_async.watch": "AsyncWatch",
    "_core.cluster": "Alarm AuthStatus KeyHash Member Permission Snapshot Status",
    "_core.conditions": "BoundKey Condition Key",
    "_core.operations": "Delete Get GetRange Operation Put Txn TxnResult",
    "_core.scope": "NO_END",
    "_core.tls": "ClientTls",
    "_core.view": "MirrorView",
    "_results": "Batch Event Header Item LeaseInfo Range",
    "_sync.admin": "Admin",
    "_sync.auth": "Auth",
    "_sync.client": "Client",
    "_sync.lease": "Lease",
    "_sync.namespace": "Namespace",
    "_sync.recipes.election": "Election Term",
    "_sync.recipes.lock": "HeldLock Lock",
    "_sync.recipes.mirror": "Mirror",
    "_sync.recipes.registration": "Registration",
    "_sync.stm": "Transaction",
    "_sync.watch": "Watch",
    "codecs": "Codec",
}
"""The names that each module defines. All others are errors."""
_HOMES = {name: module for module, names in _MODULES.items() for name in names.split()}

# Hidden from type checkers, which would otherwise accept any name.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a name on first use, so that a program loads only the client that it uses (PEP 562)."""
        if name in ("codecs", "errors", "rpcs"):
            return importlib.import_module(f"{__name__}.{name}")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = globals()[name] = getattr(importlib.import_module(f"{__name__}.{_HOMES.get(name, 'errors')}"), name)
        return found

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
