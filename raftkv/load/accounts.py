"""The memory of one connection, as a part of the member's budget.

A connection holds two kinds of memory. Its calls ask for theirs (`Account.has_room`), so they can wait or be refused.
Its buffers fill without asking, because the client sends too much or reads too little. Only closing the connection
empties them, and `connections` decides when.
"""

from collections.abc import Callable
from enum import Enum
from typing import Any

from raftkv.load.memory import MEASURED_BYTES, MemoryBudget
from raftkv.load.policy import (
    ADMITTED_EIGHTHS,
    BUFFERED_EIGHTHS,
    CALL_EIGHTHS,
    PROBE_BYTES,
    SMALL_BYTES,
    WAITING_EIGHTHS,
)
from raftkv.load.waiting_calls import WaitingCalls


class Trust(Enum):
    """What a connection has proved. Each begins unauthenticated."""

    UNAUTHENTICATED = "unauthenticated"
    CLIENT = "client"
    MEMBER = "member"


class Priority(Enum):
    """How much of the budget's reserve a call may use. `Limits` has the depths."""

    BULK = "bulk"
    """None of it: streams of requests, and large requests."""
    LASTING = "lasting"
    """A little: small calls that may never end, such as those that wait for a lock."""
    SMALL = "small"
    """Most of it: other small calls."""
    URGENT = "urgent"
    """All of it: renewals, deletions, compaction and health checks."""


class Ledger:
    """The sums and the caps of all accounts of a member."""

    def __init__(self, memory: MemoryBudget, on_excess: "Callable[[Account], None] | None" = None) -> None:
        """`on_excess` is called with an account that has grown beyond a cap."""
        self.memory = memory
        self.on_excess = on_excess
        self.total_bytes = 0
        self.buffered_bytes = 0
        self._unmeasured_bytes = 0
        self.unauthenticated_bytes = 0
        self.unauthenticated_fixed_bytes = 0
        self.waiting = WaitingCalls(memory.limits.waiting_bytes)
        self.spare_bytes = memory.limits.spare_bytes
        """Unused part of `Limits.spare_bytes`."""

    def unauthenticated_cap(self) -> int:
        """Return the bytes that all unauthenticated connections together may hold now.

        The connections themselves have room of their own. After a restart, every Go client connects and may then stay
        idle. It would answer each eviction with a new connection.
        """
        limits = self.memory.limits
        allowed = limits.all_unauthenticated_bytes + self.unauthenticated_fixed_bytes
        available = self.unauthenticated_bytes + self.memory.free_bytes
        return max(limits.min_unauthenticated_bytes, min(allowed, available, limits.max_unauthenticated_bytes))

    def buffers_overflow(self, growth: int) -> bool:
        """Return whether buffers that have grown by `growth` bytes are to blame for a reserve that is used up."""
        memory = self.memory
        if self.buffered_bytes <= memory.limits.buffers_bytes:
            return False
        if memory.free_bytes < -memory.limits.reserve_bytes:
            return True
        # A partly sent message keeps all of its memory, so the count can be too low.
        self._unmeasured_bytes += growth
        if self._unmeasured_bytes < MEASURED_BYTES:
            return False
        if memory.process_exceeds_reserve():
            return True
        self._unmeasured_bytes = 0
        return False


