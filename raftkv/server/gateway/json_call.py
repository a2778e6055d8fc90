"""A call as clients of the JSON gateway make it."""

import asyncio
from functools import partial
from typing import Any

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import STREAM_BYTES
from raftkv.protocol.status import StatusError
from raftkv.server.gateway.json_requests import JsonRequests
from raftkv.server.gateway.json_responses import JsonResponses
from raftkv.transport.grpc import Admission, App, Requests
from raftkv.transport.grpc.call import UnaryResult
from raftkv.transport.http.requests import Request


class JsonCall:
    """The `Call` of an HTTP request whose first message is decoded. See there for the meaning of the methods."""

    def __init__(
        self, request: Request, admission: Admission, requests: JsonRequests, responses: JsonResponses
    ) -> None:
        """Prepare a call, which `serve` then runs.

        Args:
            request: the method's path, the metadata and the connection.
            admission: the memory of the HTTP request, which that of the call replaces.
            requests, responses: the two directions of the HTTP request.
        """
        self.request = request
        self.request_ended = True
        self.is_counted = admission.is_stream
        self.sink = responses
        self._admission = admission
        self._requests = requests
        self._result: asyncio.Future[tuple[UnaryResult, int]] = asyncio.get_running_loop().create_future()
        self._waited_for: asyncio.Future[Any] | None = None
        self._retained: ResponseAllocation | None = None

    async def serve(self, grpc: App) -> None:
        """Start the call, and return after its response. The server cancels this if the client disconnects."""
        # Calls that kept one allocation while they waited for another could wait for each other.
        self._admission.allocation.release()
        if (work := grpc.start(self)) is not None:
            await work
            return
        try:
            result, size = await self._result
            if isinstance(result, StatusError):
                await self.sink.end(result)
            elif result is not None:
                await self.sink.send_only(result, size)
        except asyncio.CancelledError:
            if self._waited_for is not None:
                self._waited_for.cancel()
            raise
        finally:
            if self._retained is not None:
                self._retained.release()

    async def admit(self, allocation: Allocation) -> None:
        await allocation.acquire(2 * STREAM_BYTES)

    # Unary calls

    def try_receive(self, max_bytes: int, allocation: Allocation) -> bytes | None:
        [message] = self._requests.ready
        if len(message) > min(max_bytes, STREAM_BYTES) or not allocation.try_resize(2 * STREAM_BYTES):
            return None
        allocation.resize(STREAM_BYTES + len(message))
        return self._requests.take(max_bytes)[0]

    async def receive(self, max_bytes: int, allocation: Allocation) -> bytes:
        [message] = self._requests.take(max_bytes)
        await allocation.receive(STREAM_BYTES + len(message), len(message))
        return message

    def cancel_on_disconnect(self, future: asyncio.Future[Any]) -> None:
        self._waited_for = future
        if self._result.cancelled():
            future.cancel()

    def respond(self, result: UnaryResult, size: int, allocation: ResponseAllocation) -> None:
        self._waited_for = None
        if not self._result.cancelled():
            self._retained = allocation
            allocation.retain()
            self._result.set_result((result, size))

    # Streaming calls

    def start_requests(self, max_bytes: int, requests: Requests) -> None:
        requests.start_reader(partial(self._requests.feed, max_bytes, requests))

    def start_responses(self) -> None:
        """Send nothing, because the first line determines the HTTP status."""

    async def end(self, error: StatusError | None) -> None:
        await self.sink.end(error)
