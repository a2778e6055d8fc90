"""The stream that renews all leases of a client, and how the client detects that a lease is lost.

A client may rely on a lease until its TTL has passed since it *sent* the last successful renewal. The time of the
response proves nothing, because the response may have been delayed. After that time the lease counts as lost, even if
it still exists on the server.
"""

import contextlib
import heapq
import itertools
import math
import time
from collections import deque
from dataclasses import replace
from typing import NamedTuple

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.connections import AsyncConnections
from raftkv.client._async.runtime import Signal
from raftkv.client._async.shared_stream import AsyncSharedStream
from raftkv.client._async.transport import BidiStream
from raftkv.client.errors import ClientError, Unavailable
from raftkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest
from raftkv.protocol.status import Code

MIN_RENEWAL_TIMEOUT_SECONDS = 1.0
MAX_RENEWAL_TIMEOUT_SECONDS = 3.0
"""Bounds of the renewal timeout, which is a third of the TTL. After it, unanswered renewals go to another endpoint."""
FIRST_RESPONSE_SECONDS = 0.25
"""Maximum time for which the first renewal on a stream holds back the others."""
MAX_ROUNDS = 3
"""Maximum number of extensions of the renewal timeout. It grows whenever all endpoints in turn have timed out."""
EXPIRED = "it was not renewed in time"
GONE = "it has expired or was revoked"

_REVOKE_AGAIN = replace(rpcs.LEASE_REVOKE, repeatable=True)


async def revoke(connections: AsyncConnections, lease_id: int, timeout: float) -> None:
    """Revoke a lease within `timeout` seconds, unless it has ended already."""
    with contextlib.suppress(errors.LeaseNotFound):
        await connections.call(_REVOKE_AGAIN, LeaseRevokeRequest(ID=lease_id), timeout)


class _Renewal(NamedTuple):
    lease: Validity
    sent_at: float


class Validity:
    """How long one lease can be relied on. Times are in seconds on the monotonic clock.

    Invariants:
    1. Once `loss` has returned a reason, it always returns that reason.
    """

    def __init__(self, lease_id: int, ttl: int, sent: float) -> None:
        """Begin the TTL at the time when the request for the grant was sent."""
        self.id = lease_id
        self.ttl = ttl
        self.until = sent + ttl
        self.changed = Signal()
        """Notified when the lease is lost before `until`."""
        self._loss = ""

    @property
    def due(self) -> float:
        """Time of the next renewal, after a third of the TTL."""
        return self.until - self.ttl * 2 / 3

    def loss(self) -> str:
        """Return why the lease is lost; empty if it is not."""
        if not self._loss and time.monotonic() >= self.until:
            self._loss = EXPIRED
        return self._loss

    def renewed(self, ttl: int, sent: float) -> None:
        """Record the response to a renewal that was sent at this time. A TTL of 0 means that the lease is gone."""
        if ttl <= 0:
            self.lose(GONE)
        elif not self.loss():
            self.until = max(self.until, sent + ttl)

    def lose(self, reason: str) -> None:
        """Record that the lease is lost, unless it is already."""
        self._loss = self.loss() or reason
        self.changed.notify()


