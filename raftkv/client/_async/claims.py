"""The keys that a client has in the queues of locks and elections, and their withdrawal when it is closed.

A key may be withdrawn only if no block of the program relies on it, or ever will. So the connections end first, after
which no waiter can become a holder. New connections then revoke the leases, and are closed again.
"""

import contextlib
import logging
import sys
import weakref
from collections import deque
from dataclasses import replace

from raftkv.client._async.connections import AsyncConnections
from raftkv.client._async.lease_stream import revoke
from raftkv.client._async.runtime import Background, Signal, current_owner, running_owners
from raftkv.client._core.deadline import Deadline
from raftkv.client.errors import ClientError

log = logging.getLogger("raftkv.client")

CLOSE_SECONDS = 1.8
"""Maximum time for which closing waits. It leaves a margin to the documented two seconds."""
GRACE_SECONDS = 1.0
"""The part of that time in which the blocks of other tasks can notice their loss, and end."""
MAX_REVOCATIONS = 32
"""Maximum number of concurrent revocations. etcd has no request that revokes several leases."""


class Claim:
    """The key of one waiter or holder, and whether the program may rely on it."""

    def __init__(self, connections: AsyncConnections, lease_id: int, changed: Signal) -> None:
        self.connections = connections
        self.lease_id = lease_id
        self.in_use = False
        """Whether the program may have received the holder, and has not released it."""
        self.owner: object = None
        """The task that runs the holder's block; None: there is no block."""
        self.settled = False
        """Whether a revocation was attempted. If it has failed, the lease expires."""
        self.revoked = False
        self._changed = changed
        self._loop: weakref.ref[object] | None = None

    @property
    def loop_has_ended(self) -> bool:
        """Whether the loop that received the holder has dropped its iterator."""
        return self._loop is not None and self._loop() is None

    @property
    def is_due(self) -> bool:
        """Whether to withdraw the key."""
        # In this order: a waiter sets `in_use`, and then checks the connections.
        ended = bool(self.connections.ended) and not self.connections.inherited
        return ended and not self.settled and (not self.in_use or self.loop_has_ended)

    def begin(self) -> None:
        """Record that the calling task runs a block that relies on the key."""
        self.in_use, self.owner, self._loop = True, current_owner(), None

    def detach(self) -> None:
        """Record that the program relies on the key outside a block."""
        self.owner = None

    def end_with(self, iterator: object) -> None:
        """Count the block as ended once `iterator` is freed."""
        changed = self._changed
        self._loop = weakref.ref(iterator, lambda _: changed.notify())

    def end(self) -> None:
        """Record that the program no longer relies on the key."""
        self.in_use, self.owner = False, None
        self._changed.notify()

    def settle(self, *, revoked: bool) -> None:
        """Record the outcome of a revocation."""
        self.revoked |= revoked
        self.settled = True
        self._changed.notify()


class AsyncClaims:
    """The claims of one client in one process. Any task may call the methods."""

    def __init__(self) -> None:
        self._claims: set[weakref.ref[Claim]] = set()
        self._kept: dict[Claim, Deadline] = {}
        """Claims that must outlive their holders, and the times by which their leases have expired."""
        self._withdrawals: set[Deadline] = set()
        """The calls of `withdraw` that are in progress."""
        self._changed = Signal()
        """Notified after each change of a claim."""
        self._withdrawn = Signal()
        """Notified after each group of revocations. It may have a waiter for each claim."""

    def add(self, connections: AsyncConnections, lease_id: int) -> Claim:
        """Return the claim of a new waiter."""
        claim = Claim(connections, lease_id, self._changed)
        self._claims.add(weakref.ref(claim, self._claims.discard))
        return claim

    def keep(self, claim: Claim, ttl: int) -> None:
        """Leave the revocation to a `withdraw` within `ttl` seconds, even if the holder is dropped before that."""
        self._kept[claim] = Deadline(ttl)

    def forget_expired(self) -> None:
        """Drop the kept claims whose leases have expired."""
        for claim, expiry in self._kept.copy().items():
            if not expiry.remaining:
                self._kept.pop(claim, None)

    async def withdraw(self, deadline: Deadline, grace: float) -> None:
        """Revoke the leases that are due, and those of other tasks' blocks that end within `grace` seconds."""
        # While the interpreter exits, threads do not start.
        if not self._claims or sys.is_finalizing():
            return
        others, patience = running_owners() - {current_owner()}, Deadline(grace)

        def awaits_blocks() -> bool:
            return any(claim.owner in others and not claim.settled for claim in self._all())

        try:
            self._withdrawals.add(deadline)
            while deadline.remaining:
                await self._changed.wait_for(lambda: self._due() or not awaits_blocks(), patience.at)
                if not (due := self._due()):
                    break
                await self._revoke(due, deadline)
                self._withdrawn.notify()
        finally:
            self._withdrawals.discard(deadline)
            self._withdrawn.notify()

    async def withdraw_late(self, claim: Claim) -> None:
        """Revoke the lease of a block or a wait that has ended after the client was closed."""
        deadline = Deadline(CLOSE_SECONDS)
        # Share the connections of a withdrawal in progress.
        await self._withdrawn.wait_for(lambda: claim.settled or not self._withdrawals, deadline.at)
        if not claim.settled:
            await self.withdraw(deadline, 0)

    def _all(self) -> list[Claim]:
        return [claim for reference in self._claims.copy() if (claim := reference()) is not None]

    def _due(self) -> list[Claim]:
        return [claim for claim in self._all() if claim.is_due]

    async def _revoke(self, claims: list[Claim], deadline: Deadline) -> None:
        """Revoke leases in the background, so that nothing can hold up the caller beyond the deadline."""
        connections, queue = _reopened(claims[0].connections), deque(claims)
        cause = "no response in time"

        async def work() -> None:
            nonlocal cause
            with contextlib.suppress(IndexError):
                while seconds := deadline.remaining:
                    claim, revoked = queue.popleft(), False
                    try:
                        await revoke(connections, claim.lease_id, seconds)
                        revoked = True
                    except ClientError as error:
                        cause = str(error)
                    claim.settle(revoked=revoked)

        workers = [Background("raftkv-withdrawal") for _ in claims[:MAX_REVOCATIONS]]
        try:
            for worker in workers:
                worker.start(work)
            await self._changed.wait_for(lambda: all(claim.settled for claim in claims), deadline.at)
        except RuntimeError as error:  # No thread can be started.
            cause = str(error)
        finally:
            for claim in claims:
                claim.settle(revoked=False)
            await connections.close(deadline.at)
        if failed := sum(not claim.revoked for claim in claims):
            log.warning("closing left %d lock or election key(s) to expire with their leases: %s", failed, cause)


def _reopened(ended: AsyncConnections) -> AsyncConnections:
    """Return new connections to the same members, beginning with the one that was last in use."""
    targets = tuple(dict.fromkeys((ended.rotation.current, *ended.rotation.targets)))
    return AsyncConnections(replace(ended.settings, targets=targets, follow_members=False))
