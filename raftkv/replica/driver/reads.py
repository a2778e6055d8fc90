"""Linearizable reads: one ReadIndex round for all reads that wait at the same time (dissertation section 6.4).

A read may be served once the leader has confirmed its leadership after the read arrived, and the state machine has
applied everything that was committed then. A read therefore never joins a round that was already sent. Requests are
numbered, so a delayed response confirms no later round.

If rounds are short, one runs at a time, and the reads that arrive meanwhile share the next one: messages cost more
than the wait. If the members are far apart, rounds overlap (docs/design.md#reads). Time only decides when a round
starts, and never whether a read may be served.
"""

import asyncio
import random
import struct
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from raftkv import errors
from raftkv.load.policy import CONFIRM_COST
from raftkv.load.scheduler import Scheduler
from raftkv.raft import RaftNode, ReadState
from raftkv.replica.runtime.timings import Timings

type Waiter = tuple[float, "asyncio.Future[None]"]
"""Deadline of the wait (loop time, seconds), and the future to complete."""
RETRY_SECONDS = 0.5
"""Time after which a round without a response is repeated."""
LONG_ROUND_SECONDS: Final = 0.005
LONG_ROUNDS = 32
"""Number of consecutive rounds of at least `LONG_ROUND_SECONDS` after which rounds overlap. A busy machine makes some
rounds long, but a long link all of them."""
SPACING_SECONDS: Final = 0.002
"""Minimum time between the starts of overlapping rounds."""
MAX_ROUNDS = 64
"""Maximum number of ReadIndex rounds in flight."""
_CONTEXT: Final = struct.Struct(">QQ")


class _Round:
    """One ReadIndex round: the reads that arrived before the request with this number was sent."""

    __slots__ = ("number", "started_at", "waiters")

    def __init__(self, number: int, started_at: float, waiters: list[Waiter]) -> None:
        self.number = number
        self.started_at = started_at
        self.waiters = waiters


