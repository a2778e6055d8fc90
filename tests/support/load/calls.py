"""gRPC calls of any kind and size on the minimal HTTP/2 client. It needs no thread for a call or a connection."""

import functools
import itertools
import struct
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from hpack import Decoder

from raftkv.pb import rpc_pb2, v3election_pb2, v3lock_pb2
from tests.support.load import http2
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import frame, unframe

METHODS = {
    method.name: method
    for module in (rpc_pb2, v3election_pb2, v3lock_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
FRAME_BYTES = 1 << 14
CANCEL = 8
IN_FLIGHT = 100
TIMEOUT_SECONDS = 180.0
_header_block = functools.cache(http2.header_block)


@dataclass(slots=True)
class Call:
    """A call of one of `METHODS`."""

    method: str
    stream: int
    unsent: bytes = b""
    window_used: int = 0
    incomplete: bytes = b""
    responses: deque[bytes] = field(default_factory=deque)
    status: str = ""
    """How the call has ended; empty while it is open."""


class Caller(http2.Connection):
    """A connection whose requests are queued until `flush`, or until it waits for a response."""

    def __init__(self, endpoint: str) -> None:
        super().__init__(endpoint)
        self.socket.settimeout(TIMEOUT_SECONDS)
        self.metadata: dict[str, str] = {}
        """Headers of the calls that start from now on."""
        self._endpoint = endpoint
        self._calls: dict[int, Call] = {}
        self._stream_window = http2.WINDOW_DEFAULT
        self._decoder = Decoder()

    def start(self, method: str, *requests: Message) -> Call:
        """Start a call. If the method takes a stream of requests, `send` can add more."""
        call = self._calls[self._next_stream] = Call(method, self._next_stream)
        self._next_stream += 2
        path = f"/{METHODS[method].containing_service.full_name}/{method}"
        block = _header_block(self._endpoint, path, *self.metadata.items())
        self._waiting.append((0, http2.encode_frame(http2.HEADERS, http2.END_HEADERS, call.stream, block)))
        self.send(call, *requests)
        return call

    def send(self, call: Call, *requests: Message) -> None:
        """Add requests to a call, and queue as much as its window allows."""
        call.unsent += b"".join(frame(request.SerializeToString()) for request in requests)
        while (size := min(len(call.unsent), FRAME_BYTES, self._stream_window - call.window_used)) > 0:
            data, call.unsent = call.unsent[:size], call.unsent[size:]
            call.window_used += size
            last = not call.unsent and not METHODS[call.method].client_streaming
            self._waiting.append((size, http2.encode_frame(http2.DATA, http2.END_STREAM * last, call.stream, data)))

    def cancel(self, call: Call) -> None:
        """Reset the stream of a call."""
        self._waiting.append((0, http2.encode_frame(http2.RST_STREAM, 0, call.stream, CANCEL.to_bytes(4))))

    def response(self, call: Call) -> Any:
        """Wait for the next response of a call, and return it decoded.

        Raises:
            CheckFailed: the call has ended without one.
        """
        while not call.responses:
            if call.status:
                raise CheckFailed(f"{call.method} ended with {call.status}")
            self._exchange()
        return GetMessageClass(METHODS[call.method].output_type).FromString(call.responses.popleft())

    def wait_ended(self, call: Call) -> None:
        """Wait until the server has ended a call."""
        while not call.status:
            self._exchange()

    def call(self, method: str, request: Message) -> Any:
        """Make a call, and return its response."""
        return self.response(self.start(method, request))

    def call_each(self, method: str, requests: Iterable[Message], in_flight: int = IN_FLIGHT) -> list[Any]:
        """Make a call for each request, several at a time, and return the responses."""
        waiting, responses = iter(requests), []
        while calls := [self.start(method, request) for request in itertools.islice(waiting, in_flight)]:
            responses += [self.response(call) for call in calls]
        return responses

    def _exchange(self) -> None:
        self.flush()
        for one in self.receive():
            call = self._calls[one.stream]
            if one.kind == http2.DATA:
                messages, call.incomplete = unframe(call.incomplete + one.payload)
                call.responses += messages
            elif one.kind == http2.WINDOW_UPDATE:
                call.window_used -= int.from_bytes(one.payload)
                self.send(call)
            elif one.kind == http2.HEADERS:
                headers = self._decoder.decode(one.payload)
                if one.flags & http2.END_STREAM:
                    call.status = str(headers)
            elif one.kind == http2.RST_STREAM:
                call.status = call.status or f"a reset with the code {int.from_bytes(one.payload)}"

    def _control(self, one: http2.Frame) -> None:
        super()._control(one)
        if one.kind == http2.SETTINGS:
            settings = dict(struct.iter_unpack("!HI", one.payload))
            self._stream_window = settings.get(http2.INITIAL_WINDOW_SIZE, self._stream_window)
            for call in self._calls.values():
                self.send(call)
