"""A key that exists for as long as a program runs.

The key is attached to a lease, and that lease shows whose registration it is. A new registration replaces any other.
After that it writes the key only if the key is missing or has one of its own leases, so two never fight. Each write
depends on what was just read, so a delayed one cannot overwrite a successor: a later registration of the same key.
"""

import logging
from typing import Self

from raftkv import errors
from raftkv.client import codecs
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import AsyncLease
from raftkv.client._async.recipes.keeper import CHECK_SECONDS, DROPPED, AsyncKeeper
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.operations import Put
from raftkv.client._core.scope import AnyKey, Scope, key_text
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, Conflict, Refused, WatchCompacted

log = logging.getLogger("raftkv.client")


class _Registrar(AsyncKeeper):
    """Writes the key again whenever it is deleted or changed, or its lease is lost."""

    def __init__(self, session: AsyncSession, key: bytes, value: bytes, ttl: int) -> None:
        super().__init__(session, f"the registration of {key_text(key)!r}")
        self._keys = AsyncKeyspace(session, Scope(b"", codecs.BYTES))
        self._key = key
        self._value = value
        self._ttl = ttl
        self._lease: AsyncLease | None = None
        """The lease that the key was last seen with; None: the key is missing, or belongs to a successor."""
        self._leases: list[AsyncLease] = []
        """All leases that the key may have, the newest last. A lost one may still exist on the server."""
        self._watch: AsyncWatch[bytes] | None = None
        self._problem = ""

    @property
    def active(self) -> bool:
        """Whether the key exists and belongs to this registration, as far as is known."""
        lease = self._lease
        return lease is not None and not lease.lost and not self.ended

    async def write(self, timeout: float, *, replace: bool) -> int:
        """Make the key exist with the value, unless a successor has it. Return the revision at which that was so."""
        while True:
            current = await self._keys.range(self._key, self._key + b"\0", timeout=timeout)
            item = current.items[0] if current.items else None
            if item is None or all(lease.id != item.lease for lease in self._leases):
                self._lease = None
                if item is not None and not replace:
                    self._report("another client has taken over the key")
                    return current.revision
            lease, revision, value = await self._live_lease(timeout), current.revision, self._value
            try:
                if item is None or (item.lease, item.value) != (lease.id, value):
                    self.check()
                    seen = 0 if item is None else item.revision
                    revision = await self._keys.put(self._key, value, lease=lease, if_revision=seen, timeout=timeout)
            except errors.LeaseNotFound:
                lease.abandon()
            except Conflict:
                pass
            else:
                # A concurrent `update` may have changed the value without writing it. Then write again.
                self._lease, self._leases, self._problem = lease, [lease], ""
                if value == self._value:
                    return revision

    async def update(self, value: bytes, deadline: Deadline) -> bool:
        """Use another value from now on. Return whether the key belongs to this registration, and now has the value."""
        self.check()
        previous, self._value = self._value, value

        async def put(timeout: float) -> bool:
            for lease in reversed(self._leases):
                own, then = Key(self._key).lease == lease.id, Put(self._key, value, keep_lease=True)
                if await self._keys.txn(when=[own], then=[then], timeout=timeout):
                    return True
            return False

        try:
            return await self.session.repeat(put, deadline)
        except Refused:
            # Go back to the previous value. Otherwise every attempt to recreate the key would be refused as well.
            self._value = previous
            raise

    async def withdraw(self) -> None:
        """Delete the key unless a successor has it. If no member responds, it expires."""
        for lease in self._leases:
            lease.abandon()
        for lease in self._leases:
            await lease.__aexit__()

    async def _live_lease(self, timeout: float) -> AsyncLease:
        if not self._leases or self._leases[-1].lost:
            lease = await self._keys.lease(self._ttl, timeout=timeout)
            self._leases = [*self._leases, lease]
            await lease.__aenter__()
        return self._leases[-1]

    async def _step(self) -> None:
        try:
            if self._watch is None:
                revision = await self.write(self.session.timeout, replace=False)
                self._watch = await self._keys.watch(self._key, start_revision=revision + 1)
            if await self._watch.wait(CHECK_SECONDS) or (self._lease is not None and self._lease.lost):
                await self._close_watch()
        except WatchCompacted:
            await self._close_watch()
        except ClientError as error:
            # Retry after any error, even a refusal: an operator may free space or restore a permission.
            await self._close_watch()
            self._report(str(error))
            await self.changed.wait_for(lambda: self.ended, Deadline(CHECK_SECONDS).at)

    async def _finish(self) -> None:
        if self.ended == DROPPED:
            log.warning("%s has ended: %s; keep it in a `with` block", self.name, self.ended)
        for lease in self._leases:
            lease.abandon()
        await self._close_watch()

    async def _close_watch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.close()

    def _report(self, problem: str) -> None:
        if problem != self._problem and not self.ended:
            log.warning("%s is interrupted: %s", self.name, problem)
        self._problem = problem


class AsyncRegistration[V]:
    """A key that is written again after a lost lease, an outage or a deletion.

    If another client registers or overwrites the key, this registration stands by until the key is deleted. It ends
    with `close` or at the end of an `async with` block. If its last reference is gone or its client is closed, the key
    expires after its TTL.
    """

    def __init__(self, registrar: _Registrar, scope: Scope[V]) -> None:
        self._registrar = registrar
        self._scope = scope
        registrar.start(self)

    @classmethod
    async def start(
        cls, session: AsyncSession, scope: Scope[V], key: AnyKey, value: Value[V], ttl: int, timeout: float | None
    ) -> Self:
        """Return a registration once its key exists. Programs use `AsyncClient.register`, which lists the errors.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            key, value: what to register.
            ttl: TTL of the key's lease, in seconds.
            timeout: seconds to wait for the first write; None: three times the client's timeout.
        """
        registrar = _Registrar(session, scope.key_to_write(key), scope.encode(value), ttl)
        try:
            await session.repeat(lambda limit: registrar.write(limit, replace=True), session.deadline(timeout))
            return cls(registrar, scope)
        except BaseException:
            registrar.stop("it did not start")
            await registrar.withdraw()
            raise

    def __repr__(self) -> str:
        return f"<{self._registrar.name}{'' if self.active else ', not active'}>"

    async def __aenter__(self) -> Self:
        self._registrar.check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def active(self) -> bool:
        """Whether the key exists and belongs to this registration, as far as this client knows."""
        return self._registrar.active

    async def update(self, value: Value[V], *, timeout: float | None = None) -> bool:
        """Change the value. Return whether it was written; False: the key is missing, or another client has it.

        In both cases the new value is used from now on, and also after `Unavailable` or `OutcomeUnknown`. `timeout` is
        in seconds; None: three times that of the client.

        etcd RPC: `KV.Txn`.

        Raises:
            Closed: the registration has ended.
            Refused: the server refused the value. The previous one remains.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.register("web/1", "10.0.0.1:80") as registration:
                print(await registration.update("10.0.0.1:8080"))  # True
        """
        return await self._registrar.update(self._scope.encode(value), self._registrar.session.deadline(timeout))

    async def close(self) -> None:
        """End the registration, and delete the key unless another client has it. In an outage, it expires.

        etcd RPC: `Lease.LeaseRevoke`.

        Example:
            registration = await client.register("web/1", "10.0.0.1:80")
            await registration.close()
            print(await client.get("web/1"))  # None
        """
        self._registrar.stop("it is closed")
        await self._registrar.withdraw()
        await self._registrar.join()
