"""Methods, whose handlers work on encoded messages, and the context of a call."""

import base64
import binascii
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from raftkv.load.allocations import ResponseAllocation
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code
from raftkv.transport.grpc.cancellation import TaskCancelScope
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import (
    COPIED_BYTES,
    PREFIX_BYTES,
    FramedResponse,
    Response,
    frame_response,
    frame_shared,
)
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.stream_responses import StreamResponses


class Kind(Enum):
    """Which sides of a call stream."""

    UNARY = "unary"
    SERVER_STREAM = "server stream"
    CLIENT_STREAM = "client stream"
    BIDI = "bidi"


class Context:
    """What a handler knows about its call."""

    def __init__(
        self,
        headers: Iterable[tuple[bytes, bytes]],
        peer: tuple[str, int] | None,
        deadline: float | None,
        certificate_user: str = "",
        cancel_scope: TaskCancelScope | None = None,
        responses: StreamResponses | None = None,
        allocation: ResponseAllocation | None = None,
        identity: str = "",
    ) -> None:
        """Describe a call that has just arrived.

        Args:
            headers: the request's HTTP headers.
            peer: the client's host and port, if known.
            deadline: the loop time (seconds) at which the call ends; None: never.
            certificate_user: the user named by the client's certificate, or an empty string.
            cancel_scope: ends a streaming call from outside its handler.
            responses: the sending side of a streaming call.
            allocation: the memory of the response, if the server counts it.
            identity: what the connection has proved (`raftkv.transport.http.asgi.IDENTITY`).
        """
        self.account = None if allocation is None else allocation.account
        """The memory of the call's connection, if the server counts it."""
        self.allocation = allocation
        """The memory of the response. The handler passes it to its read, and the server releases it."""
        self._headers = headers
        self._peer = peer
        self._metadata: Mapping[str, str | bytes] | None = None
        self.deadline = deadline
        """Loop time (seconds) at which the call ends; None: never."""
        self.certificate_user = certificate_user
        """User named by the client's certificate, or an empty string."""
        self.identity = identity
        """What the connection has proved, or an empty string."""
        self.needs_auth = False
        """Whether the call is refused while authentication is off; set by an interceptor."""
        self.caller: Any = None
        """The authenticated caller; set by an interceptor."""
        self.writes = False
        """Whether the call changes data; set by its handler. No limit on bytes in flight refuses its response."""
        self.waits = False
        """Whether an interceptor holds the call back from its handler; set by that interceptor."""
        self._on_request: Callable[[Any, Code], None] | None = None
        self._responses = responses
        self.cancel_scope = cancel_scope
        """Ends a streaming call from outside; None for unary calls."""

    @property
    def responses(self) -> StreamResponses:
        """The sending side of a streaming call, for a handler that writes its responses instead of yielding them."""
        assert self._responses is not None, "a unary call returns its response"
        return self._responses

    def trust_connection(self) -> None:
        """Note that the caller's credentials are valid, so that its connection is no longer unauthenticated."""
        if self.account is not None and self.account.on_credentials is not None:
            self.account.on_credentials()

    def observe_requests(self, observer: Callable[[Any, Code], None]) -> None:
        """Register the function that `report_request` calls. It may raise an error to refuse the request."""
        self._on_request = observer

    def report_request(self, request: Any, code: Code) -> None:
        """Pass one request of a stream and its status to the observer, if any. The observer's errors propagate."""
        if self._on_request is not None:
            self._on_request(request, code)

    @property
    def peer(self) -> str:
        """Address of the client as host:port, or an empty string if it is unknown."""
        return f"{self._peer[0]}:{self._peer[1]}" if self._peer else ""

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The call's metadata. Of a repeated name, the first value counts, as in etcd.

        Names are lower-case; values of names that end in -bin are bytes.
        """
        if self._metadata is None:
            self._metadata = dict(reversed([*_metadata(self._headers)]))
        return self._metadata


def _metadata(headers: Iterable[tuple[bytes, bytes]]) -> Iterable[tuple[str, str | bytes]]:
    for name, value in headers:
        if name.endswith(b"-bin"):
            try:
                yield name.decode("latin-1"), base64.b64decode(value + b"=" * (-len(value) % 4), validate=True)
            except binascii.Error:
                continue
        elif not name.startswith((b":", b"grpc-")):
            yield name.decode("latin-1"), value.decode("latin-1")


Unary = Callable[[bytes, Context], Awaitable[Response]]
"""The handler of a unary method. Like all handlers, it receives and returns encoded messages."""
ServerStream = Callable[[bytes, Context], AsyncIterator[bytes]]
ClientStream = Callable[[Requests, Context], Awaitable[bytes]]
Bidi = Callable[[Requests, Context], AsyncIterator[bytes]]


@dataclass(eq=False, repr=False, slots=True)
class Method:
    """An RPC method. Its handler fails a call by raising `StatusError`; other exceptions are bugs: logged, INTERNAL."""

    kind: Kind
    handler: Callable[..., Any]
    calls: MethodCounters = field(default_factory=MethodCounters, compare=False)
    max_receive_bytes: int = 0
    """Maximum size of a request message of a stream; 0: the limit of the application."""
    limited: bool = True
    """Whether calls ask for their memory. False for streams between members,
    whose handlers immediately refuse any caller that is not a member."""

    def intercept(self, *, unary: Unary, server_stream: ServerStream, bidi: Bidi) -> "Method":
        """Return this method with the interceptor for its kind in place of its handler. Interceptors call the handler.

        Raises:
            RuntimeError: there is no interceptor for this kind.
        """
        interceptor: Any = {Kind.UNARY: unary, Kind.SERVER_STREAM: server_stream, Kind.BIDI: bidi}.get(self.kind)
        if interceptor is None:
            name = getattr(self.handler, "__qualname__", "a handler")
            raise RuntimeError(f"no interceptor for {name}, a {self.kind.value} method")
        return Method(self.kind, interceptor, self.calls, self.max_receive_bytes, self.limited)

    def encode_response(self, response: Response, max_bytes: int, context: Context) -> FramedResponse:
        """Frame the response of a unary call, and count it in its allocation and in the metrics.

        Raises:
            StatusError: RESOURCE_EXHAUSTED if the response exceeds `max_bytes`, or UNAVAILABLE as in
                `ResponseAllocation.cover`.
        """
        body: FramedResponse
        if isinstance(response, SharedMessage) and response.body.bytes > COPIED_BYTES:
            body = frame_shared(response, max_bytes)
        else:
            body = frame_response(response, max_bytes)
        size = len(body)
        if context.allocation is not None:
            context.allocation.cover(size, required=context.writes)
        calls = self.calls
        calls.sent += 1
        calls.sent_bytes += size - PREFIX_BYTES
        return body

    @classmethod
    def unary(cls, handler: Unary) -> "Method":
        """Return a method with one request and one response."""
        return cls(Kind.UNARY, handler)

    @classmethod
    def server_stream(cls, handler: ServerStream) -> "Method":
        """Return a method with one request and a stream of responses."""
        return cls(Kind.SERVER_STREAM, handler)

    @classmethod
    def client_stream(cls, handler: ClientStream, max_receive_bytes: int = 0, *, limited: bool = True) -> "Method":
        """Return a method with a stream of requests and one response."""
        return cls(Kind.CLIENT_STREAM, handler, max_receive_bytes=max_receive_bytes, limited=limited)

    @classmethod
    def bidi(cls, handler: Bidi, *, limited: bool = True) -> "Method":
        """Return a method that streams in both directions."""
        return cls(Kind.BIDI, handler, limited=limited)
