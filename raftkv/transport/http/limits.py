"""Limits on clients: shared load, fair scheduling, pings, and the time until a closed connection ends."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from raftkv.protocol.shared import SharedBody
from raftkv.system import sockets
from raftkv.system.budget import MemoryBudget
from raftkv.transport.http.account import Account, Ledger, Role
from raftkv.transport.http.asgi import ACCOUNT, Scope
from raftkv.transport.http.pacer import MIN_SLICE_SECONDS, Pacer

BATCH_WORK: Final = 32
"""Work units of one batch, as `Connection` counts them; about a millisecond."""
MAX_BATCH_WORK: Final = 16 * BATCH_WORK
"""Work units up to which a batch grows while other connections are busy."""
WORK_SECONDS: Final = 0.00001
"""Cost of a work unit for the scheduler's pacers, each of which thus allows 400 in an iteration."""
SEND_WORK: Final = 16
"""Work units spent on requests that entitle a large response to send another `stream.ITERATION_BYTES` without yielding
to the event loop."""
MAX_SEND_CREDIT: Final = 8 * SEND_WORK
FRAME_SECONDS = 30.0
"""Maximum time from the first to the last byte of a frame, or of the headers of a request."""
STALLED_RESPONSE_SECONDS = 60.0
"""Maximum time in which a client may read nothing of a complete response."""
PING_STRIKES: Final = 2
"""Number of early pings that are tolerated, as in grpc-go."""
_PING_TOLERANCE: Final = 0.9
"""Fraction of the minimum interval after which a ping is not early: clocks differ, and the network adds jitter."""
_LINGER_SECONDS: Final = 1.0
"""How long a closed connection stays open for a client that keeps sending."""
_OUTPUT_SECONDS: Final = 10.0
"""How long the client of a closed connection may take to receive the remaining output."""


