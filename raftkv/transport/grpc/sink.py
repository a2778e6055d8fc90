"""Where a stream writes its responses, whichever protocol carries them."""

from collections.abc import Callable
from typing import Final, Protocol

from raftkv.transport.http.asgi import Send

SINK: Final = "raftkv.sink"
"""Key in the extensions of a scope without `DIRECT`: the `Sink` of the call. The default is an `AsgiSink`."""
ASGI_WINDOW_BYTES: Final = 64 << 10
"""Size of the writes that an `AsgiSink` asks for. ASGI does not tell how much the client accepts."""


class Sink(Protocol):
    """The body of a started response. HTTP/2's `Stream` is one.

    As with `asyncio.StreamWriter`, a write never waits. If it leaves the sink congested, one task must `drain` it.
    """

    @property
    def congested(self) -> bool:
        """Whether earlier data has not been sent."""

    def available_window(self) -> int:
        """Return how many bytes the next write should have; 0 while the sink is congested."""

    def write(self, body: bytes) -> None:
        """Send data, or keep it until it can be sent."""

    async def drain(self, max_bytes: int = 0) -> None:
        """Wait until at most `max_bytes` are unsent.

        Raises:
            OSError: the client has disconnected.
            StatusError: the data cannot be sent, and the call must end.
        """


class AsgiSink:
    """The `Sink` of a call whose responses are ASGI events, such as one of the JSON gateway."""

    __slots__ = ("_send", "_try_send", "_unsent")

    def __init__(self, send: Send, try_send: Callable[[bytes], bool] | None = None) -> None:
        """`try_send` sends data at once, or returns False if it must go through `send`."""
        self._send = send
        self._try_send = try_send
        self._unsent: list[bytes] = []

    @property
    def congested(self) -> bool:
        return bool(self._unsent)

    def available_window(self) -> int:
        return 0 if self._unsent else ASGI_WINDOW_BYTES

    def write(self, body: bytes) -> None:
        if self._unsent or self._try_send is None or not self._try_send(body):
            self._unsent.append(body)

    async def drain(self, max_bytes: int = 0) -> None:
        while self._unsent:
            await self._send({"type": "http.response.body", "body": self._unsent[0], "more_body": True})
            del self._unsent[0]
