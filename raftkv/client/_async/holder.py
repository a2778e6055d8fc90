"""The base of locks and elections: a queue of keys, in the layout that etcd's own clients use.

Each participant grants a lease and creates the key `name/lease ID` with it. The owner of the oldest key holds the lock
or leads. The others each wait for the deletion of the key before their own. The create revision of a key is a fencing
token: it is higher than that of every earlier holder. In a namespace that hides the keys of recipes, `RECIPE_MARK`
replaces the slash. etcd's clients still wait for such a key, because they accept any key under the name.

No other client uses the lease, so creating the key is idempotent. Therefore a request without a response is sent again,
to any endpoint, until the lease is lost.
"""

import contextlib
from typing import ClassVar, Never, Self

from raftkv import errors
from raftkv.client import codecs, rpcs
from raftkv.client._async.lease import AsyncLease
from raftkv.client._async.runtime import FINALIZERS_CAN_WAIT
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.conditions import Condition, Key
from raftkv.client._core.deadline import MIN_REQUEST_SECONDS, Deadline
from raftkv.client._core.operations import Get, GetRange, Put, Txn, Unbound
from raftkv.client._core.scope import RECIPE_MARK, AnyKey, Scope, key_bytes, key_text
from raftkv.client.errors import ClientError, Closed, Lost, Refused, WatchCompacted, is_transient
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code

CHECK_SECONDS = 0.5
"""Time between checks of the lease while a task waits for the deletion of a key."""
_STORE = Scope(b"", codecs.BYTES)


def oldest(name: AnyKey) -> GetRange[Unbound]:
    """Return the operation that reads the first key of a queue."""
    return GetRange(prefix=key_bytes(name) + b"/", limit=1, sort_by="create_revision")


def _within(lease: AsyncLease, seconds: float) -> float:
    """Shorten the timeout of a request whose response is of no use once the lease has expired."""
    return min(seconds, max(lease.remaining, MIN_REQUEST_SECONDS))


