"""The Python client: `Client` for threads, `AsyncClient` for asyncio. Their errors are in `raftkv.client.errors`."""

from raftkv.client.aio import AsyncClient
from raftkv.client.election import AsyncElection
from raftkv.client.errors import ClientError, NotConnected, OutcomeUnknown, Refused, Unavailable
from raftkv.client.lease import AsyncLease, LeaseLost
from raftkv.client.lock import AsyncLock, QueuePlaceLost
from raftkv.client.stm import AsyncTransaction
from raftkv.client.sync import Client, Election, Lease, Lock, Transaction, Watch
from raftkv.client.watch import AsyncWatch, WatchCompacted

__all__ = [
    "AsyncClient",
    "AsyncElection",
    "AsyncLease",
    "AsyncLock",
    "AsyncTransaction",
    "AsyncWatch",
    "Client",
    "ClientError",
    "Election",
    "Lease",
    "LeaseLost",
    "Lock",
    "NotConnected",
    "OutcomeUnknown",
    "QueuePlaceLost",
    "Refused",
    "Transaction",
    "Unavailable",
    "Watch",
    "WatchCompacted",
]
