"""The typed client for unary calls between members. Real members and the simulation differ only in its `CallUrl`."""

from collections.abc import Callable
from typing import Protocol

from google.protobuf.message import DecodeError, Message

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.transport.peer.connection import Metadata
from raftkv.transport.peer.rpcs import Rpc


class CallUrl(Protocol):
    """A function that calls another member by its URL, such as `ConnectionPool.call`."""

    async def __call__(self, url: str, path: str, request: bytes, metadata: Metadata = (), *, timeout: float) -> bytes:
        """Call a unary method at a peer URL. Raise StatusError if it fails, and OSError without a response."""


class NoAnswer(ConnectionError):
    """A call got no response, an invalid one, or a refusal. The text says why, and the caller knows whom it called."""

    def __init__(self, problem: str, status: StatusError | None = None) -> None:
        super().__init__(problem)
        self.status = status
        """The refusal; None if there was no valid response."""


class PeerClient:
    """Calls the RPCs of `raftkv.transport.peer.rpcs` at other members. No call is repeated.

    `timeout` includes the time to connect (seconds). A call raises NotLeader if the member refuses because it
    does not lead, and NoAnswer after any other failure.
    """

    def __init__(
        self,
        call: CallUrl,
        metadata: Callable[[NodeId], Metadata] = lambda peer: (),
        url: Callable[[NodeId], str | None] = lambda peer: None,
    ) -> None:
        """Create a client.

        Args:
            call: sends a request to a URL.
            metadata: returns the headers that identify this member to another one.
            url: returns where to call a member, or None if that is unknown.
        """
        self._call_url = call
        self._metadata = metadata
        self._url = url

    async def call[Q: Message, A](
        self, peer: NodeId, rpc: Rpc[Q, A], request: Q, *, timeout: float, url: str | None = None
    ) -> A:
        """Call a member as a member of its cluster, at `url` or otherwise at its known URL."""
        url = url or self._url(peer)
        if url is None:
            raise NoAnswer(f"the URL of member {peer:x} is not known")
        return await self.call_at(url, rpc, request, timeout=timeout, metadata=self._metadata(peer))

    async def call_at[Q: Message, A](
        self, url: str, rpc: Rpc[Q, A], request: Q, *, timeout: float, metadata: Metadata = ()
    ) -> A:
        """Call the process at a URL, which may belong to any cluster."""
        try:
            response = await self._call_url(url, rpc.path, request.SerializeToString(), metadata, timeout=timeout)
            return rpc.decode_response(response)
        except StatusError as error:
            if (error.code, error.message) == (Code.FAILED_PRECONDITION, errors.NotLeader.TEXT):
                raise errors.NotLeader from error
            raise NoAnswer(error.message, error) from error
        except (OSError, DecodeError) as error:
            raise NoAnswer(str(error) or type(error).__name__) from error
