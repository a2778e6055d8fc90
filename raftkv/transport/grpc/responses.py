"""Sending responses and statuses through ASGI."""

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from raftkv.load.policy import READ_SECONDS
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import ChunkedMessage, FramedResponse, percent_encode
from raftkv.transport.http.asgi import SHARED_REST, Send

logger = logging.getLogger(__name__)

HEADERS = ((b"content-type", b"application/grpc"), (b"grpc-accept-encoding", b"identity,gzip"))
OK = ((b"grpc-status", b"0"),)
EMPTY_BODY = {"type": "http.response.body", "body": b"", "more_body": True}
START = {"type": "http.response.start", "status": 200, "headers": HEADERS, "trailers": True}
_END = {"type": "http.response.body", "body": b"", "more_body": False}
_TRAILERS_OK = {"type": "http.response.trailers", "headers": OK}


def to_status(error: Exception, handler: Callable[..., object]) -> StatusError:
    """Return the status for an exception of a handler. Anything but a `StatusError` is a bug and logged."""
    if isinstance(error, StatusError):
        return error
    logger.error("%s failed", getattr(handler, "__qualname__", "a handler"), exc_info=error)
    return StatusError(Code.INTERNAL, f"internal error: {type(error).__name__}")


async def send_error(send: Send, error: Exception, handler: Callable[..., object], *, started: bool) -> Code:
    """End a call with the status for an exception of a handler, and return its code.

    Args:
        send: the request's ASGI function.
        error: the exception.
        handler: the handler that raised it, which the log names if the exception is a bug.
        started: whether the response headers have been sent.
    """
    status = to_status(error, handler)
    await send_status(send, status, started=started)
    return status.code


async def send_response(send: Send, response: FramedResponse) -> None:
    """Send the complete response of a unary call, as fast as the client reads."""
    try:
        await send(START)
        chunks: Iterable[bytes]
        if isinstance(response, SharedMessage):
            await send({**EMPTY_BODY, "body": response.head, SHARED_REST: response.body})
            chunks = response.body.chunks
        else:
            chunks = response.chunks() if isinstance(response, ChunkedMessage) else [response]
        for chunk in chunks:
            async with asyncio.timeout(READ_SECONDS):
                await send({**EMPTY_BODY, "body": chunk})
    except OSError:
        # The client disconnected or stopped reading.
        return
    await send_status(send, None, started=True)


async def forward(responses: AsyncIterator[bytes], send: Callable[[bytes], Awaitable[None]]) -> None:
    """Send each message of a streaming handler, and always close the handler."""
    try:
        async for message in responses:
            await send(message)
    finally:
        # If this coroutine is itself being closed, for example together with its event loop, it cannot await anything.
        if not isinstance(sys.exception(), GeneratorExit):
            await close_stream(responses)


async def close_stream(responses: AsyncIterator[bytes]) -> None:
    """Close a streaming handler now, so that its `finally` blocks do not wait for the garbage collector.

    An interceptor that iterates over another handler's responses must also close them.
    """
    aclose = getattr(responses, "aclose", None)
    # A generator is still running only if the garbage collector closes an abandoned call.
    if aclose is not None and not getattr(responses, "ag_running", False):
        await aclose()


async def respond_after(
    ready: Callable[[], Awaitable[None]], start: Callable[[], AsyncIterator[bytes]]
) -> AsyncIterator[bytes]:
    """Wait until `ready` returns, then start a stream and pass on its responses."""
    await ready()
    responses = start()
    try:
        async for response in responses:
            yield response
    finally:
        await close_stream(responses)


async def without_messages(serve: Callable[[], Awaitable[None]]) -> AsyncIterator[bytes]:
    """Run a streaming handler that writes to `Context.responses`, in the form that interceptors expect."""
    await serve()
    return
    yield  # type: ignore[unreachable]


async def send_status(send: Send, error: Exception | None, *, started: bool) -> None:
    """End a call with a status; OK without an error.

    ASGI cannot express a response of a single HEADERS frame ("Trailers-Only"). raftkv's server joins these events into
    one frame if the response has not started.
    """
    trailers = _TRAILERS_OK
    if isinstance(error, StatusError):
        status = [(b"grpc-status", b"%d" % error.code), (b"grpc-message", percent_encode(error.message))]
        trailers = {"type": "http.response.trailers", "headers": status}
    try:
        if not started:
            await send(START)
        await send(_END)
        await send(trailers)
    except OSError:
        return