@dataclass(eq=False, repr=False, slots=True)
class FairScheduler:
    """Shares the event loop among connections that send more than their work budget allows.

    Such connections are deferred: they take turns, and share one batch of work in every second iteration.

    If each of them had a batch in every iteration, the delay for all other connections would grow with the number of
    flooding connections. While other connections are busy, the batch is as large as the work that they did, up to
    `MAX_BATCH_WORK`.
    """

    new_work: int = 0
    """Work done since the last batch for connections that were not deferred."""
    pacer: Pacer = field(default_factory=lambda: Pacer(MIN_SLICE_SECONDS))
    """Paces the new data of all connections, each of which may be within its own budget. Its slice does not grow:
    a get can cost five times `WORK_SECONDS`, so its own jobs would keep the iterations long."""
    _burst_pacer: Pacer = field(default_factory=lambda: Pacer(MIN_SLICE_SECONDS))
    """Paces bursts: several messages that wait on one stream. In `pacer`, they would delay all other clients.
    Bursts are common after a restart, because Go's client repeats a renewal whose response is late."""
    _unpaced_work: int = 0
    _send_credit: int = 0
    _deferred: deque[Callable[[], int]] = field(default_factory=deque)
    _scheduled: bool = False

    def worked(self, units: int) -> None:
        """Count work for a connection that is not deferred."""
        self.new_work = min(self.new_work + units, MAX_BATCH_WORK)
        self.pace(max(units, 1))
        self._send_credit = min(self._send_credit + units, MAX_SEND_CREDIT)

    def pace(self, units: int) -> None:
        """Report work to `pacer` in batches, because waking it for each call would add latency."""
        self._unpaced_work += units
        if self._unpaced_work >= BATCH_WORK:
            self.pacer.spend(self._unpaced_work * WORK_SECONDS)
            self._unpaced_work = 0

    async def admit(self, units: int) -> None:
        """Wait until there is room for a burst of messages, and count its work units."""
        admitted = asyncio.Event()

        def job() -> float:
            admitted.set()
            return units * WORK_SECONDS

        self._burst_pacer.run(job)
        await admitted.wait()

    def may_send_more(self) -> bool:
        """Return whether a large response may send another portion in this iteration, and count it if so.

        A portion is `stream.ITERATION_BYTES`. Many requests make iterations long, so with only one portion per
        iteration, large ranges and backups would nearly stop on a busy member.
        """
        if self._send_credit < SEND_WORK:
            return False
        self._send_credit -= SEND_WORK
        return True

    def schedule(self, process: Callable[[], int]) -> None:
        """Call `process` once, in a later iteration. It does up to `BATCH_WORK` and returns how much it did."""
        self._deferred.append(process)
        if not self._scheduled:
            self._scheduled = True
            self._skip_iteration()

    def _skip_iteration(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(loop.call_soon, self._run_batch)

    def _run_batch(self) -> None:
        left, self.new_work = max(self.new_work, BATCH_WORK), 0
        try:
            while self._deferred and left > 0:
                left -= self._deferred.popleft()()
        finally:
            self._scheduled = bool(self._deferred)
            if self._scheduled:
                self._skip_iteration()


class IterationBudget:
    """An amount of work that several streams share, renewed in each iteration of the event loop."""

    def __init__(self, amount: int) -> None:
        self._amount = amount
        self.left = amount
        """Work that may still be done in this iteration; negative if work was borrowed from later iterations."""
        self._renewals: list[asyncio.Event] = []
        """One event for each coming iteration, up to the last one that a caller of `reserve` waits for."""

    def spend(self, work: int) -> None:
        """Count work that was done."""
        if self.left == self._amount and work:
            asyncio.get_running_loop().call_soon(self._renew)
        self.left -= work

    async def reserve(self, work: int) -> None:
        """Count work, and wait for the iteration in which it may be done. Earlier callers are served first."""
        iterations = (self._amount - self.left) // self._amount
        self.spend(work)
        if iterations:
            while len(self._renewals) < iterations:
                self._renewals.append(asyncio.Event())
            await self._renewals[iterations - 1].wait()

    def _renew(self) -> None:
        if self._renewals:
            self._renewals.pop(0).set()
        self.left = min(self.left + self._amount, self._amount)
        if self.left < self._amount:
            asyncio.get_running_loop().call_soon(self._renew)


@dataclass(eq=False, repr=False, slots=True)
class ServerLoad:
    """What the servers and applications of one port share.

    `memory` counts large responses until they are sent, and a shared body once for all its responses. All else is
    counted through the `Account` of a connection. `streams` counts streaming calls, and requests of any kind that were
    incomplete when they started.
    """

    memory: MemoryBudget = field(default_factory=MemoryBudget)
    role: Role = Role.CLIENT
    """The role that a client certificate or other credentials prove at this port."""
    has_credentials: Callable[[Scope], bool] | None = None
    """Returns whether a request proves that role; None: every request does."""
    paced_paths: frozenset[str] = frozenset()
    """Unary methods that arrive in storms, and whose calls therefore wait for `stream_pacer` like new streams."""
    urgent_paths: frozenset[str] = frozenset()
    """Methods whose streams use `urgent_pacer`, such as lease renewals."""
    connections: int = 0
    streams: int = 0
    refused_calls: int = 0
    scheduler: FairScheduler = field(default_factory=FairScheduler)
    connection_pacer: Pacer = field(default_factory=Pacer)
    """Paces accepts and TLS handshakes."""
    stream_pacer: Pacer = field(default_factory=Pacer)
    """Paces the start and the end of streaming calls."""
    urgent_pacer: Pacer = field(default_factory=Pacer)
    """Paces those of `urgent_paths`. Unlike a priority, a second pacer cannot starve the other streams."""
    _senders: dict[SharedBody, int] = field(default_factory=dict)

    def account_of(self, scope: Scope) -> Account:
        """Return the account of a request's connection, or a new one if its server keeps none."""
        account: Account | None = scope.get(ACCOUNT)
        return account or Account(Ledger(self.memory))

    def pacer_for(self, path: str) -> Pacer:
        """Return the pacer that starts and ends the streams of a method."""
        return self.urgent_pacer if path in self.urgent_paths else self.stream_pacer

    def reserve_shared(self, body: SharedBody) -> None:
        """Count a shared body as in flight, until each call of this has been followed by `release_shared`."""
        senders = self._senders.get(body, 0)
        self._senders[body] = senders + 1
        if not senders:
            self.memory.reserve(body.bytes)

    def holds(self, body: SharedBody) -> bool:
        """Return whether a shared body is in flight."""
        return body in self._senders

    def release_shared(self, body: SharedBody) -> None:
        """Undo one call of `reserve_shared`."""
        self._senders[body] -= 1
        if not self._senders[body]:
            del self._senders[body]
            self.memory.release(body.bytes)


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
        if not self._interval:
            return False
        if activity != self._activity:
            self._activity, self._strikes = activity, 0
        elif now - self._last < _PING_TOLERANCE * self._interval:
            self._strikes += 1
        else:
            self._strikes = 0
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


def is_logged(count: int) -> bool:
    """Return True for the 1st, 2nd, 3rd, 5th, 9th, … event, so that a flood of them does not flood the log."""
    return not count & (count - 1)
