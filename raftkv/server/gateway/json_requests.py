"""Decodes the body of a JSON request into request messages."""

from functools import partial

from raftkv.load.allocations import Allocation
from raftkv.load.policy import Priority
from raftkv.protocol.status import Code, StatusError
from raftkv.server.gateway.json_messages import convert, decode
from raftkv.server.gateway.json_paths import Route
from raftkv.server.gateway.json_text import InvalidJson, JsonSplitter, parsing_bytes
from raftkv.transport.grpc import Requests
from raftkv.transport.grpc.framing import check_request_bytes
from raftkv.transport.grpc.timeouts import body_deadline, in_time
from raftkv.transport.http.exchange import Exchange

_MESSAGE_OVERHEAD = 40
"""Memory of a decoded message without its content (bytes)."""


class JsonRequests:
    """The requests of a call. The body of a streaming request is a sequence of JSON objects."""

    def __init__(self, exchange: Exchange, route: Route, max_body_bytes: int) -> None:
        """`max_body_bytes` limits each JSON object. The caller releases `allocation`."""
        self._exchange = exchange
        self._route = route
        self._max_body_bytes = max_body_bytes
        self.allocation = Allocation(exchange.request.connection.account, Priority.SMALL, lasts=True)
        self._values = JsonSplitter(max_body_bytes)
        self.ready: list[bytes] = []
        """The messages that are decoded, but not taken."""
        self._begun = False
        self._body_ended = False

    async def begin(self) -> None:
        """Read the only request, or the first one of a stream, which may be empty. Then the call begins.

        Raises:
            InvalidJson: the body does not begin with a request.
            StatusError: the request is late or too large.
        """
        deadline = body_deadline()
        if self._route.request_streams:
            while not self.ready and not self._body_ended:
                await in_time(deadline, self._read_stream())
        else:
            body = bytearray()
            while not self._body_ended:
                body += await in_time(deadline, self._read())
                if len(body) > self._max_body_bytes:
                    text = f"the request's body is larger than {self._max_body_bytes} bytes"
                    raise StatusError(Code.RESOURCE_EXHAUSTED, text)
                await self.allocation.receive(len(body), len(body))
            await self.allocation.receive(parsing_bytes(body), len(body))
            await convert(len(body), lambda: self._decode(bytes(body)))
            self.allocation.set_lasting(False)
        self._begun = True

    def take(self, max_bytes: int) -> list[bytes]:
        """Return the decoded messages, which the caller must count. Raise StatusError if one exceeds `max_bytes`."""
        ready, self.ready = self.ready, []
        self.allocation.resize(self._values.waiting_bytes)
        check_request_bytes(max(map(len, ready), default=0), max_bytes)
        return ready

    async def feed(self, max_bytes: int, requests: Requests) -> None:
        """Pass on the messages as fast as the handler takes them. After the last one, wait until the client leaves."""
        await self._put(self.take(max_bytes), requests)
        while not self._body_ended:
            await self._read_stream()
            await self._put(self.take(max_bytes), requests)
        requests.stop()
        while True:
            await self._exchange.read()

    async def _put(self, messages: list[bytes], requests: Requests) -> None:
        """Count the messages as a buffer meanwhile. A burst of small ones must not count as a large request."""
        size = sum(map(len, messages)) + _MESSAGE_OVERHEAD * len(messages)
        self.allocation.account.count_buffered(size)
        try:
            for message in messages:
                await requests.put(message)
            await requests.count()
        finally:
            self.allocation.account.count_buffered(-size)

    async def _read(self) -> bytes:
        data = await self._exchange.read()
        self._body_ended = self._exchange.request_ended
        return data

    async def _read_stream(self) -> None:
        data = await self._read()
        unread_bytes = self._values.waiting_bytes + len(data)
        await self.allocation.receive(self._values.parsing_bytes(data), unread_bytes)
        try:
            await convert(unread_bytes, partial(self._decode_stream, data))
        except InvalidJson:
            if not self._begun and not self.ready:
                raise
            # Ignore the rest of the body, as etcd does: responses to the earlier requests may have been sent already.
            self._body_ended = True

    def _decode_stream(self, data: bytes) -> None:
        for value in self._values.feed(data, last=self._body_ended):
            self._decode(value)

    def _decode(self, value: bytes) -> None:
        self.ready.append(decode(self._route.request, value).SerializeToString())
