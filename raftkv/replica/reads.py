"""Linearizable reads: one ReadIndex round for all reads that wait at the same time (dissertation section 6.4).

A read may be served once the leader has confirmed its leadership after the read arrived, and the state machine has
applied everything that was committed then. Reads that arrive during a round share the next one. Every round has a
unique context, so a delayed response of an earlier round confirms nothing.
"""

import asyncio
import random
import struct
from collections.abc import Iterable

from raftkv import errors
from raftkv.raft import ProposalDropped, RaftNode, ReadState
from raftkv.replica.timings import SlowRequestLog, Timings

Waiter = tuple[float, "asyncio.Future[None]"]
"""Deadline of the wait (loop time, seconds), and the future to complete."""
RETRY_SECONDS = 0.5
"""Time after which a round without a response is repeated."""
_CONTEXT = struct.Struct(">QQ")


class LinearizableReads:
    """The linearizable reads that wait on this member.

    Invariants:
    1. A waiter is in exactly one of three states: waiting for a round, in the current round, or waiting for its index
       to be applied.
    2. At most one round is in progress.
    """

    def __init__(
        self, node: RaftNode, rng: random.Random, slow: SlowRequestLog, timings: Timings, timeout_seconds: float
    ) -> None:
        """`node` is only asked for its leader and for read indexes."""
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._slow = slow
        self._timings = timings
        self._timeout = timeout_seconds
        self._life = rng.getrandbits(64)
        self._counter = 0
        self._contexts: list[bytes] = []
        """Contexts of all attempts of the current round. Each was sent after its reads arrived, so each counts."""
        self._sent_at = 0.0
        self._waiting: list[Waiter] = []
        self._round: list[Waiter] = []
        self._applying: list[tuple[int, list[Waiter]]] = []
        self.slow_rounds = 0
        """Number of rounds repeated because no response arrived in time."""
        self.failed = 0
        """Number of reads that could not be made linearizable in time."""

    def wait(self) -> asyncio.Future[None]:
        """Register a read. The future completes when the local state is recent enough to serve it.

        The future raises `Timeout` if leadership could not be confirmed in time.
        """
        future = self._loop.create_future()
        self._waiting.append((self._loop.time() + self._timeout, future))
        return future

    def start_round(self) -> None:
        """Start a round for the waiting reads, unless one is in progress or no leader is known."""
        if self._round or not self._waiting or not self._node.leader:
            return
        self._round, self._waiting, self._contexts = self._waiting, [], []
        self._send()

    def _send(self) -> None:
        self._counter += 1
        self._contexts.append(_CONTEXT.pack(self._life, self._counter))
        self._sent_at = self._loop.time()
        try:
            self._node.read_index(self._contexts[-1])
        except ProposalDropped:
            self._contexts.pop()

    def confirmed(self, states: Iterable[ReadState], applied: int) -> None:
        """Process the results of rounds; those of abandoned rounds are ignored."""
        for state in states:
            if state.context in self._contexts and self._round:
                self._applying.append((state.index, self._round))
                self._round = []
        self.applied(applied)

    def applied(self, index: int) -> None:
        """Complete the reads that waited for this index to be applied."""
        # Their indexes never decrease.
        while self._applying and self._applying[0][0] <= index:
            self._release(self._applying.pop(0)[1])

    def leader_changed(self) -> None:
        """Start a new round immediately: the previous leader may never respond."""
        self._sent_at = float("-inf")

    def tick(self) -> None:
        """Repeat a round without a response, under a new context, and end reads whose deadline has passed."""
        if not (self._waiting or self._round or self._applying):
            return
        now = self._loop.time()
        self._waiting = self._expire(self._waiting, now)
        self._round = self._expire(self._round, now)
        self._applying = [(index, left) for index, waiters in self._applying if (left := self._expire(waiters, now))]
        if self._round and self._node.leader and now - self._sent_at >= RETRY_SECONDS:
            self.slow_rounds += 1
            self._send()

    def fail_all(self, error: errors.EtcdError) -> None:
        """End every waiting read when the member stops."""
        groups = [self._waiting, self._round, *(waiters for _, waiters in self._applying)]
        self._waiting, self._round, self._applying = [], [], []
        for waiters in groups:
            for _, future in waiters:
                if not future.done():
                    future.set_exception(error)

    def _release(self, waiters: list[Waiter]) -> None:
        if waiters:
            self._slow.confirmed(len(waiters), waiters[0][0] - self._timeout)
        for _, future in waiters:
            if not future.done():
                future.set_result(None)

    def _expire(self, waiters: list[Waiter], now: float) -> list[Waiter]:
        if not waiters or waiters[0][0] > now:
            return waiters
        for deadline, future in waiters:
            if deadline <= now and not future.done():
                self.failed += 1
                self._timings.requests["range", False].observe(self._timeout)
                future.set_exception(errors.Timeout())
        return [waiter for waiter in waiters if waiter[0] > now]
