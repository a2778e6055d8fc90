"""Limits on clients: the load of a port, pings, and the time until a closed connection ends."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from raftkv.load.accounts import Trust
from raftkv.load.memory import MemoryBudget
from raftkv.load.scheduler import Group, Scheduler
from raftkv.system import sockets
from raftkv.transport.http.prefaces import Prefaces

FRAME_SECONDS = 30.0
"""Maximum time from the first to the last byte of a frame, or of the headers of a request."""
PING_STRIKES: Final = 2
"""Number of early pings that are tolerated, as in grpc-go."""
_PING_TOLERANCE: Final = 0.9
"""Fraction of the minimum interval after which a ping is not early: clocks differ, and the network adds jitter."""
_LINGER_SECONDS: Final = 1.0
"""How long a closed connection stays open for a client that keeps sending."""
_OUTPUT_SECONDS: Final = 10.0
"""How long the client of a closed connection may take to receive the remaining output."""


@dataclass(eq=False, repr=False, slots=True)
class ServerLoad:
    """What the servers and applications of one port share.

    `streams` counts streaming calls, and requests of any kind that were incomplete when they started.
    """

    memory: MemoryBudget
    scheduler: Scheduler
    trust: Trust = Trust.CLIENT
    """What a client certificate or other credentials prove at this port."""
    has_credentials: Callable[[Sequence[tuple[bytes, bytes]]], bool] | None = None
    """Returns whether the headers of a request have such credentials; None: no request needs any."""
    paced_paths: frozenset[str] = frozenset()
    """Unary methods that arrive in storms, and whose calls therefore wait for the scheduler like new streams."""
    urgent_paths: frozenset[str] = frozenset()
    """Methods whose streams have a share of their own, such as lease renewals."""
    connections: int = 0
    streams: int = 0
    prefaces: Prefaces = field(default_factory=Prefaces)

    def group_for(self, path: str) -> Group:
        """Return the group that starts and ends the streams of a method."""
        return self.scheduler.urgent_streams if path in self.urgent_paths else self.scheduler.streams


@dataclass(eq=False, repr=False, slots=True)
class PingLimiter:
    """Counts early pings while the connection carries no requests or responses.

    It accepts everything that grpc-go accepts with etcd's settings, and more: a ping that is not early resets the
    count, and a connection without streams may ping as often as one with streams. grpc-go allows one ping in two hours
    on a connection without streams.
    """

    _interval: float
    """Minimum time between pings in seconds; 0: no limit."""
    _last: float = float("-inf")
    _activity: tuple[int, int] = (-1, -1)
    _strikes: int = 0

    def too_many(self, now: float, activity: tuple[int, int]) -> bool:
        """Count a ping, and return whether the client must be disconnected.

        `activity` must change whenever the connection has started a request or sent data.
        """
        is_early = activity == self._activity and now - self._last < _PING_TOLERANCE * self._interval
        self._strikes = self._strikes + 1 if is_early else 0
        self._activity = activity
        self._last = now
        return self._strikes > PING_STRIKES


class LingeringClose:
    """Closes our half of a connection, then reads and ignores what the client still sends, for a limited time.

    If we closed the socket with unread data, the kernel would send a reset, which can overtake a GOAWAY or an error
    response.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        """Start to close. From now on, the protocol must ignore received data."""
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._deadline = self._loop.time() + _OUTPUT_SECONDS
        if not transport.can_write_eof():
            # A TLS transport cannot be half-closed. Closing it sends close_notify instead.
            transport.close()
        elif not transport.is_closing():
            try:
                transport.write_eof()
                transport.resume_reading()
            except OSError:
                # The client has already disconnected.
                transport.abort()
        self._timer = self._loop.call_later(_LINGER_SECONDS, self._check)

    def _check(self) -> None:
        if self._transport.get_write_buffer_size() and self._loop.time() < self._deadline:
            self._timer = self._loop.call_later(_LINGER_SECONDS, self._check)
        else:
            self._transport.abort()

    def closed(self) -> None:
        """Stop the timer; the connection is closed."""
        self._timer.cancel()


def peer_closed(transport: asyncio.BaseTransport) -> bool:
    """Return whether the client has closed a connection whose reading is paused.

    The data received before that can be discarded, because nobody waits for the responses. Always False except on
    Linux.
    """
    connection = transport.get_extra_info("socket")
    return connection is not None and sockets.peer_has_closed(connection)
