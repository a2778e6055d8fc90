"""Unary calls between members, for requests that one member answers and that are not part of consensus.

They use separate connections, because a call may be slow and Raft messages must not wait behind it.
"""

import asyncio
from urllib.parse import urlsplit

from raftkv.transport.peer.connection import Dialer, Metadata, UnaryConnection


class ConnectionPool:
    """Makes unary calls by URL, over one connection for each, which is opened when it is first needed.

    An attempt to connect outlives the call that started it. Otherwise, calls with a short timeout would never succeed
    where connecting is slow.
    """

    def __init__(self, dial: Dialer) -> None:
        self._dial = dial
        self._connections: dict[str, UnaryConnection] = {}
        self._made: list[UnaryConnection] = []
        """All open connections, including replaced ones whose calls are still in progress."""
        self._attempts: dict[str, asyncio.Task[UnaryConnection | OSError]] = {}
        """Last attempt to connect to each URL."""
        self._closed = False

    async def call(self, url: str, path: str, request: bytes, metadata: Metadata = (), *, timeout: float) -> bytes:
        """Call a method at a URL, and return its encoded response.

        Args:
            url: the member's peer URL.
            path: the gRPC method.
            request: the encoded request message.
            metadata: additional request headers.
            timeout: the time limit, including the time to connect (seconds).

        Raises:
            StatusError: the call fails.
            OSError: there is no response, or an invalid one.
        """
        limit = ("grpc-timeout", f"{max(int(timeout * 1000), 1)}m")
        try:
            async with asyncio.timeout(timeout):
                connection = self._connections.get(url)
                if connection is None or not connection.open:
                    connection = await self._connected(url)
                return await connection.call(path, request, (limit, *metadata))
        except TimeoutError:
            raise ConnectionError(f"no response within {timeout:g} s") from None

    async def _connected(self, url: str) -> UnaryConnection:
        """Wait for a new connection. Concurrent calls wait for the same one."""
        if self._closed:
            raise ConnectionError("closed here")
        attempt = self._attempts.get(url)
        if attempt is None or attempt.done():
            attempt = self._attempts[url] = asyncio.create_task(self._connect(url))
        await asyncio.wait((attempt,))
        outcome = ConnectionError("closed here") if self._closed else attempt.result()
        if isinstance(outcome, OSError):
            raise outcome
        return outcome

    async def _connect(self, url: str) -> UnaryConnection | OSError:
        """Open a connection. An error is returned instead of raised, because all callers may have stopped waiting."""
        connection = UnaryConnection(urlsplit(url).netloc)
        self._made = [connection, *(made for made in self._made if not made.closed)]
        try:
            await self._dial.connect(url, connection)
        except OSError as error:
            connection.close()
            return error
        self._connections[url] = connection
        return connection

    def close(self) -> None:
        """Close all connections; calls in progress raise ConnectionError."""
        self._closed = True
        for attempt in self._attempts.values():
            attempt.cancel()
        for connection in self._made:
            connection.close()