class AsyncHolder[V]:
    """A held lock or term. It ends with `release`, at the end of an `async with` block, or with its lease.

    After a loss, another client may take over before this one notices. To be safe, pass the holder as the `fence` of
    writes, or let other resources reject a `token` that is lower than the highest that they have seen.
    """

    LOST: ClassVar[type[Lost]]
    """The error for a loss."""
    NOUN: ClassVar[str]
    """What is held, for messages."""

    def __init__(self, session: AsyncSession, scope: Scope[V], name: AnyKey, lease: AsyncLease) -> None:
        """Create a holder without sending a request. Programs get one from a lock or an election.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            name: name of what is held. The holder's key begins with it, and ends with the lease ID in hexadecimal.
            lease: the lease of that key.
        """
        self._session = session
        # Keep the current connections. A forked child's session gets new ones, which must not act for the parent's
        # holder.
        self._connections = session.connections
        self._claim = session.claims.add(self._connections, lease.id)
        self._scope = scope
        self._name = key_bytes(name)
        self._key = self._name + (RECIPE_MARK if scope.hides_recipes else b"/") + b"%x" % lease.id
        self._released = False
        self._deleted = False
        self._seen = 0
        """Revision of the last read of the queue."""
        self._own_deletion: AsyncWatch[bytes] | None = None
        """The watch of `wait_lost`. It outlasts each wait, so that short waits cost no requests."""
        self.lease = lease
        """The lease of the key. Other keys may be attached to it, and are then deleted with the release."""
        self.token = 0
        """The fencing token: the create revision of the key, which is higher than that of every earlier holder."""
        self.revision = 0
        """The revision of the store when this holder was found to be the first in the queue."""

    @classmethod
    async def acquire(
        cls, session: AsyncSession, scope: Scope[V], name: AnyKey, value: bytes, ttl: int, deadline: Deadline
    ) -> Self:
        """Join the queue with `value`, and wait to be the first. Programs use locks and elections instead.

        Args:
            session: the state of the client.
            scope: the namespace of the queue.
            name: the name of the lock or election.
            value: the encoded value of this participant's key.
            ttl: the TTL of its lease in seconds.
            deadline: when to stop waiting.
        """
        name = key_bytes(name)
        lease = await AsyncLease.grant(session, ttl, timeout=deadline.request_seconds(session.timeout))
        holder = cls(session, scope, name, lease)
        try:
            await lease.__aenter__()
            if not await holder._enter(value, deadline):
                await holder._wait_for_turn(deadline)
            holder._claim.begin()
            holder.check()
            return holder
        except BaseException:
            with contextlib.suppress(ClientError):
                await holder._revoke(deadline.request_seconds(_within(lease, session.timeout)))
            raise

    def kept(self) -> Self:
        """Return this holder, which stays held until its `release` even if the program drops it."""
        try:
            self._session.held.add(self)
            self._claim.detach()
        except BaseException:
            # A signal handler has raised an exception, so the program will never receive the holder.
            self._session.held.discard(self)
            self.lease.abandon()
            raise
        return self

    def end_with(self, iterator: object) -> None:
        """Count the holder's block as ended once the `iterator` that yielded it is freed."""
        self._claim.end_with(iterator)

    def __repr__(self) -> str:
        return f"<{self.NOUN} {key_text(self._name)!r}, token {self.token}{', lost' if self.lost else ''}>"

    async def __aenter__(self) -> Self:
        """Begin a block that releases the holder at its end.

        Raises:
            Lost: the acquisition has ended already.
        """
        try:
            # In this order, so that `close` in another thread cannot withdraw the key after the check.
            self._claim.begin()
            self.check()
            # Drop the session's reference, now that the `with` block has one. If an interrupt skips the end of the
            # block, the holder can be garbage collected, and its lease expires.
            self._session.held.discard(self)
        except BaseException:
            await self.__aexit__(self.LOST)
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Release the holder.

        Raises:
            Lost: it was lost inside the block, which has not raised an exception of its own.
        """
        try:
            lost = self._lost_error() if self.lost else None
            checked = kind is None and not self._released
            seconds = _within(self.lease, self._session.timeout)
            self.lease.abandon()
            if checked and lost is None and not await self._still_exists(seconds):
                lost = self.rejected()
        finally:
            with contextlib.suppress(ClientError):
                await self.release()
        if checked and lost is not None:
            raise lost

    @property
    def key(self) -> str:
        """The key that represents this holder."""
        return key_text(self._key)

    @property
    def lost(self) -> bool:
        """Whether the acquisition has ended, as far as this client knows."""
        return self._deleted or self.lease.lost

    def check(self) -> None:
        """Make sure that the acquisition has not ended, as far as this client knows.

        Raises:
            Lost: it has ended, by a loss or a release.

        Example:
            async with client.lock("nightly") as held:
                for step in ("export", "upload"):
                    held.check()  # Stop before the next step if the lock is lost.
        """
        if self.lost:
            raise self._lost_error()

    def fence(self) -> rpc_pb2.Compare:
        """Return the comparison that holds as long as the key exists. Writes with `fence=` include it."""
        return self._held.compare(self._scope)

    def rejected(self) -> Lost:
        """Record that the server found the comparison of `fence` false, and return the error to raise."""
        self._deleted = True
        return self._lost_error()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the end of the acquisition; None: no limit. Return whether it has ended.

        This watches the key, so it also notices immediately if someone deletes the key or revokes the lease.

        etcd RPC: `Watch.Watch`.

        Example:
            async with client.lock("nightly") as held:
                print(await held.wait_lost(timeout=0.1))  # False
        """
        deadline = Deadline(timeout)
        with contextlib.suppress(Lost, Closed):
            while not self.lost:
                watch = self._own_deletion = self._own_deletion or self._watch_deletion(self._scope.key(self._key))
                try:
                    if not await self._wait(watch, deadline):
                        break
                    self._deleted = True
                except WatchCompacted:
                    if not await self._read_again(deadline):
                        break
        return self.lost

    async def release(self, *, timeout: float | None = None) -> None:
        """End the acquisition, unless it has ended. If this raises an error, it ends when the lease expires.

        etcd RPC: `Lease.LeaseRevoke`.

        Example:
            held = await client.lock("nightly").acquire(timeout=60)
            try:
                await client.put("report", "done", fence=held)
            finally:
                await held.release()
        """
        if not self._released:
            try:
                self._released = True
                self._session.held.discard(self)
                self.lease.abandon()
            except BaseException:
                # A signal handler has raised an exception, and no later call would give up the lease.
                self.lease.abandon()
                raise
            if self._own_deletion is not None:
                await self._own_deletion.close()
            await self._revoke(timeout)

    @property
    def _held(self) -> Condition[Never]:
        return Key(self._key).create_revision == self.token

    async def _revoke(self, timeout: float | None) -> None:
        """Revoke the lease, even if the client has been closed."""
        claims, claim = self._session.claims, self._claim
        claim.end()
        try:
            await self.lease.revoke(timeout=timeout)
        except Closed:
            claims.keep(claim, self.lease.ttl)
            if self._session.closed and claim.is_due and (FINALIZERS_CAN_WAIT or not claim.loop_has_ended):
                await claims.withdraw_late(claim)
            if not claim.revoked:
                raise
        except ClientError:
            claim.settle(revoked=False)
            raise
        else:
            claim.settle(revoked=True)

    def _lost_error(self) -> Lost:
        """Return the error that says why the acquisition has ended."""
        if self._released:
            reason = "it was released"
        elif self.lease.lost and not self._deleted:
            reason = f"its lease is lost: {self.lease.loss}"
        else:
            reason = "its key was deleted"
        return self.LOST(f"{self.NOUN} {key_text(self._name)!r} is not held: {reason}")

    async def _still_exists(self, timeout: float) -> bool:
        """Return False if the key is known to be gone. Without a response, the valid lease is the best evidence."""
        with contextlib.suppress(ClientError):
            request = rpc_pb2.TxnRequest(compare=[self.fence()])
            return (await self._connections.call(rpcs.REPEATABLE_TXN, request, timeout)).succeeded
        return True

    async def _txn(self, request: rpc_pb2.TxnRequest, deadline: Deadline) -> rpc_pb2.TxnResponse:
        """Repeat an idempotent transaction until there is a response, while the lease lasts and until the deadline."""

        async def attempt(seconds: float) -> rpc_pb2.TxnResponse:
            self._connections.check()
            self.check()
            return await self._connections.call(rpcs.REPEATABLE_TXN, request, _within(self.lease, seconds))

        return await self._session.repeat(attempt, deadline)

    async def _enter(self, value: bytes, deadline: Deadline) -> bool:
        """Create the key unless it exists. Return whether it is the oldest."""
        reads = [Get(self._key), oldest(self._name)]
        put = Put(self._key, value, lease=self.lease.id)
        txn = Txn(when=[Key(self._key).missing], then=[put, *reads], otherwise=reads)
        try:
            response = await self._txn(txn.request(Scope(self._scope.prefix, codecs.BYTES)), deadline)
        except errors.LeaseNotFound:
            raise self.rejected() from None
        own, first = (op.response_range.kvs[0] for op in response.responses[-2:])
        self.token = own.create_revision
        self.revision = self._seen = response.header.revision
        return bool(first.key == own.key)

    async def _wait_for_turn(self, deadline: Deadline) -> None:
        # Look once even without time to wait, because a key of data needs another remedy than a busy lock.
        while (predecessor := await self._predecessor(deadline)) is not None:
            if deadline.remaining:
                with contextlib.suppress(WatchCompacted):
                    watch = self._watch_deletion(predecessor)
                    async with watch:
                        await self._wait(watch, deadline)
            if not deadline.remaining:
                raise deadline.error(f"{self.NOUN} {key_text(self._name)!r} was not acquired")
        self.revision = self._seen

    async def _predecessor(self, deadline: Deadline) -> bytes | None:
        """Return the stored key before this one, if there is one.

        Raises:
            Lost: this key has been deleted.
            Refused: the other key is not that of a participant, so the wait would never end.
        """
        newest = GetRange(prefix=self._name + b"/", limit=1, sort_by="create_revision", descending=True)
        request = Txn(when=[self._held], then=[newest]).request(self._scope)
        request.success[0].request_range.max_create_revision = self.token - 1
        response = await self._txn(request, deadline)
        if not response.succeeded:
            raise self.rejected()
        self._seen = response.header.revision
        older = response.responses[0].response_range.kvs
        if older and not older[0].lease:
            blocked = f"{self.NOUN} {key_text(self._name)!r} is blocked by the key {self._scope.name(older[0].key)!r}"
            raise Refused(Code.FAILED_PRECONDITION, f"{blocked}, which has no lease: use a name without data under it")
        return older[0].key if older else None

    async def _read_again(self, deadline: Deadline) -> bool:
        """Replace the watch of `wait_lost` after a compaction. Return False if the deadline has passed first.

        Raises:
            Lost: this key has been deleted.
        """
        try:
            await self._predecessor(deadline)
        except ClientError as error:
            if not is_transient(error):
                raise
            return False
        self._own_deletion = None
        return True

    def _watch_deletion(self, key: bytes) -> AsyncWatch[bytes]:
        """Begin to watch for the deletion of a stored key after the last read."""
        kind = rpc_pb2.WatchCreateRequest
        return AsyncWatch(self._session, _STORE, kind(key=key, start_revision=self._seen + 1, filters=[kind.NOPUT]))

    async def _wait(self, watch: AsyncWatch[bytes], deadline: Deadline) -> bool:
        """Wait for an event until the deadline, and return whether there is one.

        Raises:
            Lost: the acquisition has ended.
        """
        while not await watch.wait(min(deadline.remaining, self.lease.remaining, CHECK_SECONDS)):
            self.check()
            if not deadline.remaining:
                return False
        return True
