"""The interface between the server and its application: one request and its response, in any of the protocols."""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol

from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import Request

logger = logging.getLogger(__name__)

type Work = Coroutine[Any, Any, None]

BODILESS = frozenset((204, 304))
"""Statuses whose responses have no body."""
TEXT: Headers = ((b"content-type", b"text/plain; charset=utf-8"),)
ONLY_TEXT: Headers = (*TEXT, (b"x-content-type-options", b"nosniff"))
"""Headers that also stop browsers from guessing another content type."""


class Disconnected(Exception):
    """The client disconnected, so nobody reads a response."""


class Exchange(Protocol):
    """A request and its response. HTTP/2's `Stream`, `Http1` and `WebSocket` implement it.

    Only `read` and `drain` wait, and raise `Disconnected`. The other methods do nothing after the client has left.
    """

    request: Request
    request_ended: bool
    """Whether the whole body has arrived. Right after `read`, it tells whether that was the last chunk."""

    async def read(self) -> bytes:
        """Return the next chunk of the body. After the last one, wait until the client disconnects."""

    def start(self, status: int, headers: Headers) -> None:
        """Begin the response. The headers, whose names are in lower case, are sent with the first `write` or `end`."""

    def write(self, body: bytes) -> None:
        """Send a chunk of the body, or queue it. Call `drain` before the next one."""

    def try_write(self, chunks: Sequence[bytes]) -> bool:
        """Send further chunks in one write to the socket, or return False if they would have to wait."""

    async def drain(self) -> None:
        """Wait while too much of the response is queued."""

    def end(self, body: bytes = b"") -> None:
        """Complete the response with its last chunk."""


class Application(Protocol):
    """What a server passes its requests to."""

    def start(self, exchange: Exchange) -> Work | None:
        """Return the coroutine that handles a request, which the server runs in a task.

        A `Stream` can be handled without a task. Return None then, and call `Stream.finish` in the end.
        """

    def stop_streams(self) -> None:
        """End the responses that would never end by themselves, because the server is stopping."""


def respond(exchange: Exchange, status: int, body: bytes, headers: Headers) -> None:
    """Send a complete response.

    Args:
        headers: all headers except `content-length`.
    """
    exchange.start(status, (*headers, (b"content-length", b"%d" % len(body))))
    exchange.end(body)


def log_failure(task: asyncio.Task[None]) -> None:
    """Log the exception of an application's finished task, unless the client has caused it by leaving."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, Disconnected):
        logger.error("the application failed to handle a request", exc_info=error)
