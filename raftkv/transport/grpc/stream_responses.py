"""The sending side of a streaming call."""

from collections.abc import Callable
from dataclasses import dataclass

from raftkv.load.accounts import Account
from raftkv.transport.grpc.cancellation import Disconnected
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import (
    CHUNK_BYTES,
    PREFIX_BYTES,
    ChunkedMessage,
    FramedMessages,
    Response,
    frame_response,
)
from raftkv.transport.grpc.inflight import check_response_fits
from raftkv.transport.grpc.responses import EMPTY_BODY, START, send_all_but_last
from raftkv.transport.http.asgi import Send
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.stream import Stream


@dataclass(eq=False, repr=False)
class StreamResponses:
    """Sends the responses of a streaming call.

    Normally a handler yields its messages, and `App` passes them to `send`. On raftkv's own server, code outside the
    handler may also call this object to write messages immediately. Such a call has no backpressure, so check
    `congested` first.
    """

    _send: Send
    _max_bytes: int
    _calls: MethodCounters
    _load: ServerLoad
    _account: Account
    _direct: Stream | None
    _try_send: Callable[[bytes], bool] | None = None
    """The extension `TRY_SEND`, if the server has it."""
    started: bool = False
    _busy: bool = False
    """Whether a message is partly sent, so that nothing else may be sent."""

    async def start(self) -> None:
        """Send the response headers.

        Raises:
            Disconnected: the client has disconnected.
        """
        self.started = True
        try:
            await self._send(START)
            # An empty body flushes the headers. Servers hold them back until the body starts, because the response may
            # consist of a single header block.
            await self._send(EMPTY_BODY)
        except OSError as error:
            raise Disconnected from error

    async def send(self, message: Response | FramedMessages) -> None:
        """Send a message and wait until the server has taken it.

        Raises:
            Disconnected: the client disconnects or stops reading.
            StatusError: RESOURCE_EXHAUSTED if the message exceeds its size limit, or UNAVAILABLE if it exceeds the
                limit on bytes in flight.
        """
        body: bytes | ChunkedMessage
        if isinstance(message, FramedMessages):
            body, count = message.data, message.count
            if len(body) > CHUNK_BYTES:
                body = ChunkedMessage(body)
        else:
            body, count = frame_response(message, self._max_bytes), 1
        size = len(body)
        if not self.started:
            await self.start()
        self._busy = True
        self._account.response_bytes += size
        try:
            if isinstance(body, ChunkedMessage):
                check_response_fits(self._load, size)
                body = await send_all_but_last(self._send, body, self._load)
            await self._send({"type": "http.response.body", "body": body, "more_body": True})
        except OSError as error:
            raise Disconnected from error
        finally:
            self._busy = False
            self._account.response_bytes -= size
        self._count(size, count)

    def try_send(self, messages: FramedMessages) -> bool:
        """Send messages now through the extension `TRY_SEND`. Return False if they must go through `send`."""
        if self._busy or self._try_send is None or not self._try_send(messages.data):
            return False
        self._count(len(messages.data), messages.count)
        return True

    def _count(self, size: int, count: int) -> None:
        self._calls.sent += count
        self._calls.sent_bytes += size - count * PREFIX_BYTES

    def available_window(self) -> int:
        """Return how many bytes can be sent now; 0 while earlier responses wait."""
        return 0 if self._busy or self._direct is None else self._direct.available_window()

    @property
    def congested(self) -> bool:
        """Whether earlier responses wait for the client, or the client has disconnected."""
        return self._busy or self._direct is None or self._direct.closed or bool(self._direct.unsent)

    async def wait_writable(self) -> None:
        """Wait until earlier responses are sent.

        Raises:
            Disconnected: the client disconnects.
        """
        assert self._direct is not None
        await self._direct.wait_writable()
        if self._direct.closed:
            raise Disconnected

    def __call__(self, messages: FramedMessages) -> None:
        """Send messages now."""
        assert self._direct is not None
        self._direct.write(messages.data)
        self._count(len(messages.data), messages.count)
