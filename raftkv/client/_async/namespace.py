"""Namespaces: a keyspace with the recipes that are built on it."""

from typing import Any, overload

from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.election import AsyncElection
from raftkv.client._async.recipes.lock import AsyncLock
from raftkv.client._async.recipes.mirror import AsyncMirror
from raftkv.client._async.recipes.registration import AsyncRegistration
from raftkv.client._async.runtime import opens
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client.codecs import Codec, Value


class AsyncNamespace[V](AsyncKeyspace[V]):
    """The keys under a prefix, with values of type `V`. Keys are given and returned without the prefix.

    It has the methods of `AsyncClient` for keys, transactions, watches, leases and recipes, with the same errors.
    """

    @overload
    def namespace(self, prefix: AnyKey = "") -> AsyncNamespace[V]: ...

    @overload
    def namespace[W](self, prefix: AnyKey = "", *, codec: Codec[W]) -> AsyncNamespace[W]: ...

    def namespace(self, prefix: AnyKey = "", *, codec: Codec[Any] | None = None) -> AsyncNamespace[Any]:
        """Return the keys under `prefix`, with another codec if one is given. It shares the client's connections.

        Example:
            shop = client.namespace("shop/", codec=codecs.JSON)
            await shop.put("order", {"pears": 2})
            item = await client.get("shop/order")
            print(item.value)  # b'{"pears":2}'
        """
        if not isinstance(codec, Codec | None):
            raise TypeError(f"codec must be one of raftkv.client.codecs or a Codec(encode, decode), not {codec!r}")
        return AsyncNamespace(self._session, Scope(self._scope.key(prefix), codec or self._scope.codec))

    def lock(self, name: AnyKey, *, ttl: int = 10, timeout: float | None = None, owner: str | None = None) -> AsyncLock:
        """Return a lock for `async with`. If its holder fails, it is released after `ttl` seconds.

        Args:
            name: the name of the lock. Its keys begin with it and a slash.
            ttl: the TTL of the holder's lease, in seconds.
            timeout: the seconds to wait for the lock; 0: do not wait, None: no limit.
            owner: the name that `AsyncLock.owner` and the console show for the holder; None: HOST:PID.

        Example:
            async with client.lock("nightly", ttl=30) as held:
                await client.put("report", "done", fence=held)
        """
        return AsyncLock(self._session, self._scope, name, ttl, timeout, owner)

    def election(self, name: AnyKey, *, ttl: int = 10) -> AsyncElection[V]:
        """Return an election to campaign in or to observe. If the leader fails, it is replaced after `ttl` seconds.

        Example:
            async with client.election("billing", ttl=30).campaign("web/1") as term:
                await client.put("invoices", "sent", fence=term)
        """
        return AsyncElection(self._session, self._scope, name, ttl)

    @opens
    async def mirror(self, prefix: AnyKey = "", *, timeout: float | None = None) -> AsyncMirror[V]:
        """Load all keys with a prefix into a local mapping that stays up to date. `timeout` applies to each page.

        etcd RPCs: `KV.Range`, then `Watch.Watch`.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                print(config["colour"])  # b'red'
        """
        return await AsyncMirror.start(self._session, Scope(self._scope.key(prefix), self._scope.codec), timeout)

    @opens
    async def register(
        self, key: AnyKey, value: Value[V], *, ttl: int = 10, timeout: float | None = None
    ) -> AsyncRegistration[V]:
        """Write a key, and keep it in place during an `async with` block, for example to announce a service.

        etcd RPCs: `Lease.LeaseGrant`, `KV.Range` and `KV.Txn`, then `Watch.Watch` and `Lease.LeaseKeepAlive`.

        Args:
            key: the key, which exists when this returns. An existing key is replaced.
            value: its value, such as the address of a service.
            ttl: the seconds for which the key outlasts a crash of this program.
            timeout: the seconds to wait for the first write; None: three times the timeout of the client.

        Raises:
            EmptyKey: a key is empty.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.register("web/1", "10.0.0.1:80", ttl=30):
                print(await client.count("web/"))  # 1
            print(await client.count("web/"))  # 0
        """
        return await AsyncRegistration.start(self._session, self._scope, key, value, ttl, timeout)
