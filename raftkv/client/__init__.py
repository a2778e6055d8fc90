"""The Python client: `Client` for threads, `AsyncClient` for asyncio. docs/guides/client.md is the guide."""

from raftkv.client import codecs
from raftkv.client.aio.admin import AsyncAdmin
from raftkv.client.aio.auth import AsyncAuth
from raftkv.client.aio.client import AsyncClient
from raftkv.client.aio.election import AsyncElection, AsyncTerm
from raftkv.client.aio.job import AsyncJob
from raftkv.client.aio.lease import AsyncLease
from raftkv.client.aio.lock import AsyncHeldLock, AsyncLock
from raftkv.client.aio.mirror import AsyncMirror
from raftkv.client.aio.namespace import AsyncNamespace
from raftkv.client.aio.queue import AsyncQueue
from raftkv.client.aio.registration import AsyncRegistration
from raftkv.client.aio.stm import AsyncTransaction
from raftkv.client.aio.watch import AsyncWatch
from raftkv.client.cluster import Alarm, AuthStatus, KeyHash, Member, Permission, Snapshot, Status
from raftkv.client.codecs import Codec
from raftkv.client.conditions import Condition, Key
from raftkv.client.errors import (
    ClientError,
    Closed,
    Conflict,
    DecodeError,
    JobLost,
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
from raftkv.client.operations import Delete, Get, GetRange, Operation, Put, Txn
from raftkv.client.results import Batch, Event, Header, Item, LeaseInfo, Range, TxnResult
from raftkv.client.scope import NO_END
from raftkv.client.sync.admin import Admin
from raftkv.client.sync.auth import Auth
from raftkv.client.sync.client import Client
from raftkv.client.sync.election import Election, Term
from raftkv.client.sync.job import Job
from raftkv.client.sync.lease import Lease
from raftkv.client.sync.lock import HeldLock, Lock
from raftkv.client.sync.mirror import Mirror
from raftkv.client.sync.namespace import Namespace
from raftkv.client.sync.queue import Queue
from raftkv.client.sync.registration import Registration
from raftkv.client.sync.stm import Transaction
from raftkv.client.sync.watch import Watch
from raftkv.client.tls import ClientTls
from raftkv.client.view import MirrorView

__all__ = [
    "NO_END",
    "Admin",
    "Alarm",
    "AsyncAdmin",
    "AsyncAuth",
    "AsyncClient",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncJob",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncNamespace",
    "AsyncQueue",
    "AsyncRegistration",
    "AsyncTerm",
    "AsyncTransaction",
    "AsyncWatch",
    "Auth",
    "AuthStatus",
    "Batch",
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
    "Job",
    "JobLost",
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
    "Queue",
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
