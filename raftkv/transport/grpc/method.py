"""Methods, whose handlers work on encoded messages, and the context of a call."""

import base64
import binascii
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from enum import Enum
from typing import Any

from raftkv.load.allocations import ResponseAllocation
from raftkv.protocol.caller import Caller
from raftkv.protocol.phases import Phases
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.call import UnaryResult
from raftkv.transport.grpc.cancellation import TaskCancelScope, deadline_of
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import Response
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.stream_responses import StreamResponses
from raftkv.transport.http.requests import Request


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
        request: Request,
        allocation: ResponseAllocation,
        cancel_scope: TaskCancelScope | None = None,
        responses: StreamResponses | None = None,
        deadline: float | None = None,
    ) -> None:
        """Describe a call that has just arrived.

        Args:
            request: its metadata and its connection.
            allocation: the memory of the response.
            cancel_scope: ends a streaming call from outside its handler.
            responses: the sending side of a streaming call.
            deadline: applies unless `check_headers` finds a timeout.
        """
        self.request = request
        self.message = b""
        """The encoded request, once it has arrived; empty if the client streams its requests."""
        self.phases = Phases()
        self.account = allocation.account
        """The memory of the call's connection."""
        self.allocation = allocation
        """The memory of the response. The handler passes it to its read, and the server releases it."""
        self._metadata: Mapping[str, str | bytes] | None = None
        self.deadline = deadline
        """Loop time (seconds) at which the call ends; None: never."""
        self.certificate_user = request.connection.certificate_user
        """User named by the client's certificate, or an empty string."""
        self.identity = request.connection.identity
        """What the connection has proved, or an empty string."""
        self.needs_auth = False
        """Whether the call is refused while authentication is off; set by an interceptor."""
        self.caller: Caller | None = None
        """The authenticated caller; set by an interceptor."""
        self.writes = False
        """Whether the call changes data; set by its handler. No limit on bytes in flight refuses its response."""
        self.waits = False
        """Whether an interceptor holds the call back from its handler; set by that interceptor."""
        self._observers: tuple[Callable[[Context, object, Code], None], ...] = ()
        self._responses = responses
        self.cancel_scope = cancel_scope
        """Ends a streaming call from outside; None for unary calls."""

    def check_headers(self) -> None:
        """Set the deadline. Raise StatusError if the timeout is 0 or malformed, or the compression is unknown."""
        encoding, timeout = self.request.fields.get(b"grpc-encoding"), self.request.fields.get(b"grpc-timeout")
        if encoding and encoding not in (b"identity", b"gzip"):
            text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding.decode("latin-1")}"'
            raise StatusError(Code.UNIMPLEMENTED, text)
        if timeout is not None:
            self.deadline = deadline_of(timeout)

    @property
    def responses(self) -> StreamResponses:
        """The sending side of a streaming call, for a handler that writes its responses instead of yielding them."""
        assert self._responses is not None, "a unary call returns its response"
        return self._responses

    def trust_connection(self) -> None:
        """Note that the caller's credentials are valid, so that its connection is no longer unauthenticated."""
        if self.account.on_credentials is not None:
            self.account.on_credentials()

    def observe_requests(self, observer: Callable[[Context, object, Code], None]) -> None:
        """Add a function that `report_request` calls. It may raise an error to refuse the request."""
        self._observers = (*self._observers, observer)

    def report_request(self, request: object, code: Code) -> None:
        """Pass one request of a stream and its status to each observer. Their errors propagate.

        `request` is None if it only counts as load, such as a request for progress.
        """
        for observer in self._observers:
            observer(self, request, code)

    @property
    def peer(self) -> str:
        """Address of the client as host:port, or an empty string if it is unknown."""
        client = self.request.connection.client
        return "{}:{}".format(*client) if client else ""

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The call's metadata, as `parse_metadata` returns it."""
        if self._metadata is None:
            self._metadata = parse_metadata(self.request.headers)
        return self._metadata