class Account:
    """Counts the memory of one connection. Whenever it grows, this or another connection may be evicted."""

    def __init__(self, ledger: Ledger | None = None, trust: Trust = Trust.CLIENT) -> None:
        self.ledger = ledger or Ledger(MemoryBudget())
        self.trust = trust
        self.total_bytes = 0
        self.buffered_bytes = 0
        """The part of `total_bytes` that is in buffers."""
        self.fixed_bytes = 0
        """The part of `total_bytes` that stays until `close`."""
        self.lasting_bytes = 0
        """The part of `total_bytes` that stays for as long as the client likes: streams and unfinished requests."""
        self.privileged_bytes = 0
        """The part of `lasting_bytes` that has been admitted like a short call."""
        self.watcher_bytes = 0
        self.response_bytes = 0
        """Memory of its watchers, and of the large responses that are read or sent for it. Their owners count them in
        the budget, and ask `MemoryBudget.crowds_out`. They are not part of `total_bytes`. Unlike in the budget, a
        shared body counts once for each call."""
        self.input_bytes = 0
        self.output_bytes = 0
        self.waiting_calls = 0
        self._socket_bytes = 0
        self.stalled_since = 0.0
        """Loop time at which a shortage found its buffers in use; 0 after the client has read something."""
        self.closed = False
        """Whether the connection is lost or evicted. Its socket must not be used then."""
        self.on_request: Callable[[Any], None] | None = None
        """Looks for credentials in a request, while the connection is unauthenticated."""
        self.on_credentials: Callable[[], None] | None = None
        """Promotes a connection whose credentials a handler has verified."""
        self.on_close: Callable[[Account], None] | None = None

    def identify(self, request: object) -> None:
        """Promote an unauthenticated connection if a request has valid credentials."""
        if self.on_request is not None:
            self.on_request(request)

    def promote(self, trust: Trust) -> None:
        """Make an unauthenticated connection a client's or a member's."""
        self.ledger.unauthenticated_bytes -= self.total_bytes
        self.ledger.unauthenticated_fixed_bytes -= self.fixed_bytes
        self.trust = trust
        self.on_request = self.on_credentials = None

    def has_room(self, size: int, priority: Priority, is_next: bool = False) -> bool:
        """Return whether a call may take `size` more bytes. `is_next` is the answer of `WaitingCalls.is_next`."""
        ledger = self.ledger
        memory = ledger.memory
        if self.trust is Trust.MEMBER:
            return True
        if self.trust is Trust.UNAUTHENTICATED:
            cap = min(memory.limits.one_unauthenticated_bytes, ledger.unauthenticated_cap())
            if self.total_bytes + size > cap * CALL_EIGHTHS // 8:
                return False
            if size > SMALL_BYTES and self.is_crowded(ADMITTED_EIGHTHS):
                return False
            return priority is not Priority.BULK or memory.has_room(size)
        if priority is Priority.BULK:
            return self.total_bytes + size <= memory.limits.client_bytes and memory.has_room(size)
        extra = self._depth(priority, is_next)
        if self.total_bytes + size > memory.limits.client_bytes + extra:
            return False
        if memory.has_room(size, essential=True) and size - extra <= memory.free_bytes:
            return True
        # The response to a write can exceed the budget. It must not take the reserve from other connections.
        return ledger.total_bytes + size <= extra

    def may_buffer(self, unread_bytes: int) -> bool:
        """Return whether a request that no call reads may keep arriving. Refusing it spares the other calls."""
        if unread_bytes >= PROBE_BYTES and self.is_crowded(BUFFERED_EIGHTHS):
            return False
        memory = self.ledger.memory
        is_exempt = unread_bytes <= SMALL_BYTES or self.trust is Trust.MEMBER
        return is_exempt or memory.free_bytes > -memory.limits.upload_depth

    def may_wait_for_member(self) -> bool:
        """Return whether a call, which is counted already, may wait until the member serves. That has no time limit."""
        memory = self.ledger.memory
        if memory.client_bytes > memory.limits.all_early_bytes or not memory.has_room():
            return False
        return self.total_bytes <= memory.limits.one_early_bytes and not self.is_crowded(WAITING_EIGHTHS)

    def is_crowded(self, eighths: int) -> bool:
        """Return whether this is unauthenticated, and it or all such connections exceed `eighths` of their cap.

        The connections themselves are left out of the sum and its cap, because they have room of their own.
        """
        if self.trust is not Trust.UNAUTHENTICATED:
            return False
        ledger = self.ledger
        if self.total_bytes > ledger.memory.limits.one_unauthenticated_bytes * eighths // 8:
            return True
        fixed_bytes = ledger.unauthenticated_fixed_bytes
        return ledger.unauthenticated_bytes - fixed_bytes > (ledger.unauthenticated_cap() - fixed_bytes) * eighths // 8

    def _depth(self, priority: Priority, is_next: bool) -> int:
        """Return the bytes of the reserve that may be in use after a call has got its memory."""
        limits = self.ledger.memory.limits
        if priority is Priority.LASTING:
            return limits.lasting_call_depth
        if priority is Priority.URGENT:
            return limits.reserve_bytes if is_next else limits.urgent_call_depth
        if self.privileged_bytes > SMALL_BYTES:
            return limits.busy_call_depth
        if is_next:
            return limits.next_small_call_depth
        is_busy = self.total_bytes - self.fixed_bytes - self.lasting_bytes >= SMALL_BYTES
        return limits.busy_call_depth if is_busy else limits.small_call_depth

    def count(self, change: int) -> None:
        """Count memory (bytes) that a call takes, or returns if `change` is negative."""
        ledger = self.ledger
        self.total_bytes += change
        ledger.total_bytes += change
        if change < 0:
            ledger.memory.release(-change)
        else:
            ledger.memory.reserve(change)
        if self.trust is Trust.UNAUTHENTICATED:
            ledger.unauthenticated_bytes += change
            too_large = self.total_bytes > ledger.memory.limits.one_unauthenticated_bytes
            if change > 0 and (too_large or ledger.unauthenticated_bytes > ledger.unauthenticated_cap()):
                self._report_excess()

    def count_watchers(self, change: int) -> None:
        """Add `change` bytes to `watcher_bytes`."""
        self.watcher_bytes += change

    def mark_lasting(self, change: int, priority: Priority) -> None:
        """Record that counted bytes stay for as long as the client likes, or no longer do if `change` is negative."""
        self.lasting_bytes += change
        if priority is Priority.SMALL or priority is Priority.URGENT:
            self.privileged_bytes += change

    def count_fixed(self, size: int) -> None:
        """Count `size` bytes until `close`."""
        if not self.closed:
            self._change_fixed(size)

    def _change_fixed(self, change: int) -> None:
        self.fixed_bytes += change
        if self.trust is Trust.UNAUTHENTICATED:
            self.ledger.unauthenticated_fixed_bytes += change
        self.count(change)

    def count_buffered(self, change: int) -> None:
        """Count bytes that enter a buffer, or leave it if `change` is negative."""
        if not change:
            return
        self.buffered_bytes += change
        self.ledger.buffered_bytes += change
        self.count(change)
        if not self.buffered_bytes:
            self.stalled_since = 0.0
        elif change > 0 and self.trust is Trust.CLIENT and self.ledger.buffers_overflow(change):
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
        if self.ledger.on_excess is not None and not self.closed:
            self.ledger.on_excess(self)

    def close(self) -> None:
        """Release what a lost connection has held itself. Its calls release their own memory. Safe to call twice."""
        self.closed = True
        self.set_input(0)
        self.set_socket(0)
        self._change_fixed(-self.fixed_bytes)
        if self.on_close is not None:
            self.on_close(self)
        self.on_close = self.on_request = self.on_credentials = None
