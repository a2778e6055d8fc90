"""The sending side of a streaming call."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import MAX_UNSENT_BYTES, READ_SECONDS
from raftkv.transport.grpc.call import Sink
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import (
    CHUNK_BYTES,
    PREFIX_BYTES,
    Deframer,
    Response,
    chunks_of,
    frame,
    frame_response,
    response_bytes,
)
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.http.exchange import Disconnected
from raftkv.transport.http.stream import Stream


@dataclass(eq=False, repr=False)
class StreamResponses:
    """Sends the responses of a streaming call to its HTTP/2 stream, with their prefixes, or else to its `Sink`.

    Normally a handler yields its messages, and `App` passes them to `send`. Watches and renewals are too frequent to
    wake a task for each, so callbacks `write` them. A handler must not do both.
    """

    _max_bytes: int
    _calls: MethodCounters
    _allocation: ResponseAllocation
    _sink: Stream | Sink
    _frames: Deframer | None = None
    sent_bytes: int = 0
    on_sent: Callable[[int, bytes], None] | None = None
    """Receives the bytes of each write and an empty key. Watches call it themselves instead, with their keys."""

    async def send(self, message: Response) -> None:
        """Send a message and wait until the server has taken it.

        Raises:
            Disconnected: the client disconnects or stops reading.
            StatusError: RESOURCE_EXHAUSTED if the message exceeds its size limit, or UNAVAILABLE if it exceeds the
                limit on bytes in flight.
        """
        sink, size = self._sink, PREFIX_BYTES + response_bytes(message, self._max_bytes)
        try:
            if size > CHUNK_BYTES:
                self._allocation.cover(size)
            if isinstance(sink, Stream):
                for chunk in chunks_of(frame_response(message, size - PREFIX_BYTES)):
                    sink.write(chunk)
                    await self._taken(size)
            else:
                sink.write([b"".join(chunks_of(message))], at_once=False)
                await self._taken(size)
        except TimeoutError as error:
            raise Disconnected from error
        finally:
            self._allocation.resize(0)
        self._count(size, 1)

    def _taken(self, size: int) -> Awaitable[None]:
        drained = self._sink.drain(MAX_UNSENT_BYTES)
        return within(READ_SECONDS, drained) if size > CHUNK_BYTES else drained

    def _count(self, size: int, count: int, *, report: bool = True) -> None:
        size -= count * PREFIX_BYTES
        self.sent_bytes += size
        self._calls.sent += count
        self._calls.sent_bytes += size
        if report and self.on_sent is not None:
            self.on_sent(size, b"")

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

    def write(self, message: bytes, count: int) -> None:
        """Send a message `count` times, without waiting. If that leaves it `congested`, call `drain`."""
        if isinstance(self._sink, Stream):
            self._sink.write(count * frame(message, len(message)))
        else:
            self._sink.write(count * [message], at_once=False)
        self._count(count * (PREFIX_BYTES + len(message)), count)

    def write_framed(self, data: bytes, count: int) -> None:
        """Like `write`, for watches, which add the prefixes once for all streams. `data` may end inside a message."""
        if isinstance(self._sink, Stream):
            self._sink.write(data)
        else:
            frames = self._frames = self._frames or Deframer(b"identity", max_bytes=1 << 32)
            at_once = not frames.waiting_bytes and len(data) < self._sink.available_window()
            self._sink.write(list(frames.feed(data)), at_once=at_once and not frames.waiting_bytes)
        self._count(len(data), count, report=False)

    async def drain(self) -> None:
        """Wait until the written responses are sent.

        Raises:
            Disconnected: the client disconnects.
            StatusError: a response cannot be sent.
        """
        await self._sink.drain(0)
