"""The types of ASGI, and the names of raftkv's extensions."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, MutableMapping
from typing import Any

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
ASGIApp = Callable[[Scope, Receive, Send], Coroutine[Any, Any, None]]

Headers = tuple[tuple[bytes, bytes], ...]
BodyCallback = Callable[[bytes, bool], None]
"""Called with a chunk of a request's body and whether it is the last one. Must not raise."""

SHARED_REST = "raftkv.shared_rest"
"""Key of a body event: the `SharedBody` that the remaining events of the response will carry."""
DIRECT = "raftkv.direct"
"""Key in a scope's extensions: the `raftkv.transport.http.stream.Stream` of the request, if raftkv's HTTP/2 server
received it. It is faster than ASGI's `receive` and `send`."""

BODY_COMPLETE = "raftkv.body_complete"
"""Key in the extensions of a scope without `DIRECT`: a function that returns whether the whole body has arrived."""

TRY_SEND = "raftkv.try_send"
"""Key in the extensions of a request over HTTP/1.1: a function that sends its arguments, chunks of a started
response's body, in one write and returns True, or returns False if they must go through `send`."""

COUNTED_STREAM = "raftkv.counted_stream"
"""Key in a scope: set if the request already counts as an open stream."""

ALLOCATION = "raftkv.allocation"
"""Key in a scope: the `Allocation` of an HTTP request, which ends if the request becomes a gRPC call."""

ACCOUNT = "raftkv.account"
"""Key in a scope: the `raftkv.load.accounts.Account` of the request's connection."""

CERTIFICATE_USER = "raftkv.certificate_user"
"""Key in a scope: the user named by the client's certificate, or an empty string."""

IDENTITY = "raftkv.identity"
"""Key in a scope: what the connection has proved. That is `UNIX_SOCKET`, or else the original `CERTIFICATE_USER`, which
the JSON gateway clears."""
UNIX_SOCKET = "unix:"
"""The `IDENTITY` of a connection to a Unix socket, which the file system has admitted."""

TEXT: Headers = ((b"content-type", b"text/plain; charset=utf-8"),)
ONLY_TEXT: Headers = (*TEXT, (b"x-content-type-options", b"nosniff"))
"""Headers that also stop browsers from guessing another content type."""


async def respond(send: Send, status: int, body: bytes, headers: Iterable[tuple[bytes, bytes]]) -> None:
    """Send a complete response, unless the client has disconnected. `content-length` is added.

    Args:
        send: the request's ASGI function.
        status: the HTTP status code.
        body: the whole body.
        headers: pairs of a lower-case name and a value.
    """
    try:
        headers = [*headers, (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})
    except OSError:
        return
