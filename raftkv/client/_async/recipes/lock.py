"""Distributed locks, compatible with `etcdctl lock` and the Go client."""

import weakref
from typing import Any

from raftkv.client import rpcs
from raftkv.client._async.holder import AsyncHolder, oldest
from raftkv.client._async.lease import valid_ttl
from raftkv.client._async.runtime import current_owner, opens
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.owners import lock_owner, lock_value
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client._process.forks import INHERITED
from raftkv.client.errors import LockLost


class AsyncHeldLock(AsyncHolder[Any]):
    """One acquisition of a lock, with its own lease and fencing token. Its loss raises `LockLost`."""

    LOST = LockLost
    NOUN = "lock"


class AsyncLock:
    """A lock for `async with`, which gives a new `AsyncHeldLock` each time. Several tasks may share the object.

    Waiters acquire the lock in the order of their arrival. The lock is not reentrant.
    """

    def __init__(
        self,
        session: AsyncSession,
        scope: Scope[Any],
        name: AnyKey,
        ttl: int,
        timeout: float | None,
        owner: str | None = None,
    ) -> None:
        """Create a lock without acquiring it. Programs use `AsyncClient.lock`.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            name: name of the lock within the namespace.
            ttl: TTL of each acquisition's lease, in seconds.
            timeout: default seconds to wait for the lock; None: no limit.
            owner: the name that others see while it is held; None: that of the acquiring process.
        """
        if not isinstance(owner, str | None):
            raise TypeError(f"owner must be text, not {owner!r}")
        self._owner = owner
        self._session = session
        self._scope = scope
        self._name = name
        self._stored_name = scope.key(name)
        self._ttl = valid_ttl(ttl)
        self._timeout = timeout
        self._blocks: dict[object, AsyncHeldLock] = {}
        """The acquisition of each task that is inside a block."""

    @opens
    async def acquire(self, *, timeout: float | None = None) -> AsyncHeldLock:
        """Wait for the lock, which is then held until its `release`. A `timeout` in seconds replaces that of the lock.

        etcd RPCs: `Lease.LeaseGrant` and `KV.Txn`, then `Watch.Watch` while waiting.

        Raises:
            TimeoutError: the lock was not acquired in time.
            LockLost: the place in the queue was lost.
            Unavailable, Refused: the cluster did not respond, or refused.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            held = await client.lock("nightly").acquire(timeout=60)
            try:
                await client.put("report", "done", fence=held)
            finally:
                await held.release()
        """
        return (await self._acquire(self._timeout if timeout is None else timeout)).kept()

    async def owner(self, *, timeout: float | None = None) -> str | None:
        """Return the name of the current holder, or None if the lock is free. It is empty for etcd's own clients.

        etcd RPC: `KV.Range`.

        Example:
            async with client.lock("nightly", owner="web/1"):
                print(await client.lock("nightly").owner())  # web/1
        """
        response = await self._session.connections.call(rpcs.RANGE, oldest(self._name).request(self._scope), timeout)
        return lock_owner(response.kvs[0].value) if response.kvs else None

    async def __aenter__(self) -> AsyncHeldLock:
        """Wait for the lock, with the errors of `acquire`.

        Raises:
            RuntimeError: this task is already inside a block of this lock, and would wait for itself.
        """
        owner = current_owner()
        # Ignore a block inherited through a fork: the child process does not hold that lock.
        if owner in self._blocks and self._blocks[owner].lease.loss != INHERITED:
            raise self._reentered()
        # Also detect nesting by name, because `client.lock(name)` returns a new object each time. Allow it with a
        # timeout, which ends the deadlock.
        entered = self._session.locks.setdefault(owner, weakref.WeakValueDictionary())
        outer = entered.get(self._stored_name, self)._blocks.get(owner)
        if outer is None or outer.lost:
            entered[self._stored_name] = self
        elif self._timeout is None:
            raise self._reentered()
        held = self._blocks[owner] = await self._acquire(self._timeout)
        return held

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Release the lock.

        Raises:
            LockLost: it was lost inside the block, which has not raised an exception of its own.
        """
        held = None
        try:
            held = self._leave()
            await held.__aexit__(kind)
        except BaseException:
            # A signal handler may have raised an exception before the release began.
            if (held := held or self._blocks.pop(current_owner(), None)) is not None:
                held.lease.abandon()
            raise

    def _reentered(self) -> RuntimeError:
        return RuntimeError(f"lock {self._name!r} is not reentrant, and this task holds it already")

    def _leave(self) -> AsyncHeldLock:
        owner = current_owner()
        # An exit stack may leave the block in another task than the one that entered it.
        if owner not in self._blocks and len(self._blocks) == 1:
            (owner,) = self._blocks
        # Avoid `pop`: a signal handler can raise an exception right after a call, which would lose the removed lock.
        held = self._blocks[owner]
        del self._blocks[owner]
        return held

    async def _acquire(self, timeout: float | None) -> AsyncHeldLock:
        value = lock_value(self._owner)
        return await AsyncHeldLock.acquire(self._session, self._scope, self._name, value, self._ttl, Deadline(timeout))
