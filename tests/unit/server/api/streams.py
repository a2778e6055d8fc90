"""Runs a streaming handler without a transport."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from raftkv.load.allocations import ResponseAllocation
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import frame
from raftkv.transport.grpc.method import Bidi
from raftkv.transport.grpc.responses import forward
from raftkv.transport.grpc.stream_responses import StreamResponses
from tests.support.budgets import unlimited_account
from tests.support.serving import call_context


class _SlowSink:
    """Sends nothing before it is drained."""

    def __init__(self, writes: asyncio.Queue[bytes | None]) -> None:
        self._writes = writes
        self._unsent: list[bytes] = []

    @property
    def congested(self) -> bool:
        return bool(self._unsent)

    def available_window(self) -> int:
        return 0 if self._unsent else 64 << 10

    def write(self, messages: list[bytes], at_once: bool) -> None:
        self._unsent.append(b"".join(frame(message, len(message)) for message in messages))

    async def drain(self, max_bytes: int) -> None:
        while self._unsent:
            self._writes.put_nowait(self._unsent.pop(0))


async def writes_of(handler: Bidi, requests: Any, agent: str = "", **context: Any) -> AsyncIterator[bytes]:
    """Serve a call in a task, and yield each of its writes. `context` has further arguments of `call_context`."""
    writes: asyncio.Queue[bytes | None] = asyncio.Queue()
    responses = StreamResponses(1 << 20, MethodCounters(), ResponseAllocation(unlimited_account()), _SlowSink(writes))
    call = handler(requests, call_context([(b"user-agent", agent.encode())], responses=responses, **context))
    task = asyncio.create_task(forward(call, responses.send))
    task.add_done_callback(lambda _: writes.put_nowait(None))
    try:
        while (body := await writes.get()) is not None:
            yield body
        task.result()
    finally:
        task.cancel()
        await asyncio.wait([task])
