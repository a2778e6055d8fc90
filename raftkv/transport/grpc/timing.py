"""An interceptor that measures how long handlers take (`--metrics extensive`)."""

import time
from collections.abc import AsyncIterator

from raftkv.transport.grpc.framing import Response
from raftkv.transport.grpc.method import Context, Method
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.responses import close_stream

BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper bounds of the buckets of grpc_server_handling_seconds."""


def with_timing(method: Method) -> Method:
    """Return a method that records the duration of each call in `calls.durations`; of a stream, from start to end."""
    times = method.calls.measure_durations(BOUNDS)

    async def unary(request: bytes, context: Context) -> Response:
        started = time.perf_counter()
        try:
            return await method.call_unary(request, context)
        finally:
            times.observe(time.perf_counter() - started)

    async def stream(request: bytes | Requests, context: Context) -> AsyncIterator[bytes]:
        started = time.perf_counter()
        responses = method.call_streaming(request, context)
        try:
            async for message in responses:
                yield message
        finally:
            times.observe(time.perf_counter() - started)
            await close_stream(responses)

    return method.intercept(unary=unary, server_stream=stream, bidi=stream)