@dataclass(eq=False, repr=False)
class LinearizableReads:
    """The linearizable reads that wait on this member.

    Invariants:
    1. A waiter is in exactly one of three states: waiting for a round, in a round, or waiting for its index
       to be applied.
    2. `_rounds` is ordered by number, and holds at most `MAX_ROUNDS`.
    """

    node: RaftNode
    rng: random.Random
    timings: Timings
    timeout_seconds: float
    """The timeout of a request."""
    wake: Callable[[], None]
    scheduler: Scheduler

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._life = self.rng.getrandbits(64)
        self._group = self.scheduler.confirmed_reads
        self._number = 0
        """Number of the last request."""
        self._sent_at = 0.0
        self._waiting: list[Waiter] = []
        self._rounds: deque[_Round] = deque()
        self._long_rounds = 0
        """Number of long rounds since the last short one."""
        self._spacing = False
        """Whether an overlapping ReadIndex round must still wait for `SPACING_SECONDS` to pass."""
        self._applying: list[tuple[int, list[Waiter]]] = []
        self.confirmed_index = 0
        """Read index of the last round that a quorum has confirmed."""
        self._applied = 0
        self._releasing = False
        """Whether `_release_some` waits for its turn."""
        self.slow_rounds = 0
        """Number of rounds repeated because no response arrived in time."""
        self.failed = 0
        """Number of reads that could not be made linearizable in time."""

    def wait(self) -> asyncio.Future[None]:
        """Register a read. The future completes when the local state is recent enough to serve it.

        The future raises `Timeout` if leadership could not be confirmed in time.
        """
        future = self._loop.create_future()
        self._waiting.append((self._loop.time() + self.timeout_seconds, future))
        return future

    def start_round(self) -> None:
        """Start a round for the waiting reads, if a leader is known and the rounds in flight allow another one."""
        if not self._waiting or not self.node.leader:
            return
        distant = self._long_rounds >= LONG_ROUNDS
        if self._rounds and (not distant or self._spacing or len(self._rounds) >= MAX_ROUNDS):
            return
        self._send()
        self._rounds.append(_Round(self._number, self._sent_at, self._waiting))
        self._waiting = []
        if distant and not self._spacing:
            self._spacing = True
            self._loop.call_later(SPACING_SECONDS, self._end_spacing)

    def _end_spacing(self) -> None:
        self._spacing = False
        if self._waiting:
            self.wake()

    def _send(self) -> None:
        """Ask the leader, which must be known, for a read index."""
        self._number += 1
        self._sent_at = self._loop.time()
        self.node.read_index(_CONTEXT.pack(self._life, self._number))

    def confirmed(self, states: Iterable[ReadState], applied: int) -> None:
        """Process responses. Each confirms the rounds that were started no later than its request."""
        rounds = self._rounds
        for state in states:
            life, number = _CONTEXT.unpack(state.context)
            while life == self._life and rounds and rounds[0].number <= number:
                done = rounds.popleft()
                self.confirmed_index = state.index
                self._applying.append((state.index, done.waiters))
                long = self._loop.time() - done.started_at >= LONG_ROUND_SECONDS
                self._long_rounds = self._long_rounds + 1 if long else 0
        self.applied(applied)

    def applied(self, index: int) -> None:
        """Complete the reads that waited for this index to be applied."""
        self._applied = index
        if self._has_ready() and not self._releasing:
            self._releasing = True
            self._group.run(self._release_some)

    def _has_ready(self) -> bool:
        if not self._applying:
            return False
        # Read indexes never decrease, so `_applying` is sorted.
        read_index, _ = self._applying[0]
        return read_index <= self._applied

    def _release_some(self) -> int:
        """Complete as many reads as the group has room for, and queue again if more are ready. Return the cost."""
        left = room = max(1, self._group.left // CONFIRM_COST)
        while left and self._has_ready():
            _, waiters = self._applying[0]
            released = waiters[:left]
            del waiters[:left]
            if not waiters:
                del self._applying[0]
            left -= len(released)
            self._release(released)
        self._releasing = self._has_ready()
        if self._releasing:
            self._group.defer(self._release_some)
        return (room - left) * CONFIRM_COST

    def leader_changed(self) -> None:
        """Repeat the request for the rounds in flight: the previous leader may never respond."""
        if self._rounds and self.node.leader:
            self._send()

    def tick(self) -> None:
        """Repeat the last request if it has no response, and end reads whose deadline has passed."""
        if not (self._waiting or self._rounds or self._applying):
            return
        now = self._loop.time()
        self._waiting = self._expire(self._waiting, now)
        for one in self._rounds:
            one.waiters = self._expire(one.waiters, now)
        self._rounds = deque([one for one in self._rounds if one.waiters])
        self._applying = [(index, left) for index, waiters in self._applying if (left := self._expire(waiters, now))]
        if self._rounds and self.node.leader and now - self._sent_at >= RETRY_SECONDS:
            self.slow_rounds += 1
            self._send()

    def fail_all(self, error: errors.EtcdError) -> None:
        """End every waiting read when the member stops."""
        groups = [self._waiting, *(one.waiters for one in self._rounds), *(waiters for _, waiters in self._applying)]
        self._waiting, self._rounds, self._applying = [], deque(), []
        for waiters in groups:
            for _, future in waiters:
                if not future.done():
                    future.set_exception(error)

    def _release(self, waiters: list[Waiter]) -> None:
        for _, future in waiters:
            if not future.done():
                future.set_result(None)

    def _expire(self, waiters: list[Waiter], now: float) -> list[Waiter]:
        if not waiters:
            return waiters
        first_deadline, _ = waiters[0]
        if first_deadline > now:
            return waiters
        for deadline, future in waiters:
            if deadline <= now and not future.done():
                self.failed += 1
                self.timings.requests["range", False].observe(self.timeout_seconds)
                future.set_exception(errors.Timeout())
        return [(deadline, future) for deadline, future in waiters if deadline > now]
