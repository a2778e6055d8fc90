"""Namespaces: a keyspace with the recipes that are built on it."""

from typing import Any, TypeVar, overload

from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.election import AsyncElection
from raftkv.client._async.recipes.lock import AsyncLock
from raftkv.client._async.recipes.mirror import AsyncMirror
from raftkv.client._async.recipes.queue import AsyncQueue
from raftkv.client._async.recipes.registration import AsyncRegistration
from raftkv.client._async.runtime import opens
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client.codecs import Codec

V = TypeVar("V")
W = TypeVar("W")


class AsyncNamespace(AsyncKeyspace[V]):
    """The keys under a prefix, with values of type `V`. Keys are given and returned without the prefix."""

    @overload
    def namespace(self, prefix: AnyKey = "") -> "AsyncNamespace[V]": ...

    @overload
    def namespace(self, prefix: AnyKey = "", *, codec: Codec[W]) -> "AsyncNamespace[W]": ...

    def namespace(self, prefix: AnyKey = "", *, codec: Codec[Any] | None = None) -> "AsyncNamespace[Any]":
        """Return the keys under `prefix`, with another codec if one is given. It shares the client's connections."""
        if not isinstance(codec, Codec | None):
            raise TypeError(f"codec must be one of raftkv.client.codecs or a Codec(encode, decode), not {codec!r}")
        return AsyncNamespace(self._session, Scope(self._scope.key(prefix), codec or self._scope.codec))

    def lock(self, name: AnyKey, *, ttl: int = 10, timeout: float | None = None) -> AsyncLock:
        """Return a lock for `async with`. If its holder fails, it is released after `ttl` seconds.

        `timeout` is the number of seconds to wait for the lock; 0: do not wait, None: no limit.
        """
        return AsyncLock(self._session, self._scope, name, ttl, timeout)

    def election(self, name: AnyKey, *, ttl: int = 10) -> AsyncElection[V]:
        """Return an election to campaign in or to observe. If the leader fails, it is replaced after `ttl` seconds."""
        return AsyncElection(self._session, self._scope, name, ttl)

    @opens
    async def mirror(self, prefix: AnyKey = "", *, timeout: float | None = None) -> AsyncMirror[V]:
        """Return a mapping that follows a prefix, once it has all its keys. `timeout` applies to each page."""
        return await AsyncMirror.start(self._session, Scope(self._scope.key(prefix), self._scope.codec), timeout)

    @opens
    async def register(
        self, key: AnyKey, value: V | str, *, ttl: int = 10, timeout: float | None = None
    ) -> AsyncRegistration[V]:
        """Write a key, and keep it in place during an `async with` block. After a crash, it lasts `ttl` seconds.

        The key exists when this returns, and replaces any earlier one. `timeout` limits only the time until then, in
        seconds; None: three times the timeout of the client.
        """
        return await AsyncRegistration.start(self._session, self._scope, key, value, ttl, timeout)

    def queue(self, name: AnyKey) -> AsyncQueue[V]:
        """Return a work queue. It keeps its jobs in the keys that begin with `name` and a slash."""
        return AsyncQueue(self._session, self._scope, name)
