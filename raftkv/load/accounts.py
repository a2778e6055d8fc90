"""The memory of one connection, as a part of the member's budget.

A connection holds two kinds of memory. Its calls ask for theirs (`allocations`), so they can wait or be refused.
Its buffers fill without asking, because the client sends too much or reads too little. Only resetting a stream or
closing the connection empties them, and the `evictor` decides when.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial

from raftkv.load.memory import Holder, MemoryBudget
from raftkv.load.policy import (
    ADMITTED_EIGHTHS,
    BUFFERED_EIGHTHS,
    CALL_EIGHTHS,
    IDLE_BYTES,
    PROBE_BYTES,
    SMALL_BYTES,
    WAITING_EIGHTHS,
    Priority,
)
from raftkv.load.waiting import Wait, queue_of


class Trust(Enum):
    """What a connection has proved. Each begins unauthenticated."""

    UNAUTHENTICATED = "unauthenticated"
    CLIENT = "client"
    MEMBER = "member"


class Account(Holder):
    """Counts the memory of one connection. Whenever it grows, this or another connection may be evicted."""

    def __init__(self, memory: MemoryBudget, trust: Trust = Trust.CLIENT) -> None:
        super().__init__()
        self.memory = memory
        self.trust = trust
        self.total_bytes = 0
        self.buffered_bytes = 0
        """The part of `total_bytes` that is in buffers."""
        self.fixed_bytes = 0
        """The part of `total_bytes` that stays until `close`."""
        self.lasting_bytes = 0
        """The part of `total_bytes` that stays for as long as the client likes: streams and unfinished requests."""
        self.watcher_bytes = 0
        self.response_bytes = 0
        """Memory of its watchers, and of the allocations for its responses. They are not part of `total_bytes`."""
        self.input_bytes = 0
        self.output_bytes = 0
        self.waiting_calls = 0
        self._socket_bytes = 0
        self.closed = False
        """Whether the connection is lost or evicted. Its socket must not be used then."""
        self.on_request: Callable[[Sequence[tuple[bytes, bytes]]], None] | None = None
        """Looks for credentials in the headers of a request, while the connection is unauthenticated."""
        self.on_credentials: Callable[[], None] | None = None
        """Promotes a connection whose credentials a handler has verified."""
        self.on_close: Callable[[Account], None] | None = None

    def identify(self, headers: Sequence[tuple[bytes, bytes]]) -> None:
        """Promote an unauthenticated connection if the headers of a request have valid credentials."""
        if self.on_request is not None:
            self.on_request(headers)

    def promote(self, trust: Trust) -> None:
        """Make an unauthenticated connection a client's or a member's."""
        self.memory.unauthenticated_bytes -= self.total_bytes
        self.memory.unauthenticated_fixed_bytes -= self.fixed_bytes
        if trust is Trust.CLIENT:
            self.memory.buffered_bytes += self.buffered_bytes
        self.trust = trust
        self.on_request = self.on_credentials = None

    def buffered(self) -> int:
        return self.buffered_bytes

    def lasting(self) -> int:
        return self.fixed_bytes + self.lasting_bytes if self.trust is Trust.CLIENT else 0

    def holds_back(self) -> bool:
        """Input counts only far beyond the budget, and only if no call waits for the member."""
        hoards_input = self.buffered_bytes > SMALL_BYTES and not self.waiting_calls
        return self.output_bytes >= IDLE_BYTES or (hoards_input and self._exceeds_budget())

    def is_idle(self) -> bool:
        return self.total_bytes - self.fixed_bytes < IDLE_BYTES and not self.waiting_calls

    def _exceeds_budget(self) -> bool:
        return self.memory.free_bytes <= -self.memory.limits.excess_bytes

    def crowds_out(self, size: int) -> bool:
        """Return whether this connection holds so much that it must leave `size` more bytes to others."""
        return self.memory.crowds_out(self.total_bytes + self.response_bytes + self.watcher_bytes, size)

    def evict_for(self, size: int) -> None:
        """Start the evictor for a call that waits for `size` bytes. Others are spared if they do not hold it back."""
        if size > self.memory.free_bytes or not self.crowds_out(size):
            self.memory.on_shortage(size)
        else:
            self.memory.on_crowding(self)

    async def wait(self, priority: Priority, wait: Wait) -> bool:
        """Wait in a queue, and return whether an attempt has succeeded."""
        self.waiting_calls += 1
        try:
            return await queue_of(self.memory, priority).until_served(wait)
        finally:
            self.waiting_calls -= 1

    async def wait_until(self, has_room: Callable[[], bool], size: int, refusal: str) -> None:
        """Let an admitted call wait for memory that others count, such as that of a proposal or a watcher.

        Args:
            has_room: returns whether there is enough. The caller must take it before it awaits anything else.
            size: its approximate size (bytes).
            refusal: the argument of `Overloaded`.

        Raises:
            Overloaded: there is not enough within `WAIT_SECONDS`.
        """
        wait = Wait((self, refusal), has_room, partial(self.evict_for, size))
        while not has_room():
            if not await self.wait(Priority.BULK, wait):
                raise self.memory.refusal(refusal)

    def is_within_caps(self, size: int) -> bool:
        """Return whether a call of an unauthenticated connection may take `size` more bytes."""
        cap = min(self.memory.limits.one_unauthenticated_bytes, self.memory.unauthenticated_cap())
        if self.total_bytes + size > cap * CALL_EIGHTHS // 8:
            return False
        return size <= SMALL_BYTES or not self.is_crowded(ADMITTED_EIGHTHS)

    def may_buffer(self, unread_bytes: int) -> bool:
        """Return whether a request that no call reads may keep arriving. Refusing it spares the other calls."""
        if unread_bytes >= PROBE_BYTES and self.is_crowded(BUFFERED_EIGHTHS):
            return False
        return unread_bytes <= SMALL_BYTES or self.trust is Trust.MEMBER or not self._exceeds_budget()

    def may_wait_for_member(self) -> bool:
        """Return whether a call, which is counted already, may wait until the member serves. That has no time limit."""
        memory = self.memory
        if memory.client_bytes > memory.limits.all_early_bytes or not memory.has_room():
            return False
        return self.total_bytes <= memory.limits.one_early_bytes and not self.is_crowded(WAITING_EIGHTHS)

    def is_crowded(self, eighths: int) -> bool:
        """Return whether this is unauthenticated, and it or all such connections exceed `eighths` of their cap.

        The connections themselves are left out of the sum and its cap, because they have room of their own.
        """
        if self.trust is not Trust.UNAUTHENTICATED:
            return False
        memory = self.memory
        if self.total_bytes > memory.limits.one_unauthenticated_bytes * eighths // 8:
            return True
        fixed_bytes = memory.unauthenticated_fixed_bytes
        return memory.unauthenticated_bytes - fixed_bytes > (memory.unauthenticated_cap() - fixed_bytes) * eighths // 8

    def count(self, change: int) -> None:
        """Count memory (bytes) that a call takes, or returns if `change` is negative."""
        memory = self.memory
        self.total_bytes += change
        memory.count(change)
        if self.trust is Trust.UNAUTHENTICATED:
            memory.unauthenticated_bytes += change
            too_large = self.total_bytes > memory.limits.one_unauthenticated_bytes
            if change > 0 and (too_large or memory.unauthenticated_bytes > memory.unauthenticated_cap()):
                self._report_excess()

    def count_watchers(self, change: int) -> None:
        """Add `change` bytes to `watcher_bytes`."""
        self.watcher_bytes += change

    def count_fixed(self, size: int) -> None:
        """Count `size` bytes until `close`."""
        if not self.closed:
            self._change_fixed(size)

    def _change_fixed(self, change: int) -> None:
        self.fixed_bytes += change
        if self.trust is Trust.UNAUTHENTICATED:
            self.memory.unauthenticated_fixed_bytes += change
        self.count(change)

    def count_buffered(self, change: int) -> None:
        """Count bytes that enter a buffer, or leave it if `change` is negative."""
        if not change:
            return
        self.buffered_bytes += change
        if self.trust is Trust.CLIENT:
            self.memory.buffered_bytes += change
        self.count(change)
        if not self.buffered_bytes:
            self.stalled_since = 0.0
        elif change > 0 and self.trust is Trust.CLIENT and self.memory.overflows(self.memory.buffered_bytes, change):
            self._report_excess()

    def count_output(self, change: int) -> None:
        """Like `count_buffered`, for data that waits for the client to read it."""
        self.output_bytes += change
        if change < 0:
            self.stalled_since = 0.0
        self.count_buffered(change)

    def set_input(self, size: int) -> None:
        """Set the size (bytes) of all received data that no call has read."""
        change, self.input_bytes = size - self.input_bytes, size
        self.count_buffered(change)

    def set_socket(self, size: int) -> None:
        """Set the size (bytes) of the socket's write buffer."""
        change, self._socket_bytes = size - self._socket_bytes, size
        self.count_output(change)

    def count_write(self, size: int, unsent_bytes: int) -> None:
        """Count a write of `size` bytes that leaves `unsent_bytes` in a full socket. Its sent part is not freed yet."""
        self.set_socket(max(size, unsent_bytes, self._socket_bytes))

    def _report_excess(self) -> None:
        if self in self.memory.holders:
            self.memory.on_overflow(self)

    def close(self) -> None:
        """Release what a lost connection has held itself. Its calls release their own memory. Safe to call twice."""
        self.closed = True
        self.set_input(0)
        self.set_socket(0)
        self._change_fixed(-self.fixed_bytes)
        if self.on_close is not None:
            self.on_close(self)
        self.on_close = self.on_request = self.on_credentials = None