def parse_metadata(headers: Iterable[tuple[bytes, bytes]]) -> Mapping[str, str | bytes]:
    """Return metadata by lower-case name; bytes if that ends in -bin. The first value of a name counts, as in etcd."""
    return dict(reversed([*_metadata(headers)]))


def _metadata(headers: Iterable[tuple[bytes, bytes]]) -> Iterable[tuple[str, str | bytes]]:
    for name, value in headers:
        if name.endswith(b"-bin"):
            try:
                yield name.decode("latin-1"), base64.b64decode(value + b"=" * (-len(value) % 4), validate=True)
            except binascii.Error:
                continue
        elif not name.startswith((b":", b"grpc-")):
            yield name.decode("latin-1"), value.decode("latin-1")


type Unary = Callable[[bytes, Context], Awaitable[Response]]
"""The handler of a unary method. Like all handlers, it receives and returns encoded messages."""
type ServerStream = Callable[[bytes, Context], AsyncIterator[bytes]]
type ClientStream = Callable[[Requests, Context], Awaitable[Response]]
type Bidi = Callable[[Requests, Context], AsyncIterator[bytes]]
type Handler = Unary | ServerStream | ClientStream | Bidi


class Method:
    """An RPC method. Its handler fails a call by raising `StatusError`; other exceptions are bugs: logged, INTERNAL."""

    def __init__(
        self,
        kind: Kind,
        handler: Handler,
        calls: MethodCounters | None = None,
        max_receive_bytes: int = 0,
        limited: bool = True,
    ) -> None:
        """Describe a method.

        Args:
            kind, handler: which sides of a call stream, and the function that serves it.
            calls: the counters, if they are shared with another method.
            max_receive_bytes: the maximum size of a request message of a stream; 0: the limit of the application.
            limited: whether calls ask for their memory. Streams between members do not, and refuse non-members.
        """
        self.kind = kind
        self.handler: Callable[[Any, Context], Any] = handler
        """A `Unary`, `ServerStream`, `ClientStream` or `Bidi`, depending on `kind`."""
        self.calls = calls or MethodCounters()
        self.max_receive_bytes, self.limited = max_receive_bytes, limited
        self.on_end: Callable[[Context, UnaryResult, int], None] | None = None
        """Receives each call as it ends, its result (empty for a successful stream), and the bytes of its responses."""
        self.on_sent: Callable[[Context, int, bytes], None] | None = None
        """Receives a streaming call whenever it sends, with the bytes and the key of `StreamResponses.on_sent`."""

    def intercept(self, *, unary: Unary, server_stream: ServerStream, bidi: Bidi) -> Method:
        """Return this method with the interceptor for its kind in place of its handler. Interceptors call the handler.

        Raises:
            RuntimeError: there is no interceptor for this kind.
        """
        by_kind: dict[Kind, Handler] = {Kind.UNARY: unary, Kind.SERVER_STREAM: server_stream, Kind.BIDI: bidi}
        interceptor = by_kind.get(self.kind)
        if interceptor is None:
            name = getattr(self.handler, "__qualname__", "a handler")
            raise RuntimeError(f"no interceptor for {name}, a {self.kind.value} method")
        return Method(self.kind, interceptor, self.calls, self.max_receive_bytes, self.limited)

    @classmethod
    def unary(cls, handler: Unary) -> Method:
        """Return a method with one request and one response."""
        return cls(Kind.UNARY, handler)

    @classmethod
    def server_stream(cls, handler: ServerStream) -> Method:
        """Return a method with one request and a stream of responses."""
        return cls(Kind.SERVER_STREAM, handler)

    @classmethod
    def client_stream(cls, handler: ClientStream, max_receive_bytes: int = 0, *, limited: bool = True) -> Method:
        """Return a method with a stream of requests and one response."""
        return cls(Kind.CLIENT_STREAM, handler, max_receive_bytes=max_receive_bytes, limited=limited)

    @classmethod
    def bidi(cls, handler: Bidi, *, limited: bool = True) -> Method:
        """Return a method that streams in both directions."""
        return cls(Kind.BIDI, handler, limited=limited)
