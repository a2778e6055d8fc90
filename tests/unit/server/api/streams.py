"""Runs a streaming handler without a transport."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from raftkv.load.allocations import ResponseAllocation
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.method import Bidi, Context
from raftkv.transport.grpc.responses import forward
from raftkv.transport.grpc.sink import AsgiSink
from raftkv.transport.grpc.stream_responses import StreamResponses
from tests.support.budgets import unlimited_account


async def writes_of(handler: Bidi, requests: Any, agent: str = "", **context: Any) -> AsyncIterator[bytes]:
    """Serve a call in a task, and yield each of its writes. `context` has further arguments of `Context`."""
    events: asyncio.Queue[Any] = asyncio.Queue()
    responses = StreamResponses(
        events.put, 1 << 20, MethodCounters(), ResponseAllocation(unlimited_account()), AsgiSink(events.put)
    )
    headers = [(b"user-agent", agent.encode())]
    call = handler(requests, Context(headers, None, None, responses=responses, **context))
    task = asyncio.create_task(forward(call, responses.send))
    task.add_done_callback(lambda _: events.put_nowait(None))
    try:
        while event := await events.get():
            yield event["body"]
        task.result()
    finally:
        task.cancel()
        await asyncio.wait([task])