class AsyncLeaseStream(AsyncSharedStream[LeaseKeepAliveRequest, LeaseKeepAliveResponse]):
    """Renews leases when they are due. Any task may call the public methods."""

    def __init__(self, connections: AsyncConnections) -> None:
        super().__init__(connections, rpcs.LEASE_KEEP_ALIVE, "raftkv-leases")
        self._leases: set[Validity] = set()
        self._schedule: list[tuple[float, int, Validity]] = []
        """Heap of the next renewals. Leases that were removed are skipped when they are due."""
        self._order = itertools.count()
        self._unanswered: deque[_Renewal] = deque()
        """The renewals on the stream, in order."""
        self._answered_at = 0.0
        self._renewal_timeout = MAX_RENEWAL_TIMEOUT_SECONDS
        """Seconds for which the shortest lease in `_unanswered` can wait."""
        self._timeouts = 0
        """Number of streams that were given up since the last response."""
        self._works = False
        """Whether the current stream has answered a renewal, or was ended by one."""

    def add(self, lease: Validity) -> None:
        """Renew a lease until it is lost or removed."""
        self.post(lambda: self._add(lease))
        self._start()

    def remove(self, lease: Validity) -> None:
        """Stop renewing a lease. A finalizer may call this."""
        self.post(lambda: self._remove(lease))

    def is_behind(self) -> bool:
        """Return whether a renewal is due or unanswered."""
        now = time.monotonic()
        return any(lease.due <= now and not lease.loss() for lease in tuple(self._leases))

    def _add(self, lease: Validity) -> None:
        self._leases.add(lease)
        self._plan(lease, lease.due)

    def _remove(self, lease: Validity) -> None:
        self._leases.discard(lease)
        if len(self._schedule) > 2 * len(self._leases):
            self._schedule = sorted((at, order, one) for at, order, one in self._schedule if one in self._leases)

    def _plan(self, lease: Validity, due: float) -> None:
        if lease.loss():
            self._remove(lease)
        elif lease in self._leases:
            heapq.heappush(self._schedule, (due, next(self._order), lease))

    def _in_use(self) -> bool:
        return bool(self._leases)

    def _send_at(self) -> float:
        """Return the time at which the next renewal is sent."""
        due = math.inf
        if self._schedule:
            due, _, _ = self._schedule[0]
        if self._works or not self._unanswered:
            return due
        # Send one renewal until the stream works: grpcio loses the server's error if it arrives during a write. But
        # that renewal may be waiting for a stalled disk, which the others do not need.
        return max(due, self._unanswered[0].sent_at + FIRST_RESPONSE_SECONDS)

    def _due(self) -> float:
        return min(self._send_at(), self._give_up_at())

    def _give_up_at(self) -> float:
        """Return the time at which the member counts as frozen, unless it answers before."""
        if not self._unanswered:
            return math.inf
        # If every member times out, the cluster is slow rather than frozen, so wait longer in each round.
        rounds = self._timeouts // len(self.connections.rotation.targets)
        return max(self._unanswered[0].sent_at, self._answered_at) + self._renewal_timeout * (
            1 + min(rounds, MAX_ROUNDS)
        )

    async def _work(self, stream: BidiStream[LeaseKeepAliveRequest, LeaseKeepAliveResponse]) -> None:
        now = time.monotonic()
        if now >= self._give_up_at():
            self._timeouts += 1
            self._failed(Unavailable(Code.DEADLINE_EXCEEDED, f"no response from {self._target} in time"))
            return
        while self._send_at() <= now:
            _, _, lease = heapq.heappop(self._schedule)
            if lease.loss():
                self._remove(lease)
            elif lease in self._leases:
                longest = self._renewal_timeout if self._unanswered else MAX_RENEWAL_TIMEOUT_SECONDS
                self._renewal_timeout = min(max(lease.ttl / 3, MIN_RENEWAL_TIMEOUT_SECONDS), longest)
                self._unanswered.append(_Renewal(lease, now))
                stream.send(LeaseKeepAliveRequest(ID=lease.id))

    def _received(self, response: LeaseKeepAliveResponse) -> None:
        self._succeeded()
        self._answered_at, self._works, self._timeouts = time.monotonic(), True, 0
        # A renewal that waits for the log may be overtaken, and a proxy may reorder any.
        for index, (lease, sent) in enumerate(self._unanswered):
            if lease.id == response.ID:
                del self._unanswered[index]
                lease.renewed(response.TTL, sent)
                self._plan(lease, lease.due)
                return

    def _refused(self, error: ClientError) -> None:
        # The server has refused the first unanswered renewal, which ends the stream. Postpone that lease, so that the
        # others are renewed before it ends the next stream.
        if self._unanswered:
            lease, _ = self._unanswered.popleft()
            self._plan(lease, time.monotonic() + lease.ttl / 4)
            self._works = True

    def _pause(self) -> float:
        # Reopen a working stream at once. Each denied renewal ends a stream, so pauses could add up until other leases
        # expire.
        return 0.0 if self._works else super()._pause()

    def _failed(self, error: ClientError) -> None:
        super()._failed(error)
        for lease in [lease for lease in self._leases if lease.loss()]:
            self._remove(lease)

    def _reset(self) -> None:
        # Reschedule the unanswered renewals. The first one goes last, because it may be what ended the stream.
        now = time.monotonic()
        for index, (lease, _) in enumerate(self._unanswered):
            self._plan(lease, lease.due if index else now)
        self._unanswered.clear()
        self._works = False

    def _ended(self) -> None:
        for lease in self._leases:
            lease.lose(self.connections.ended)
