"""The sending side of a streaming call."""

from dataclasses import dataclass

from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import MAX_UNSENT_BYTES, READ_SECONDS
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import PREFIX_BYTES, ChunkedMessage, Response, frame_response, response_bytes
from raftkv.transport.grpc.sink import Sink
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.http.exchange import Disconnected
from raftkv.transport.http.stream import Stream


@dataclass(eq=False, repr=False)
class StreamResponses:
    """Sends the responses of a streaming call to its `Sink`.

    Normally a handler yields its messages, and `App` passes them to `send`. Watches and renewals are too frequent to
    wake a task for each, so callbacks `write` them. A handler must not do both.
    """

    _max_bytes: int
    _calls: MethodCounters
    _allocation: ResponseAllocation
    _sink: Sink

    async def send(self, message: Response) -> None:
        """Send a message and wait until the server has taken it.

        Raises:
            Disconnected: the client disconnects or stops reading.
            StatusError: RESOURCE_EXHAUSTED if the message exceeds its size limit, or UNAVAILABLE if it exceeds the
                limit on bytes in flight.
        """
        body: bytes | ChunkedMessage = frame_response(message, response_bytes(message, self._max_bytes))
        size = len(body)
        try:
            if isinstance(body, ChunkedMessage):
                self._allocation.cover(size)
                for chunk in body.chunks():
                    self._sink.write(chunk)
                    await within(READ_SECONDS, self._sink.drain(MAX_UNSENT_BYTES))
            else:
                self._sink.write(body)
                await self._sink.drain(MAX_UNSENT_BYTES)
        except TimeoutError as error:
            raise Disconnected from error
        finally:
            self._allocation.resize(0)
        self._count(size, 1)

    def _count(self, size: int, count: int) -> None:
        self._calls.sent += count
        self._calls.sent_bytes += size - count * PREFIX_BYTES

    @property
    def is_direct(self) -> bool:
        """Whether messages go to the connection without a conversion, which makes a write cheap."""
        return isinstance(self._sink, Stream)

    def available_window(self) -> int:
        """Return how many bytes can be sent now; 0 while earlier responses wait."""
        return self._sink.available_window()

    @property
    def congested(self) -> bool:
        """Whether earlier responses wait, or the client has disconnected. Further writes only queue up."""
        return self._sink.congested

    def write(self, data: bytes, count: int = 1) -> None:
        """Send `count` messages with their prefixes, without waiting. If that leaves it `congested`, call `drain`."""
        self._sink.write(data)
        self._count(len(data), count)

    async def drain(self) -> None:
        """Wait until the written responses are sent.

        Raises:
            Disconnected: the client disconnects.
            StatusError: a response cannot be sent.
        """
        await self._sink.drain(0)
