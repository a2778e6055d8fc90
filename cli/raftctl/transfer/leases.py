"""Calls about the many leases of an export or an import."""

from collections.abc import Callable, Iterable
lazy from concurrent.futures import ThreadPoolExecutor

from raftkv.client.internal import Connections
from raftkv.client.rpcs import LEASE_TIME_TO_LIVE
from raftkv.pb.rpc_pb2 import LeaseTimeToLiveRequest

CONCURRENT_CALLS = 32
"""Maximum calls in flight. The API has no request for several leases."""


def for_each[T](call: Callable[[int], T], leases: Iterable[int]) -> dict[int, T]:
    """Return the result of a call for each lease. The calls are made concurrently."""
    if not (wanted := list(leases)):
        return {}
    pool = ThreadPoolExecutor(CONCURRENT_CALLS)
    try:
        return dict(zip(wanted, pool.map(call, wanted), strict=True))
    finally:
        # After Ctrl-C or an error, closing the client ends the calls in flight.
        pool.shutdown(wait=False, cancel_futures=True)


def remaining(connections: Connections, lease: int) -> int:
    """Return the seconds that a lease has left; 0 if it has ended."""
    return max(connections.call(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease)).TTL, 0)
