"""The interface between `App` and the protocols that carry calls: messages and a status."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Protocol

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import Response
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.http.requests import Request
from raftkv.transport.http.stream import Stream

logger = logging.getLogger(__name__)

type UnaryResult = Response | StatusError | None
"""The response of a unary call, or its error; None if the client has disconnected."""


class Sink(Protocol):
    """Takes the responses of a streaming call as whole messages. The JSON gateway's `JsonResponses` is one.

    As with `asyncio.StreamWriter`, a write never waits. If it leaves the sink congested, one task must `drain` it.
    """

    @property
    def congested(self) -> bool:
        """Whether earlier data has not been sent."""

    def available_window(self) -> int:
        """Return how many bytes the next write should have; 0 while the sink is congested."""

    def write(self, messages: list[bytes], *, at_once: bool) -> None:
        """Keep messages for `drain`. With `at_once`, they are few and small, and may be sent now."""

    async def drain(self, max_bytes: int) -> None:
        """Wait until at most `max_bytes` are unsent.

        Raises:
            Disconnected: the client has disconnected.
            StatusError: the data cannot be sent, and the call must end.
        """


class Call(Protocol):
    """A call of a method. `Http2Call` and the JSON gateway's `JsonCall` implement it.

    The methods that receive raise `StatusError` if a request is malformed, late or larger than `max_bytes`, or if there
    is no memory for it. Those that wait raise `Disconnected` after the client has left.
    """

    request: Request
    """The method's path, the metadata and the connection."""

    @property
    def is_counted(self) -> bool:
        """Whether `ServerLoad.streams` includes the call already."""

    @property
    def request_ended(self) -> bool:
        """Whether the request of a unary call has arrived."""

    async def admit(self, allocation: Allocation) -> None:
        """Wait until `allocation` covers a call that needs a task."""

    # Unary calls

    def try_receive(self, max_bytes: int, allocation: Allocation) -> bytes | None:
        """Return the request message if it is there and `allocation` can cover it now, otherwise None."""

    async def receive(self, max_bytes: int, allocation: Allocation) -> bytes:
        """Wait for the request message, and until `allocation` covers it. Call `admit` first."""

    def cancel_on_disconnect(self, future: asyncio.Future[Any]) -> None:
        """Cancel `future`, instead of any earlier one, if the client disconnects."""

    def respond(self, result: UnaryResult, size: int, allocation: ResponseAllocation) -> None:
        """End the call without waiting. A response has `size` bytes; the call may retain its `allocation`."""

    # Streaming calls

    @property
    def sink(self) -> Stream | Sink:
        """Where the response messages go, after `start_responses`."""

    def start_requests(self, max_bytes: int, requests: Requests) -> None:
        """Pass the request messages to `requests` as they arrive, until that is closed."""

    def start_responses(self) -> None:
        """Send the response headers, if the protocol can do so before the first message."""

    async def end(self, error: StatusError | None) -> None:
        """Send the status; OK without an error."""


def to_status(error: Exception, handler: Callable[..., object]) -> StatusError:
    """Return the status for an exception of a handler. Anything but a `StatusError` is a bug and logged."""
    if isinstance(error, StatusError):
        return error
    logger.error("%s failed", getattr(handler, "__qualname__", "a handler"), exc_info=error)
    return StatusError(Code.INTERNAL, f"internal error: {type(error).__name__}")
