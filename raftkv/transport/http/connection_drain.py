"""Drains the client of one HTTP/2 connection, so that it uses other servers. See docs/decisions/0030.

An established connection gets a GOAWAY. A new one gets its SETTINGS late, which keeps it out of the client's round
robin. Its requests are then served until the `DrainPolicy` rejects one, and a GOAWAY excludes that one and all later
ones. The client may repeat excluded requests elsewhere, even writes (RFC 9113, section 8.7).
"""

import asyncio
from abc import abstractmethod

from raftkv.transport.http.drain import MAX_UNDECIDED, MAX_UNDECIDED_BYTES, DrainAction, DrainPolicy
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.stream import Stream, StreamOwner

SETTINGS_DELAY_SECONDS = 1.0
"""Delay of the server's SETTINGS on a new connection. gRPC clients use their other connections until it arrives."""
MAX_DELAYED_BYTES = 1024
"""Bytes of held-back output above which the delay of SETTINGS ends early."""
CLOSE_SECONDS = 1.0
"""Grace period after GOAWAY, in which the client may close the connection itself. If we closed it first, requests that
cross the GOAWAY could be answered with a reset, and the client would not know that it may repeat them."""


class Drainable(StreamOwner):
    """The interface through which `ConnectionDrain` controls its connection."""

    def __init__(self, load: ServerLoad) -> None:
        super().__init__(load)
        self.new_requests: list[Stream] = []
        """Requests that the application has not seen yet, in the order of their stream IDs."""
        self.shutting_down = False
        """Whether a graceful GOAWAY was sent. The connection then closes after its last response."""

    @abstractmethod
    def fails_over(self) -> bool:
        """Return whether the client has one connection for each server, and chooses another one after an error."""

    @abstractmethod
    def start_requests(self) -> None:
        """Pass `new_requests` to the application."""

    @abstractmethod
    def add_running(self, stream: Stream) -> None:
        """Track a request for which the policy has started a task."""

    @abstractmethod
    def uncork(self) -> None:
        """Write the output that was held back."""

    @abstractmethod
    def go_away(self, excluded: list[Stream], reason: str) -> None:
        """Send a graceful GOAWAY that excludes these requests, which are the last ones and have not started."""

    @abstractmethod
    def close_if_finished(self) -> None:
        """Close a connection that is shutting down, unless it has requests or is in its grace period."""


class ConnectionDrain:
    """The state of a connection that is or was drained. It outlasts the policy, because a GOAWAY cannot be undone.

    Invariants:
    1. No request starts before all earlier ones are decided, because a GOAWAY excludes all streams above one ID.
    2. Output is delayed only while there is a policy, and never after a GOAWAY of this drain.
    3. The grace period begins at most once, with the first GOAWAY.
    """

    def __init__(self, connection: Drainable, loop: asyncio.AbstractEventLoop) -> None:
        self._connection = connection
        self._loop = loop
        self._policy: DrainPolicy | None = None
        self._delay_timer: asyncio.TimerHandle | None = None
        self._grace_timer: asyncio.TimerHandle | None = None

    def has_policy(self) -> bool:
        """Return whether the drain is still in progress."""
        return self._policy is not None

    def delays_output(self) -> bool:
        """Return whether the connection must hold back all output, beginning with its SETTINGS."""
        return self._delay_timer is not None

    def in_grace_period(self) -> bool:
        """Return whether the connection must stay open, so that the client can close it first."""
        return self._grace_timer is not None

    def begin_with_delay(self, policy: DrainPolicy) -> None:
        """Drain a new connection, which is corked and has not sent its SETTINGS."""
        self._policy = policy
        self._delay_timer = self._loop.call_later(SETTINGS_DELAY_SECONDS, self._end_delay)

    def set_policy(self, policy: DrainPolicy | None) -> None:
        """Begin the drain or change its policy. None ends it, and starts the requests that were undecided."""
        self._policy = policy
        if policy is None:
            self._end_delay()
            self._connection.start_requests()
        elif not self.delays_output() and not self._connection.fails_over():
            self._go_away(self._connection.new_requests, policy)

    def after_read(self, has_requested: bool, output_bytes: int) -> None:
        """Handle the new requests after the connection has processed received data. Call it only if `has_policy`.

        `has_requested` is whether the client has ever sent a request, and `output_bytes` the size of unwritten output.
        """
        policy = self._policy
        assert policy is not None
        # End the delay of our SETTINGS for a client that does not wait for them, such as a health probe.
        if has_requested or self._connection.fails_over() or output_bytes > MAX_DELAYED_BYTES:
            self._end_delay()
        self._decide_requests(policy)

    def before_shutdown(self) -> None:
        """Send the GOAWAY of a shutdown during a drain, so that the client gets the reason and the grace period."""
        policy = self._policy
        if policy is not None and not self._connection.fails_over():
            self._end_delay()
            self._go_away([], policy)

    def end_grace_period(self) -> None:
        """Stop waiting for the client to close the connection."""
        if self._grace_timer is not None:
            self._grace_timer.cancel()
            self._grace_timer = None
            self._connection.close_if_finished()

    def close(self) -> None:
        """Cancel the timers after the connection is lost."""
        for timer in (self._delay_timer, self._grace_timer):
            if timer is not None:
                timer.cancel()

    def _end_delay(self) -> None:
        if self._delay_timer is not None:
            self._delay_timer.cancel()
            self._delay_timer = None
            self._connection.uncork()

    def _decide_requests(self, policy: DrainPolicy) -> None:
        """Start new requests in order, until one must be excluded or needs the rest of its body."""
        connection = self._connection
        waiting = [stream for stream in connection.new_requests if not stream.closed]
        connection.new_requests = []
        while waiting:
            action = policy.decide(waiting[0], connection.fails_over())
            if action is DrainAction.SERVE:
                connection.new_requests.append(waiting.pop(0))
                connection.start_requests()
            elif action is DrainAction.ANSWERED:
                connection.add_running(waiting.pop(0))
            elif action is DrainAction.UNDECIDED and _may_wait(waiting):
                connection.new_requests = waiting
                return
            else:
                for stream in waiting:
                    policy.before_exclusion(stream)
                self._go_away(waiting, policy)
                return

    def _go_away(self, excluded: list[Stream], policy: DrainPolicy) -> None:
        if not (self._connection.closed or self._connection.shutting_down):
            self._grace_timer = self._loop.call_later(CLOSE_SECONDS, self.end_grace_period)
        self._connection.go_away(excluded, policy.reason)


def _may_wait(undecided: list[Stream]) -> bool:
    return len(undecided) <= MAX_UNDECIDED and sum([one.unread_bytes for one in undecided]) <= MAX_UNDECIDED_BYTES
