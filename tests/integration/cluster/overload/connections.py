"""A gRPC client whose calls are never repeated, and whose responses can stay unread.

gRPC's libraries reconnect, repeat refused streams and read ahead, which would hide what a member did.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

import h2.exceptions
from google.protobuf.message import Message
from grpc import StatusCode
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Headers, Wire, message

OPEN_WINDOW_BYTES = 1 << 30
"""A flow-control window that no test uses up."""
CODES = {code.value[0]: code for code in StatusCode}
_RESET_CODES = {ErrorCodes.REFUSED_STREAM: StatusCode.UNAVAILABLE, ErrorCodes.CANCEL: StatusCode.CANCELLED}
"""The statuses that gRPC gives to streams that are reset. Other reasons count as INTERNAL here."""


class CallFailed(Exception):
    """A call has ended with an error, or the member has rejected or canceled its watcher."""

    def __init__(self, code: StatusCode, text: str) -> None:
        super().__init__(f"{code.name}: {text}")
        self.code = code
        self.text = text


class Connection(Wire):
    """A connection that several tasks can use, because only `receive` reads its socket."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self.acknowledge = False
        self.calls: list[Call] = []
        self.metadata: Headers = []
        """Headers of all later calls."""
        self._received = asyncio.Event()

    async def receive(self) -> None:
        """Process the member's output until the connection ends."""
        while not self.closed:
            await self.read()
            self._received.set()
            self._received.clear()

    async def flush(self) -> None:
        data = self.h2.data_to_send()
        if not self.writer.is_closing():
            self.writer.write(data)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until the condition holds or the connection has ended."""
        async with asyncio.timeout(WAIT_SECONDS):
            while not condition() and not self.closed:
                await self._received.wait()

    async def begin(self, method: str, request: Message | bytes, *, end: bool = True, read: bool = True) -> Call:
        """Start a call of a method such as "KV/Put", and send its first request.

        Args:
            method: the service and the method, in the package etcdserverpb.
            request: a message, or the bytes of the body.
            end: whether to half-close the call.
            read: whether to accept more of the response than HTTP/2's initial window of 64 KiB.
        """
        call = Call(self, await self.open(f"/etcdserverpb.{method}", self.metadata))
        self.calls.append(call)
        if read:
            await call.read()
        await call.send(request, end=end)
        return call

    async def unary(self, method: str, request: Message) -> bytes:
        """Return the only response of a call, or raise `CallFailed`."""
        (response,) = await (await self.begin(method, request)).result()
        return response


class Call:
    """A call of any kind."""

    def __init__(self, connection: Connection, stream: int) -> None:
        self._connection = connection
        self._stream = stream
        self._answer = connection.answers[stream]
        self._reads = False

    @property
    def ended(self) -> bool:
        return self._answer.ended or self._answer.reset is not None or self._connection.closed

    @property
    def answered(self) -> bool:
        """Whether the call has ended, or a part of a response is waiting for `next`."""
        return self.ended or bool(self._answer.body)

    @property
    def interrupted(self) -> bool:
        """Whether the call has failed with a part of a response unread."""
        return bool(self._answer.body and self.failure)

    @property
    def failure(self) -> CallFailed | None:
        """The error that a gRPC library would report by now."""
        if self._answer.ended:
            code, text = self._answer.status
            return CallFailed(CODES[code], text) if code else None
        if self._answer.reset is not None:
            reason = ErrorCodes(self._answer.reset)
            return CallFailed(_RESET_CODES.get(reason, StatusCode.INTERNAL), reason.name)
        return CallFailed(StatusCode.UNAVAILABLE, "the connection was closed") if self.ended else None

    async def send(self, request: Message | bytes, *, end: bool = False) -> None:
        """Send a request as fast as flow control allows. Stop if the call ends."""
        connection, stream = self._connection, self._stream
        rest = memoryview(request if isinstance(request, bytes) else message(request.SerializeToString()))
        while rest:
            await connection.until(lambda: self.ended or connection.available_window(stream) > 0)
            if self.ended:
                return
            size = connection.available_window(stream)
            await connection.data(stream, bytes(rest[:size]), end=end and size >= len(rest))
            rest = rest[size:]

    async def read(self) -> None:
        """Accept all responses from now on."""
        if not self.ended and not self._reads:
            self._reads = True
            self._connection.h2.increment_flow_control_window(OPEN_WINDOW_BYTES, self._stream)
            await self._connection.flush()

    async def cancel(self) -> None:
        with contextlib.suppress(h2.exceptions.StreamClosedError):
            await self._connection.reset(self._stream)

    async def next(self) -> bytes:
        """Remove and return the next response, or raise `CallFailed`."""
        body = self._answer.body

        def size() -> int:
            return 5 + int.from_bytes(body[1:5])

        await self._connection.until(lambda: len(body) >= size() or self.ended)
        if len(body) < size():
            raise self.failure or AssertionError("the call has ended without another response")
        response = bytes(body[5 : size()])
        del body[: size()]
        return response

    async def result(self) -> list[bytes]:
        """Wait for the end of the call. Return its remaining responses, or raise `CallFailed`."""
        await self._connection.until(lambda: self.ended)
        if failure := self.failure:
            raise failure
        return self._answer.messages


@contextlib.asynccontextmanager
async def connect(endpoint: str, *, read: bool = True) -> AsyncIterator[Connection]:
    """Open a connection, without waiting until the member accepts it. Unless it `read`s, it accepts only 64 KiB."""
    host, _, port = endpoint.rpartition(":")
    connection = Connection(*await asyncio.open_connection(host, int(port), limit=1 << 20))
    # Like raftkv's client, it gets the SETTINGS of a member that does not serve yet, so that its calls wait there.
    await connection.start({SettingCodes.MAX_HEADER_LIST_SIZE: OWN_HEADER_LIST_BYTES})
    if read:
        connection.h2.increment_flow_control_window(OPEN_WINDOW_BYTES)
    receiver = asyncio.create_task(connection.receive())
    try:
        yield connection
    finally:
        connection.writer.transport.abort()
        await receiver
        with contextlib.suppress(ConnectionError):
            await connection.writer.wait_closed()
