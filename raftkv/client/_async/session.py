"""What a client shares with its namespaces, watches, leases and locks."""

import weakref
from collections.abc import Awaitable, Callable, MutableMapping
from dataclasses import replace
from typing import Any, NoReturn, TypeVar

from raftkv.client._async.connections import AsyncConnections
from raftkv.client._async.lease_stream import AsyncLeaseStream
from raftkv.client._async.runtime import sleep
from raftkv.client._async.watch_stream import AsyncWatchStream
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.endpoints import targets
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.settings import Settings
from raftkv.client._process import defaults, forks
from raftkv.client.errors import ClientError, is_transient

T = TypeVar("T")


class AsyncSession:
    """The connections of a client, and its two shared streams.

    Background tasks do not refer to the session. So it is freed with its last user, and its finalizer ends them.
    """

    def __init__(self, settings: Settings) -> None:
        self.timeout = settings.timeout
        self.held: set[object] = set()
        """Locks that were acquired outside a `with` block. They stay held even if the program drops them."""
        self.locks: MutableMapping[object, MutableMapping[bytes, Any]] = weakref.WeakKeyDictionary()
        """The lock objects that each task has entered, by their stored names."""
        self._closed = False
        forks.HOOK.notice_fork()
        self._connect(settings)
        forks.HOOK.add(self)
        if settings.from_environment:
            defaults.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client and its handles cannot be pickled or copied: create one in each process")

    @property
    def connections(self) -> AsyncConnections:
        """The connections of this process."""
        self._refresh()
        return self._connections

    @property
    def watches(self) -> AsyncWatchStream:
        """The watch stream of this process."""
        self._refresh()
        return self._watches

    @property
    def leases(self) -> AsyncLeaseStream:
        """The lease stream of this process."""
        self._refresh()
        return self._leases

    def _refresh(self) -> None:
        """Replace connections that belong to a parent process, or to a closed event loop."""
        forks.HOOK.notice_fork()
        if self._connections.has_outlived_loop():
            self._reconnect("its event loop is closed", self._connections.settings)

    def _reconnect(self, reason: str, settings: Settings) -> None:
        self._connections.end(reason)
        # Greenlets survive a fork, so even then the streams must be woken to end.
        self._finalizer()
        self.held.clear()
        if not self._closed:
            self._connect(settings)

    def _connect(self, settings: Settings) -> None:
        self._connections = AsyncConnections(settings)
        self._watches = AsyncWatchStream(self._connections)
        self._leases = AsyncLeaseStream(self._connections)
        self._finalizer = weakref.finalize(self, _abandon, self._connections, self._watches, self._leases)
        self._finalizer.atexit = False

    def is_behind(self) -> bool:
        """Return whether the shared streams have work that should be finished before a fork."""
        return not self._connections.ended and (self._leases.is_behind() or self._watches.is_behind())

    def has_channels(self) -> bool:
        """Return whether any channel is open."""
        return self._connections.has_channels()

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end."""
        self._connections.interrupt_streams()

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, and return the functions that close them."""
        return self._connections.detach_channels()

    def forked(self) -> None:
        """Create new connections in a child process. Inherited leases and watches keep the old, closed ones."""
        self._connections.disown()
        self._reconnect(forks.INHERITED, self._connections.settings)

    def redirect(self, endpoints: str) -> None:
        """Connect to another cluster from now on. Leases and watches keep the old, closed connections."""
        settings = replace(self.connections.settings, targets=tuple(targets(endpoints)))
        self._reconnect("a test fixture has moved the client to its own members", settings)

    def deadline(self, timeout: float | None) -> Deadline:
        """Return the deadline of an operation that repeats its requests. The default allows for a failover."""
        return Deadline(3 * self.timeout if timeout is None else timeout)

    async def repeat(self, operation: Callable[[float], Awaitable[T]], deadline: Deadline) -> T:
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
        """Close the connections, and wait for the end of the background tasks."""
        self._closed = True
        forks.HOOK.notice_fork()
        await self._connections.close()
        for stream in (self._watches, self._leases):
            stream.wake()
            await stream.join()


def _abandon(connections: AsyncConnections, watches: AsyncWatchStream, leases: AsyncLeaseStream) -> None:
    connections.abandon("the client is no longer referenced")
    watches.wake()
    leases.wake()
