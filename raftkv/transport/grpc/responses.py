"""Running and closing the handlers that yield their responses."""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable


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
