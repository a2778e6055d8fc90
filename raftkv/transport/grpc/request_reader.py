"""Splits the body of an HTTP/2 stream into the request messages of a streaming call."""

from collections.abc import Awaitable
from functools import partial

from raftkv.load.policy import UNCOUNTED_BYTES
from raftkv.transport.grpc.framing import Deframer
from raftkv.transport.grpc.requests import DIRECT_BYTES, Requests
from raftkv.transport.grpc.timeouts import body_deadline, in_time
from raftkv.transport.http.stream import Stream


class RequestReader:
    """Passes each message to `Requests` in the event-loop iteration that receives it.

    A stream needs a task only once a message is large or incomplete, or the handler falls behind. Most watches and
    lease renewals never do.
    """

    def __init__(self, stream: Stream, deframer: Deframer, requests: Requests) -> None:
        self._stream = stream
        self._deframer = deframer
        self._requests = requests
        self._message_deadline = 0.0
        """Loop time by which the current message must be complete; 0: none has started."""

    def start(self) -> None:
        """Receive messages until the requests are closed."""
        self._requests.on_close(self._stream.end_on_body)
        if not self._deframer.inflates and self._stream.unread_bytes <= UNCOUNTED_BYTES:
            self._stream.on_body(self._take_small)
        else:
            self._start_task(b"")

    def _take_small(self, data: bytes, last: bool) -> None:
        """Process a chunk of the body without a task, or leave it and all later ones to `_read`."""
        if last or (not self._requests.is_busy and len(data) <= DIRECT_BYTES):
            self._take_all(data, last)
            if self._deframer.waiting_bytes and not self._requests.has_failed:
                # The rest of the message needs a deadline, and must count as in flight.
                self._start_task(b"")
        else:
            self._start_task(data)

    def _take_all(self, data: bytes, last: bool) -> None:
        if self._requests.has_failed:
            return
        try:
            self._requests.take(self._deframer.feed(data), self._deframer.waiting_bytes)
            if last:
                self._end()
        except Exception as error:
            self._requests.fail(error)

    def _end(self) -> None:
        self._deframer.finish()
        self._requests.stop()

    def _start_task(self, first: bytes) -> None:
        self._stream.end_on_body()
        self._requests.start_reader(partial(self._read, first))

    async def _read(self, first: bytes) -> None:
        """Read until the client disconnects. `first` is a chunk that has arrived."""
        stream, last = self._stream, False
        await self._take_chunk(first)
        while True:
            if last:
                self._end()
            elif self._requests.has_callback:
                stream.on_body(self._take_all)
            await self._wait_for_body()
            last = stream.request_ended
            await self._take_chunk(stream.take_body())

    def _wait_for_body(self) -> Awaitable[None]:
        """Wait for the next chunk, with a deadline if a message has started."""
        if not self._deframer.waiting_bytes or self._requests.has_callback:
            self._message_deadline = 0.0
            return self._stream.wait_for_body()
        self._message_deadline = self._message_deadline or body_deadline()
        return in_time(self._message_deadline, self._stream.wait_for_body())

    async def _take_chunk(self, data: bytes) -> None:
        """Count a chunk as a buffer while it is split. A burst of small messages must not count as a large request."""
        account = self._stream.account
        account.count_buffered(len(data))
        try:
            await self._split(data)
        finally:
            account.count_buffered(-len(data))

    async def _split(self, data: bytes) -> None:
        """Split a chunk into messages as fast as the handler takes them. Tiny ones need many times their size."""
        deframer, end = self._deframer, 0
        while end < len(data):
            start = end
            end += DIRECT_BYTES + max(0, deframer.expected_bytes - deframer.waiting_bytes)
            for message in deframer.feed(data[start:end]):
                self._message_deadline = 0.0
                await self._requests.put(message, deframer.waiting_bytes)
        await self._requests.count(deframer.waiting_bytes)
