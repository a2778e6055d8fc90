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
        self._connect(settings)
        forks.HOOK.add(self)
        if settings.from_environment:
            defaults.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client and its handles cannot be pickled or copied: create one in each process")

    def _connect(self, settings: Settings) -> None:
        self.connections = AsyncConnections(settings)
        self.watches = AsyncWatchStream(self.connections)
        self.leases = AsyncLeaseStream(self.connections)
        self._finalizer = weakref.finalize(self, _abandon, self.connections, self.watches, self.leases)
        self._finalizer.atexit = False

    def is_behind(self) -> bool:
        """Return whether the shared streams have work that should be finished before a fork."""
        return not self.connections.ended and (self.leases.is_behind() or self.watches.is_behind())

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end."""
        self.connections.interrupt_streams()

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, and return the functions that close them."""
        return self.connections.detach_channels()

    def forked(self) -> None:
        """Create new connections in a child process. Inherited leases and watches keep the old, closed ones."""
        self.connections.disown()
        # Greenlets survive a fork, so the streams must be woken to end.
        self._finalizer()
        self.held.clear()
        if not self._closed:
            self._connect(self.connections.settings)

    def redirect(self, endpoints: str) -> None:
        """Connect to another cluster from now on. Leases and watches keep the old, closed connections."""
        if not self._closed:
            self.connections.end("a test fixture has moved the client to its own members")
            self._finalizer()
            self.held.clear()
            self._connect(replace(self.connections.settings, targets=tuple(targets(endpoints))))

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
        await self.connections.close()
        for stream in (self.watches, self.leases):
            stream.wake()
            await stream.join()


def _abandon(connections: AsyncConnections, watches: AsyncWatchStream, leases: AsyncLeaseStream) -> None:
    connections.abandon("the client is no longer referenced")
    watches.wake()
    leases.wake()
