"""What a client shares with its namespaces, watches, leases and locks."""

import weakref
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from dataclasses import replace
from typing import Any, NoReturn

from raftkv.client._async import claims
from raftkv.client._async.connections import CLOSED, AsyncConnections
from raftkv.client._async.lease_stream import AsyncLeaseStream
from raftkv.client._async.runtime import running_loop, sleep
from raftkv.client._async.watch_stream import AsyncWatchStream
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.endpoints import targets
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.settings import Settings
from raftkv.client._process import defaults, forks
from raftkv.client.errors import ClientError, is_transient


class _Link:
    """Connections, and the two shared streams on them. They are released at the latest when `owner` is freed."""

    def __init__(self, owner: object, settings: Settings) -> None:
        self.connections = AsyncConnections(settings)
        self.watches = AsyncWatchStream(self.connections)
        self.leases = AsyncLeaseStream(self.connections)
        self._finalizer = weakref.finalize(owner, _abandon, self.connections, self.watches, self.leases)
        self._finalizer.atexit = False

    def is_behind(self) -> bool:
        return not self.connections.ended and (self.leases.is_behind() or self.watches.is_behind())

    def abandon(self, reason: str) -> None:
        self.connections.end(reason)
        # Greenlets survive a fork, so even then the streams must be woken to end.
        self._finalizer()

    def end(self) -> None:
        self.connections.end(CLOSED)
        self.watches.wake()
        self.leases.wake()

    async def close(self, deadline: Deadline) -> None:
        await self.connections.close(deadline.at)
        await self.watches.join(deadline.at)
        await self.leases.join(deadline.at)


class AsyncSession:
    """The connections and the shared streams of a client. With asyncio, each event loop has its own.

    Background tasks do not refer to the session. So it is freed with its last user, and its finalizers end them.
    """

    def __init__(self, settings: Settings) -> None:
        self.timeout = settings.timeout
        self.held: set[Any] = set()
        """Locks that were acquired outside a `with` block. They stay held even if the program drops them."""
        self.locks: MutableMapping[object, MutableMapping[bytes, Any]] = weakref.WeakKeyDictionary()
        """The lock objects that each task has entered, by their stored names."""
        self.claims = claims.AsyncClaims()
        """The keys of waiters and holders in this process and cluster."""
        self.closed = False
        self._settings = settings
        self._links: dict[Any, _Link] = {}
        """The links by the result of `running_loop`."""
        forks.HOOK.notice_fork()
        forks.HOOK.add(self)
        if settings.from_environment:
            defaults.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client and its handles cannot be pickled or copied: create one in each process")

    @property
    def connections(self) -> AsyncConnections:
        """The caller's connections."""
        return self._link().connections

    @property
    def watches(self) -> AsyncWatchStream:
        """The caller's watch stream."""
        return self._link().watches

    @property
    def leases(self) -> AsyncLeaseStream:
        """The caller's lease stream."""
        return self._link().leases

    def _link(self) -> _Link:
        """Return the link of this process and event loop. A caller without an event loop gets the newest one."""
        forks.HOOK.notice_fork()
        loop = running_loop()
        if link := self._links.get(loop):
            return link
        if loop is None and (links := self._all_links()):
            return links[-1]
        self._drop([old for old in self._links.copy() if old and old.is_closed()], "its event loop is closed")
        self.claims.forget_expired()
        link = self._links.setdefault(loop, _Link(self, self._settings))
        if self.closed:
            link.abandon(CLOSED)
        return link

    def _all_links(self) -> list[_Link]:
        return list(self._links.copy().values())

    def _drop(self, loops: Iterable[object], reason: str) -> None:
        for loop in loops:
            if link := self._links.pop(loop, None):
                link.abandon(reason)
        self.held -= {holder for holder in self.held.copy() if holder.lost}

    def is_behind(self) -> bool:
        """Return whether the shared streams have work that should be finished before a fork."""
        return any(link.is_behind() for link in self._all_links())

    def has_channels(self) -> bool:
        """Return whether any channel is open."""
        return any(link.connections.has_channels() for link in self._all_links())

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end."""
        for link in self._all_links():
            link.connections.interrupt_streams()

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, and return the functions that close them."""
        return [close for link in self._all_links() for close in link.connections.detach_channels()]

    def forked(self) -> None:
        """Use new connections in a child process. Inherited leases and watches keep the old, closed ones."""
        for link in self._all_links():
            link.connections.disown()
        self.claims = claims.AsyncClaims()
        self._drop(self._links.copy(), forks.INHERITED)

    def redirect(self, endpoints: str) -> None:
        """Connect to another cluster from now on. Leases and watches keep the old, closed connections."""
        self._settings = replace(self._settings, targets=tuple(targets(endpoints)))
        self.claims = claims.AsyncClaims()
        self._drop(self._links.copy(), "a test fixture has moved the client to its own members")

    def deadline(self, timeout: float | None) -> Deadline:
        """Return the deadline of an operation that repeats its requests. The default allows for a failover."""
        return Deadline(3 * self.timeout if timeout is None else timeout)

    async def repeat[T](self, operation: Callable[[float], Awaitable[T]], deadline: Deadline) -> T:
        """Repeat an idempotent operation until there is a definite response. It receives its timeout in seconds.

        Raises:
            ClientError: the server refused, or the last attempt before the deadline failed.
        """
        while True:
            try:
                return await operation(deadline.request_seconds(self.timeout))
            except ClientError as error:
                if not is_transient(error) or deadline.remaining <= PAUSE_SECONDS:
                    raise
            await sleep(PAUSE_SECONDS)

    async def close(self) -> None:
        """Withdraw the claims that are not in use, close the connections, and wait for the background tasks."""
        self.closed = True
        forks.HOOK.notice_fork()
        own, deadline = running_loop(), Deadline(claims.CLOSE_SECONDS)
        self._drop(self._links.copy().keys() - {own}, CLOSED)
        if link := self._links.get(own):
            link.end()
        try:
            await self.claims.withdraw(deadline, claims.GRACE_SECONDS)
        finally:
            if link:
                await link.close(deadline)


def _abandon(connections: AsyncConnections, watches: AsyncWatchStream, leases: AsyncLeaseStream) -> None:
    connections.abandon("the client is no longer referenced")
    watches.wake()
    leases.wake()
