"""What a server needs to know to send its HTTP/2 clients to other servers. docs/decisions/0030 explains the method."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from raftkv.transport.http.stream import Stream

SETTINGS_DELAY_SECONDS = 1.0
"""Delay of the server's SETTINGS on a new connection. gRPC clients use their other connections until it arrives."""
MAX_DELAYED_BYTES = 1024
"""Output above which that delay ends early."""
CLOSE_SECONDS = 1.0
"""Time that a client has after GOAWAY to close the connection itself. If we closed it first, the requests that cross
the GOAWAY could be answered with a reset, and the client would not know that it may repeat them."""
MAX_UNDECIDED = 64
MAX_UNDECIDED_BYTES = 1 << 20
"""Maximum requests of a connection, and bytes of their bodies, that wait for a `DrainAction`."""


class DrainAction(Enum):
    """What happens to a new request."""

    SERVE = "the application gets it as usual"
    ANSWERED = "the screen has started a task that responds"
    EXCLUDE = "a GOAWAY tells the client that it was not processed"
    UNDECIDED = "the screen needs the rest of its body"


@dataclass(frozen=True, slots=True)
class DrainPolicy:
    """How a server drains its clients."""

    reason: str
    """The debug data of GOAWAY frames, which some clients show."""
    screen: Callable[[Stream, bool], DrainAction]
    """Called before a request starts, with whether its client fails over by itself. Such a client gets no GOAWAY."""
    refuse: Callable[[Stream], None]
    """Called for each request that a GOAWAY is about to exclude. It may respond with an error, without a task."""
