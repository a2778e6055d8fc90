"""Unary calls between members, for requests that one member answers and that are not part of consensus.

They use separate connections, because a call may be slow and Raft messages must not wait behind it.
"""

import asyncio
from collections.abc import Callable
from urllib.parse import urlsplit

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.transport.peer.authentication import call_metadata
from raftkv.transport.peer.connection import Dialer, Metadata, UnaryConnection

_NOT_LEADER = (Code.FAILED_PRECONDITION, errors.NotLeader.TEXT)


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


class PeerClient:
    """Calls methods of other members."""

    def __init__(
        self,
        cluster_id: int,
        member_id: NodeId,
        url: Callable[[NodeId], str | None],
        dial: Dialer | None = None,
    ) -> None:
        """Create a client, which connects to each member at its first call.

        Args:
            cluster_id: the ID of this member's cluster.
            member_id: this member's ID.
            url: returns where to call a member, or None if it is unknown.
            dial: opens connections; by default, with the system's certificate authorities.
        """
        self._cluster_id = cluster_id
        self._member_id = member_id
        self._url = url
        self._connections = ConnectionPool(dial or Dialer())

    async def call(self, peer: NodeId, path: str, request: bytes, timeout: float) -> bytes:
        """Call a method of a member, and return its encoded response.

        Args:
            peer: the member's ID.
            path: the gRPC method.
            request: the encoded request message.
            timeout: the time limit, including the time to connect (seconds).

        Raises:
            NotLeader: that member does not lead.
            ConnectionError: there is no valid response, or the call fails with any other status.
        """
        url = self._url(peer)
        if url is None:
            raise ConnectionError(f"member {peer:x} is not known")
        metadata = call_metadata(self._cluster_id, self._member_id, peer)
        try:
            return await self._connections.call(url, path, request, metadata, timeout=timeout)
        except StatusError as error:
            if (error.code, error.message) == _NOT_LEADER:
                raise errors.NotLeader from error
            problem = f"{error.code.name}: {error.message}"
        except OSError as error:
            problem = str(error)
        raise ConnectionError(f"member {peer:x} at {url}: {problem}")

    async def close(self) -> None:
        """Close all connections; calls in progress raise ConnectionError."""
        self._connections.close()
