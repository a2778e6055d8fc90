"""Namespaces: a keyspace with the recipes that are built on it."""

from typing import Any, TypeVar, overload

from raftkv.client.aio.election import AsyncElection
from raftkv.client.aio.keyspace import AsyncKeyspace
from raftkv.client.aio.lock import AsyncLock
from raftkv.client.codecs import Codec
from raftkv.client.scope import AnyKey, Scope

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
        return AsyncNamespace(self._session, Scope(self._scope.key(prefix), codec or self._scope.codec))

    def lock(self, name: AnyKey, *, ttl: int = 10, timeout: float | None = None) -> AsyncLock:
        """Return a lock for `async with`. If its holder fails, it is released after `ttl` seconds.

        `timeout` is the number of seconds to wait for the lock; 0: do not wait, None: no limit.
        """
        return AsyncLock(self._session, self._scope, name, ttl, timeout)

    def election(self, name: AnyKey, *, ttl: int = 10) -> AsyncElection[V]:
        """Return an election to campaign in or to observe. If the leader fails, it is replaced after `ttl` seconds."""
        return AsyncElection(self._session, self._scope, name, ttl)
