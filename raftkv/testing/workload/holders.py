"""Clients that hold leases and locks during the scenarios, and the checks of their histories.

These clients are few and slow. A lease holder grants a lease, attaches a key, renews it for a while, reads its
remaining time, and revokes it or lets it expire. A lock holder acquires the lock with its own lease, which it usually
keeps alive, and writes under its fencing token: the create revision of the lock's key.

Clients cannot know when an entry was committed, but they know an upper bound: the moment at which any client learned of
it. When a lease ends, its keys are deleted and a watcher is notified immediately, so an early expiry is detected.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Sequence

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2, v3lock_pb2
from raftkv.testing.checkers.history import ClientOperation, History
from raftkv.testing.checkers.linearizability import FOREVER
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload.recording_client import RecordingClient

LEASERS, LOCKERS = 2, 3
PAUSE_SECONDS = 0.5
LOCK_SECONDS = 2.0
"""Maximum time to wait for the lock."""
NAME, GUARDED = b"lock", b"guarded"
LOCK = rpcs.Rpc("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest, v3lock_pb2.LockResponse)
UNLOCK = rpcs.Rpc("/v3lockpb.Lock/Unlock", v3lock_pb2.UnlockRequest, v3lock_pb2.UnlockResponse)


class RecordingHolder(RecordingClient, ABC):
    """A client that holds leases."""

    async def run(self) -> None:
        """Acquire and release leases or locks until the recorder stops."""
        async with self.client:
            while not self.recording.stopping:
                await self._pause()
                await self._hold()

    @abstractmethod
    async def _hold(self) -> None:
        """Acquire one lease or lock, and hold it for a while."""

    async def _pause(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.4, 1.6) * PAUSE_SECONDS)

    async def _grant(self) -> int:
        """Grant a lease. Return its ID, or 0 if that failed."""
        granted = await self.call("grant", rpcs.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=self.rng.choice((2, 3))))
        return granted.response.ID if granted.ok else 0

    async def _revoke(self, lease_id: int) -> None:
        await self.call("revoke", rpcs.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id))

    async def _renew(self, lease_id: int) -> bool:
        """Renew a lease once. Return False if it no longer exists."""
        renewal = await self.call("renew", rpcs.LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease_id))
        if _gone(renewal) is not None:
            return False
        if renewal.ok:
            self.recording.history.renewals.append((lease_id, renewal.invoked, renewal.response.TTL))
        return True


class LeasingClient(RecordingHolder):
    """Holds a lease with a key."""

    async def _hold(self) -> None:
        lease_id = await self._grant()
        if not lease_id:
            return
        key = b"l/%d" % self.number
        value = b"%d" % (len(self.recording.history.operations) + 1)
        await self.call("put", rpcs.PUT, rpc_pb2.PutRequest(key=key, value=value, lease=lease_id))
        for _ in range(self.rng.randrange(5)):
            await self._pause()
            if self.recording.stopping or not await self._renew(lease_id):
                return
        if self.rng.random() < 0.3:
            await self._revoke(lease_id)
        while not self.recording.stopping and await self._lives(lease_id):
            await self._pause()
        # Renew once more, so that the checker can catch a renewal that succeeds after the end of its lease. The lease
        # is gone by now, unless the recording is stopping.
        await self._renew(lease_id)

    async def _lives(self, lease_id: int) -> bool:
        """Return False if a lease no longer exists."""
        asked = await self.call("ttl", rpcs.LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id))
        return not asked.ok or asked.response.TTL != GONE


GONE = -1
"""The TTL with which a TimeToLive response reports a lease that does not exist."""


class LockingClient(RecordingHolder):
    """Acquires the lock, and writes under its fencing token."""

    async def _hold(self) -> None:
        lease_id = await self._grant()
        if not lease_id:
            return
        # Without renewals, the lease may expire while the client waits for the lock or holds it.
        keeping = asyncio.ensure_future(self._keep(lease_id)) if self.rng.random() < 0.7 else None
        try:
            locked = await self.call("lock", LOCK, v3lock_pb2.LockRequest(name=NAME, lease=lease_id), LOCK_SECONDS)
            if locked.ok:
                await self._write(locked.response.key)
        finally:
            if keeping is not None:
                keeping.cancel()
                await asyncio.gather(keeping, return_exceptions=True)
        if self.rng.random() < 0.5:
            await self._revoke(lease_id)

    async def _keep(self, lease_id: int) -> None:
        while await self._renew(lease_id):
            await self._pause()

    async def _write(self, key: bytes) -> None:
        asked = await self.call("range", rpcs.RANGE, rpc_pb2.RangeRequest(key=key))
        kvs = asked.response.kvs if asked.ok else []
        for _ in range(self.rng.randrange(1, 4)) if kvs else ():
            await self.call(
                "txn", rpcs.TXN, _fenced(key, kvs[0].create_revision, len(self.recording.history.operations) + 1)
            )
            await self._pause()
        if self.rng.random() < 0.7:
            await self.call("unlock", UNLOCK, v3lock_pb2.UnlockRequest(key=key))


def _fenced(key: bytes, token: int, number: int) -> rpc_pb2.TxnRequest:
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.EQUAL, create_revision=token)
    put = request.success.add().request_put
    put.key, put.value = GUARDED, b"%d" % number
    return request


# Checks


def known_committed_at(history: History, seen_at: dict[int, int], model: Model) -> list[int]:
    """Return an upper bound of each log entry's commit time (ns).

    The bound is the first time at which a client learned of that entry or of a later one.

    Raises:
        Violation: a response contradicts the log.
    """
    known = [FOREVER] * (model.index + 1)

    def learned(index: int, time_ns: int) -> None:
        known[index] = min(known[index], time_ns)

    for revision, time_ns in seen_at.items():
        learned(model.index_of.get(revision, 0), time_ns)
    for operation in history.operations:
        if operation.ok:
            learned(model.index_of.get(operation.response.header.revision, 0), operation.returned)
        if (gone := _gone(operation)) is not None:
            ends = model.ended.get(gone)
            if not ends:
                raise Violation(f"I16: lease {gone:x} was reported as missing, but has not ended according to the log")
            learned(ends[-1].index, operation.returned)
    for index in reversed(range(model.index)):
        known[index] = min(known[index], known[index + 1])
    return known[1:]


def left_of(operation: ClientOperation) -> rpc_pb2.LeaseTimeToLiveResponse | None:
    """Return the response to a TimeToLive request; None for other operations."""
    return operation.response if operation.kind == "ttl" else None


def is_gone(operation: ClientOperation) -> bool:
    """Return whether a TimeToLive response says that the lease does not exist."""
    left = left_of(operation)
    return left is not None and left.TTL == GONE


def _gone(operation: ClientOperation) -> int | None:
    """Return the ID of the lease that this operation found to be missing, if any."""
    left = left_of(operation)
    if left is not None:
        return left.ID if left.TTL == GONE else None
    # The response to a renewal reports a missing lease as a TTL of 0.
    missing = operation.kind == "renew" and operation.ok and operation.response.TTL <= 0
    return operation.request.ID if missing and isinstance(operation.request, rpc_pb2.LeaseKeepAliveRequest) else None


def check_left(history: History, model: Model, known: Sequence[int]) -> None:
    """Check that a lease has no time left after it has ended (I16).

    As in etcd, a leader that has been replaced may still report a lease that its successor has ended.

    Raises:
        Violation: time was reported for a lease that had ended.
    """
    for operation in history.operations:
        left = left_of(operation)
        if left is None or left.TTL == GONE:
            continue
        ends = model.ended.get(left.ID)
        if ends and not ends[-1].after_election and known[ends[-1].index - 1] < operation.invoked:
            raise Violation(f"I16: lease {left.ID:x} was reported to have {left.TTL} s left after it had ended")


def check_fenced(history: History, model: Model) -> None:
    """Check that the fencing tokens of writes under the lock never decrease (I18).

    Raises:
        Violation: a token was used after a greater one.
    """
    last_token = used_at = 0
    for revision, version in model.versions.get(GUARDED, ()):
        assert version is not None
        request = history.operations[int(version.value) - 1].request
        assert isinstance(request, rpc_pb2.TxnRequest)
        token = request.compare[0].create_revision
        if token < last_token:
            raise Violation(
                f"I18: token {token} was used at revision {revision}, after token {last_token} at revision {used_at}"
            )
        last_token, used_at = token, revision
