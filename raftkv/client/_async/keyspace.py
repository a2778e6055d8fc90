"""Reads, writes, transactions, watches and leases. The recipes are built from these."""

import contextlib
import inspect
import itertools
import random
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from enum import Enum
from typing import Any

from raftkv import errors
from raftkv.client import codecs, rpcs
from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.lease import AsyncLease, lease_not_found
from raftkv.client._async.runtime import opens, sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.stm import AsyncTransaction
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.comparisons import DecodedComparisons
from raftkv.client._core.conditions import BoundKey, Condition, Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.operations import (
    AnyLease,
    Delete,
    Get,
    GetRange,
    Operation,
    Put,
    SortBy,
    Txn,
    TxnResult,
    not_negative,
    put_request,
    request_op,
)
from raftkv.client._core.paging import Pages
from raftkv.client._core.scope import AnyKey, Scope, key_bytes, key_text
from raftkv.client._results import Item, LeaseInfo, Range
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, Conflict, DecodeError, Refused
from raftkv.pb import rpc_pb2

MAX_BACKOFF_SECONDS = 0.5
"""Maximum pause before `update` or `stm` runs its function again."""


class _Default(Enum):
    NONE = "no default"


class AsyncKeyspace[V]:
    """The keys under a prefix, with values of type `V`.

    `timeout` is in seconds, and None means that of the client, unless a method says otherwise. A write with a `fence`
    takes effect only while that lock or term is held, and otherwise raises its kind of `Lost`. `AsyncClient` lists
    the errors that are common to all methods.

    With any codec but `BYTES`, reads and watches of a range leave out the keys of locks and elections.
    Those contain `/.raftkv/`, so writing a key that does raises `ValueError`.
    """

    def __init__(self, session: AsyncSession, scope: Scope[V]) -> None:
        self._session = session
        self._scope = scope

    def key(self, key: AnyKey | None = None, end: AnyKey | None = None, *, prefix: AnyKey | None = None) -> BoundKey[V]:
        """Name one key, [key, end), or all keys with a prefix, for a transaction that another namespace runs.

        This sends no request. The result has the prefix and the codec of this namespace, but not its connections.

        Example:
            stock = client.namespace("stock/", codec=codecs.INTEGER)
            await client.txn(then=[Put("order", "pear"), Put(stock.key("pear"), 9)])
            print([key async for key in client.keys()])  # ['order', 'stock/pear']
        """
        self._scope.key_range(key, end, prefix)
        return BoundKey(key, end, prefix, scope=self._scope)

    async def get(
        self, key: AnyKey, *, revision: int = 0, serializable: bool = False, timeout: float | None = None
    ) -> Item[V] | None:
        """Return a key with its value, or None if it does not exist. By default, the read is linearizable.

        etcd RPC: `KV.Range`.

        Args:
            key: the key to read.
            revision: the revision to read at; 0: the current one.
            serializable: let any member answer from its own store, which needs no quorum but may be stale.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            Compacted: `revision` has been compacted.
            FutureRev: `revision` is above the current revision.
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.

        Example:
            await client.put("colour", "red")
            item = await client.get("colour")
            print(item.value, item.version)  # b'red' 1
            print(await client.get("size"))  # None
        """
        request = rpc_pb2.RangeRequest(key=self._scope.key(key))
        return self._scope.first(await self._read(request, revision, serializable, timeout))

    async def range(
        self,
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        limit: int = 0,
        sort_by: SortBy = "key",
        descending: bool = False,
        revision: int = 0,
        serializable: bool = False,
        timeout: float | None = None,
    ) -> Range[V]:
        """Read [key, end), or all keys with a prefix, in one request. Use `scan` or `pages` for a large range.

        etcd RPC: `KV.Range`.

        Args:
            key: the first key of a range; without `end`, the only one, which must not end with a slash.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            limit: the maximum number of keys, applied after sorting; 0: no limit.
            sort_by: the field to sort by.
            descending: reverse the order.
            revision: the revision to read at; 0: the current one.
            serializable: let any member answer from its own store, which needs no quorum but may be stale.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            Compacted: `revision` has been compacted.
            FutureRev: `revision` is above the current revision.
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.

        Example:
            await client.put("fruit/pear", "ripe")
            await client.put("fruit/plum", "green")
            first = await client.range(prefix="fruit/", limit=1)
            print([item.key for item in first], first.count)  # ['fruit/pear'] 2
        """
        operation = GetRange(key, end, prefix=prefix, limit=limit, sort_by=sort_by, descending=descending)
        request = operation.request(self._scope)
        response = await self._read(request, revision, serializable, timeout)
        # The server's limit also counts the keys that the scope hides.
        while response.more and len(self._scope.visible(response)) < limit:
            request.limit *= 4
            response = await self._read(request, revision, serializable, timeout)
        found = self._scope.range(response, revision or response.header.revision)
        return Range(found.items[:limit], found.count, True, found.revision) if 0 < limit < len(found) else found

    async def count(self, prefix: AnyKey = "", *, revision: int = 0, timeout: float | None = None) -> int:
        """Return the number of keys that `keys` would yield. With any codec but `BYTES`, this has to list them.

        etcd RPC: `KV.Range`.

        Raises:
            Compacted: `revision` has been compacted.
            FutureRev: `revision` is above the current revision.

        Example:
            await client.put("fruit/pear", "ripe")
            print(await client.count("fruit/"))  # 1
        """
        if self._scope.hides_recipes:
            return len([None async for _ in self.keys(prefix, revision=revision, timeout=timeout)])
        request = GetRange(prefix=prefix).request(self._scope)
        request.count_only = True
        return (await self._read(request, revision, False, timeout)).count

    async def scan(
        self, prefix: AnyKey = "", *, revision: int = 0, timeout: float | None = None
    ) -> AsyncGenerator[Item[V]]:
        """Yield all keys with a prefix in order, as they were at one revision. `timeout` applies to each page.

        etcd RPC: `KV.Range`.

        Raises:
            Compacted: that revision was compacted before the last page was read.
            FutureRev: `revision` is above the current revision.
            DecodeError: the codec does not accept a stored value.

        Example:
            await client.put("fruit/pear", "ripe")
            async for item in client.scan("fruit/"):
                print(item.key, item.value)  # fruit/pear b'ripe'
        """
        async for _, page in self._pages(GetRange(prefix=prefix).request(self._scope), revision, timeout):
            for kv in self._scope.visible(page):
                yield self._scope.item(kv)

    async def keys(
        self, prefix: AnyKey = "", *, revision: int = 0, timeout: float | None = None
    ) -> AsyncGenerator[str]:
        """Yield the keys that `scan` would, without reading their values.

        etcd RPC: `KV.Range`.

        Raises:
            Compacted: the revision was compacted before the last page was read.
            FutureRev: `revision` is above the current revision.

        Example:
            await client.put("fruit/pear", "ripe")
            print([key async for key in client.keys("fruit/")])  # ['fruit/pear']
        """
        request = GetRange(prefix=prefix).request(self._scope)
        request.keys_only = True
        async for read_at, page in self._pages(request, revision, timeout):
            stored = [kv.key for kv in page.kvs]
            if self._scope.hides_recipes:
                stored = await self._without_hidden(stored, read_at, timeout)
            for name in self._scope.names(stored):
                yield name

    async def pages(
        self,
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        revision: int = 0,
        timeout: float | None = None,
    ) -> AsyncGenerator[Range[V]]:
        """Yield [key, end), or all keys with a prefix, as `scan` does, but in pages of about 1 MiB.

        There is always a first page. The `count` of a page includes the pages after it.

        etcd RPC: `KV.Range`.

        Args:
            key: the first key of a range; without `end`, the only one, which must not end with a slash.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            revision: the revision to read at; 0: the current one.
            timeout: the time limit of each page in seconds; None: that of the client.

        Raises:
            Compacted: the revision was compacted before the last page was read.
            FutureRev: `revision` is above the current revision.
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.

        Example:
            await client.put("fruit/pear", "ripe")
            async for page in client.pages(prefix="fruit/"):
                print([item.key for item in page])  # ['fruit/pear']
        """
        async for read, page in self._pages(GetRange(key, end, prefix=prefix).request(self._scope), revision, timeout):
            yield self._scope.range(page, read)

    async def put(
        self,
        key: AnyKey,
        value: Value[V],
        *,
        ttl: int | None = None,
        lease: AnyLease = None,
        if_revision: int | None = None,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> int:
        """Write a key, and return the revision of the change.

        etcd RPCs: `KV.Put`, or `KV.Txn` with `if_revision` or `fence`; before it, `Lease.LeaseGrant` with `ttl`.

        Args:
            key: the key to write.
            value: the new value.
            ttl: the seconds after which the key expires. It gets a lease of its own, instead of `lease`.
            lease: the lease, or its ID, whose end deletes the key; None: the key has no lease.
            if_revision: change the key only if this is its `Item.revision`; 0 stands for a missing key.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            Conflict: `if_revision` is given, and is not the key's `Item.revision`, or 0 for a missing key.
            EmptyKey: a key is empty.
            LeaseNotFound: the lease does not exist.
            LeaseLost: the lease is known to be lost, so nothing was sent.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
            DecodeError: there is a conflict, and the codec does not accept the current value.

        Example:
            revision = await client.put("colour", "red")
            await client.put("colour", "blue", if_revision=revision)
            await client.put("session/42", "ann", ttl=60)
        """
        if ttl is not None:
            own = await self._own_lease(ttl, key, value, lease, timeout)
            try:
                return await self.put(key, value, lease=own.id, if_revision=if_revision, fence=fence, timeout=timeout)
            except Refused, DecodeError:
                await drop_lease(own)
                raise
        if if_revision is None and fence is None:
            request = put_request(self._scope, key, value, lease)
            return (await self._session.connections.call(rpcs.PUT, request, timeout)).header.revision
        return (await self._write(key, Put(key, value, lease=lease), if_revision, fence, timeout)).revision

    async def delete(
        self,
        key: AnyKey | None = None,
        *,
        end: AnyKey | None = None,
        prefix: AnyKey | None = None,
        if_revision: int | None = None,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> int:
        """Delete one key, [key, end), or all keys with a prefix. Return the number of keys deleted.

        etcd RPCs: `KV.DeleteRange`, or `KV.Txn` with `if_revision` or `fence`.

        Args:
            key: the key, or with `end` the first key of a range.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            if_revision: change the key only if this is its `Item.revision`; 0 stands for a missing key.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            Conflict: `if_revision` is given, and is not the key's `Item.revision`.
            EmptyKey: a key is empty.
            Lost: `fence` is no longer held.
            DecodeError: there is a conflict, and the codec does not accept the current value.
            TypeError: `if_revision` is combined with a range.

        Example:
            await client.put("fruit/pear", "ripe")
            print(await client.delete(prefix="fruit/"))  # 1
        """
        delete = Delete(key, end=end, prefix=prefix)
        if if_revision is None and fence is None:
            request = delete.request(self._scope)
            return (await self._session.connections.call(rpcs.DELETE_RANGE, request, timeout)).deleted
        if if_revision is not None and (end is not None or prefix is not None):
            raise TypeError("if_revision applies to one key: use txn for a condition on a range")
        return (await self._write(key, delete, if_revision, fence, timeout))[delete]

    async def create(
        self,
        key: AnyKey,
        value: Value[V],
        *,
        ttl: int | None = None,
        lease: AnyLease = None,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Write a key unless it exists. Return whether it was written.

        etcd RPCs: `KV.Txn`; before it, `Lease.LeaseGrant` with `ttl`.

        Args:
            key: the key to create.
            value: the new value.
            ttl: the seconds after which the key expires. It gets a lease of its own, instead of `lease`.
            lease: the lease, or its ID, whose end deletes the key; None: the key has no lease.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            EmptyKey: a key is empty.
            LeaseNotFound: the lease does not exist.
            LeaseLost: the lease is known to be lost, so nothing was sent.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            print(await client.create("owner", "ann"))  # True
            print(await client.create("owner", "bob"))  # False
        """
        if ttl is not None:
            own = await self._own_lease(ttl, key, value, lease, timeout)
            try:
                created = await self.create(key, value, lease=own.id, fence=fence, timeout=timeout)
            except Refused:
                await drop_lease(own)
                raise
            if not created:
                await drop_lease(own)
            return created
        put = Put(key, value, lease=lease)
        return (await self.txn(when=[Key(key).missing], then=[put], fence=fence, timeout=timeout)).succeeded

    async def compare_and_swap(
        self,
        key: AnyKey,
        expected: Value[V],
        value: Value[V],
        *,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Replace the value of a key if it is `expected`. Return whether it was replaced. The key keeps its lease.

        etcd RPC: `KV.Txn`.

        Args:
            key: the key to change.
            expected: the value that it must have after decoding. A missing or undecodable value never matches.
            value: the new value.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            TimeoutError: the key was written again during each attempt, with other bytes for the same value.
            EmptyKey: a key is empty.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            await client.put("door", b"open")
            print(await client.compare_and_swap("door", b"open", b"shut"))  # True
            print(await client.compare_and_swap("door", b"open", b"ajar"))  # False
        """
        put = Put(key, value, keep_lease=True)
        return (await self.txn(when=[Key(key).value == expected], then=[put], fence=fence, timeout=timeout)).succeeded

    async def update(
        self,
        key: AnyKey,
        function: Callable[[V], V],
        *,
        default: V | _Default = _Default.NONE,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> V:
        """Replace the value of a key with `function(value)`, atomically, and return the new value.

        etcd RPCs: `KV.Range`, then `KV.Txn`.

        Args:
            key: the key to change. It keeps its lease.
            function: computes the new value. It runs again after a conflict, so it should have no side effects.
            default: the value that the function receives if the key is missing.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit of all attempts in seconds; None: no limit.

        Raises:
            KeyError: the key does not exist, and there is no default.
            TypeError: the function returned a coroutine, or None for a value that was not None.
            TimeoutError: the key changed during each attempt.
            OutcomeUnknown: the value may have been replaced. The function is not applied again.
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            visits = client.namespace("visits/", codec=codecs.INTEGER)
            print(await visits.update("home", lambda count: count + 1, default=0))  # 1
        """
        deadline = Deadline(timeout)
        for attempt in itertools.count():
            item = await self.get(key, timeout=deadline.request_seconds(self._session.timeout))
            if item is not None:
                old = item.value
            elif default is _Default.NONE:
                raise KeyError(key)
            else:
                # A copy, because the function may change its argument and then run again.
                old = self._scope.codec.decode(self._scope.encode(default))
            value = _plain(function(old), "update")
            # A function that only modifies its argument would otherwise replace a JSON document with null.
            if value is None and old is not None:
                raise TypeError(f"the function given to `update` returned None: return the new value of {key!r}")
            unchanged = Key(key).revision == (0 if item is None else item.revision)
            put = Put(key, value, keep_lease=item is not None)
            seconds = deadline.request_seconds(self._session.timeout)
            if await self.txn(when=[unchanged], then=[put], fence=fence, timeout=seconds):
                break
            await _back_off(attempt, deadline, f"{key!r} could not be updated without a conflict")
        return value

    async def txn(
        self,
        *,
        when: Iterable[Condition[Value[V]]] = (),
        then: Iterable[Operation[Value[V]]] = (),
        otherwise: Iterable[Operation[Value[V]]] = (),
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> TxnResult[V]:
        """Check some conditions and run one of two lists of operations, atomically and in one revision.

        Plain keys belong to this namespace. For those of another one, use its method `key`.

        etcd RPC: `KV.Txn`.

        Args:
            when: the conditions, such as `Key("a").exists`.
            then: the operations to run if all conditions hold.
            otherwise: the operations to run if one does not.
            fence: a held lock or a term. The write takes effect only while it is held.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            DecodeError: the codec does not accept a value that was read. The writes have taken effect.
            TimeoutError: a compared value in another encoding changed during each attempt. Nothing was written.
            TooManyOps: there are more conditions or operations than `--max-txn-ops` allows.
            DuplicateKey: the operations could change the same key twice.
            EmptyKey: a key is empty.
            KeyNotFound: the key of a `Put` with `keep_lease` does not exist.
            LeaseProvided: a `Put` has both `lease` and `keep_lease`.
            LeaseNotFound: the lease does not exist.
            LeaseLost: the lease is known to be lost, so nothing was sent.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            result = await client.txn(when=[Key("owner").missing], then=[Put("owner", "ann")], otherwise=[Get("owner")])
            print(result.succeeded)  # True
        """
        return await self._txn(Txn(when=when, then=then, otherwise=otherwise), self._scope, fence, timeout)

    async def stm[T](
        self,
        function: Callable[[AsyncTransaction[V]], Awaitable[T]],
        *,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> T:
        """Run a function as a serializable transaction over any keys, and return its result.

        The function reads and writes through its argument. It runs again if a key that it read has changed, so it
        should have no other side effects. `timeout` limits the repetitions; None: no limit.

        etcd RPCs: `KV.Range` for each key that is read, then `KV.Txn`.

        Raises:
            TimeoutError: a key changed during each attempt.
            OutcomeUnknown: the transaction may have committed. It is not run again.
            TooManyOps: the function read or wrote more keys than `--max-txn-ops` allows.
            EmptyKey: a key is empty.
            DecodeError: the codec does not accept a stored value.
            LeaseNotFound: the lease does not exist.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async def deposit(transaction):
                balance = await transaction.get("ann") or 0
                transaction.put("ann", balance + 30)
                return balance + 30
            print(await client.namespace("accounts/", codec=codecs.INTEGER).stm(deposit))  # 30
        """
        deadline, encoded = Deadline(timeout), Scope(b"", codecs.BYTES)
        for attempt in itertools.count():
            transaction = AsyncTransaction(self._session, self._scope, deadline)
            try:
                result = _plain(await function(transaction), "stm")
            except errors.Compacted:
                # The function starts again at a newer revision, unless the error is from another read.
                if not transaction.compacted:
                    raise
            else:
                commit, seconds = transaction.finish(), deadline.request_seconds(self._session.timeout)
                if commit is None or await self._txn(commit, encoded, fence, seconds):
                    break
            await _back_off(attempt, deadline, "the transaction could not commit without a conflict")
        return result

    @opens
    async def watch(
        self,
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        start_revision: int = 0,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress_notify: bool = False,
        timeout: float | None = None,
    ) -> AsyncWatch[V]:
        """Watch one key, [key, end), or all keys with a prefix. The watch is active when this returns.

        etcd RPC: `Watch.Watch`.

        Args:
            key: the key, or with `end` the first key of a range.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            start_revision: the first revision to report; 0: from now on. If it has been compacted, reading the watch
                raises `WatchCompacted`.
            previous: include in each event the key as it was before.
            puts: report puts.
            deletes: report deletions.
            progress_notify: let the server report its revision from time to time while there are no events.
            timeout: the seconds to wait until the watch is active; None: the timeout of the client.

        Raises:
            Refused: the server did not create the watch, for example because the range is empty.

        Example:
            async with client.watch(prefix="fruit/") as changes:
                await client.put("fruit/pear", "ripe")
                async for event in changes:
                    print(event.key, event.value)  # fruit/pear b'ripe'
                    break
        """
        first, range_end = self._scope.key_range(key, end, prefix)
        kind = rpc_pb2.WatchCreateRequest
        request = kind(
            key=first,
            range_end=range_end,
            start_revision=not_negative("start_revision", start_revision),
            prev_kv=previous,
            progress_notify=progress_notify,
            filters=[excluded for excluded, included in ((kind.NOPUT, puts), (kind.NODELETE, deletes)) if not included],
        )
        return await AsyncWatch.start(self._session, self._scope, request, timeout)

    @opens
    async def lease(self, ttl: int, *, lease_id: int = 0, timeout: float | None = None) -> AsyncLease:
        """Grant a lease of `ttl` seconds, with a random ID unless one is given. An `async with` block keeps it alive.

        etcd RPCs: `Lease.LeaseGrant`, and `Lease.LeaseKeepAlive` for renewals.

        Raises:
            LeaseExist: a lease with the given ID exists.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.lease(ttl=60) as lease:
                await client.put("workers/1", "busy", lease=lease)
            print(await client.get("workers/1"))  # None
        """
        return await AsyncLease.grant(self._session, ttl, lease_id, timeout)

    async def renew_lease(self, lease_id: int, *, timeout: float | None = None) -> int:
        """Renew the lease with this ID once, and return its TTL in seconds. Another client may have granted it.

        etcd RPC: `Lease.LeaseKeepAlive`.

        Raises:
            LeaseNotFound: the lease does not exist.

        Example:
            await client.put("session/42", "ann", ttl=60)
            item = await client.get("session/42")
            print(await client.renew_lease(item.lease))  # 60
        """
        request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)
        response = await self._session.connections.call(rpcs.LEASE_KEEP_ALIVE, request, timeout)
        if response.TTL <= 0:
            raise lease_not_found()
        return response.TTL

    async def revoke_lease(self, lease_id: int, *, timeout: float | None = None) -> None:
        """Revoke the lease with this ID, and delete its keys. Another client may have granted it.

        etcd RPC: `Lease.LeaseRevoke`.

        Raises:
            LeaseNotFound: the lease does not exist.

        Example:
            await client.put("session/42", "ann", ttl=60)
            item = await client.get("session/42")
            await client.revoke_lease(item.lease)
            print(await client.get("session/42"))  # None
        """
        await self._session.connections.call(rpcs.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id), timeout)

    async def lease_info(self, lease_id: int, *, keys: bool = False, timeout: float | None = None) -> LeaseInfo | None:
        """Return the remaining time of any lease, and its `keys` if requested; None: it does not exist.

        A leader that has just been replaced may still report a lease that has ended. Only a renewal rules that out.

        etcd RPC: `Lease.LeaseTimeToLive`.

        Example:
            async with client.lease(ttl=60) as lease:
                await client.put("workers/1", "busy", lease=lease)
                info = await client.lease_info(lease.id, keys=True)
                print(info.ttl, info.keys)  # 60 ['workers/1']
        """
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        response = await self._session.connections.call(rpcs.LEASE_TIME_TO_LIVE, request, timeout)
        names = self._scope.names(sorted(response.keys))
        return LeaseInfo(lease_id, response.grantedTTL, max(0, response.TTL), names) if response.grantedTTL else None

    async def lease_ids(self, *, timeout: float | None = None) -> list[int]:
        """Return the IDs of all leases that the responding member knows.

        etcd RPC: `Lease.LeaseLeases`.

        Example:
            async with client.lease(ttl=60) as lease:
                print(lease.id in await client.lease_ids())  # True
        """
        response = await self._session.connections.call(rpcs.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest(), timeout)
        return [lease.ID for lease in response.leases]

    async def _read(
        self, request: rpc_pb2.RangeRequest, revision: int, serializable: bool, timeout: float | None
    ) -> rpc_pb2.RangeResponse:
        if revision != 0 or serializable:
            request.revision, request.serializable = not_negative("revision", revision), serializable
        return await self._session.connections.call(rpcs.range_rpc(request), request, timeout)

    async def _pages(
        self, request: rpc_pb2.RangeRequest, revision: int, timeout: float | None
    ) -> AsyncGenerator[tuple[int, rpc_pb2.RangeResponse]]:
        """Yield the revision that is read, and each page."""
        request.revision = not_negative("revision", revision)
        pages = Pages(request)
        while True:
            page = await self._session.connections.call(rpcs.RANGE, pages.request, timeout)
            yield pages.request.revision or page.header.revision, page
            if not pages.take(page):
                return

    async def _without_hidden(self, keys: list[bytes], revision: int, timeout: float | None) -> list[bytes]:
        """Return the stored keys that the scope does not hide. This reads the values on which that depends."""
        hidden: set[bytes] = set()
        if unclear := [key for key in keys if self._scope.may_hide(key)]:
            request = rpc_pb2.RangeRequest(key=unclear[0], range_end=unclear[-1] + b"\0")
            async for _, values in self._pages(request, revision, timeout):
                hidden.update(kv.key for kv in values.kvs if self._scope.hides(kv.key, kv.value, kv.lease))
        return [key for key in keys if not self._scope.hides(key) and key not in hidden]

    async def _own_lease(
        self, ttl: int, key: AnyKey, value: Value[V], lease: AnyLease, timeout: float | None
    ) -> AsyncLease:
        """Grant the lease of a write with a `ttl`, unless the write is not valid."""
        if lease is not None:
            raise TypeError("give either `ttl` or `lease`: a key has only one lease")
        put_request(self._scope, key, value, None)
        return await AsyncLease.grant(self._session, ttl, timeout=timeout)

    async def _write(
        self,
        key: AnyKey | None,
        write: Operation[Value[V]],
        if_revision: int | None,
        fence: AsyncHolder[Any] | None,
        timeout: float | None,
    ) -> TxnResult[V]:
        if if_revision is None or key is None:
            return await self.txn(then=[write], fence=fence, timeout=timeout)
        unchanged, current = Key(key).revision == if_revision, Get(key)
        result = await self.txn(when=[unchanged], then=[write], otherwise=[current], fence=fence, timeout=timeout)
        if not result:
            raise Conflict(key_text(key_bytes(key)), result[current])
        return result

    async def _txn(
        self, txn: Txn[object], scope: Scope[Any], fence: AsyncHolder[Any] | None, timeout: float | None
    ) -> TxnResult[V]:
        comparisons, begun, seconds = DecodedComparisons(txn, scope), time.monotonic(), timeout
        while True:
            try:
                response, revision = await self._fenced(comparisons.request, fence, seconds)
            except errors.TooManyOps, errors.RequestTooLarge:
                if not comparisons.make_room():
                    raise
            else:
                if (final := comparisons.take(response)) is not None:
                    return txn.outcome(scope, final, revision)
            deadline = Deadline(timeout or self._session.timeout, begun)
            if not comparisons.is_fresh:
                await _back_off(comparisons.conflicts, deadline, "the compared values did not stop changing")
            seconds = deadline.request_seconds(timeout or self._session.timeout)

    async def _fenced(
        self, request: rpc_pb2.TxnRequest, fence: AsyncHolder[Any] | None, timeout: float | None
    ) -> tuple[rpc_pb2.TxnResponse, int]:
        """Send a transaction, and return its response and the revision of the store."""
        if fence is not None:
            if not isinstance(fence, AsyncHolder):
                raise TypeError(f"fence must be a held lock or a term, the `x` of `with ... as x`, not {fence!r}")
            fence.check()
            # Nested, so that a failed fence can be distinguished from a failed condition, and runs neither branch.
            request = rpc_pb2.TxnRequest(compare=[fence.fence()], success=[request_op(request)])
        response = await self._session.connections.call(rpcs.txn_rpc(request), request, timeout)
        if fence is not None and not response.succeeded:
            raise fence.rejected()
        return response if fence is None else response.responses[0].response_txn, response.header.revision


async def drop_lease(lease: AsyncLease) -> None:
    """Revoke the lease of a write that was refused. Otherwise a loop of attempts would leave many behind."""
    with contextlib.suppress(ClientError):
        await lease.revoke()


def _plain[T](result: T, method: str) -> T:
    """Return the result of the function that was given to `method`, unless it is a coroutine."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"the function given to `{method}` returned a coroutine, which has not run")
    return result


async def _back_off(attempt: int, deadline: Deadline, failure: str) -> None:
    """Pause for a random time that grows with each attempt, so that competing writers spread out."""
    if not deadline.remaining:
        raise deadline.error(failure)
    await sleep(min(random.random() * min((1 << min(attempt, 16)) / 1000, MAX_BACKOFF_SECONDS), deadline.remaining))
