"""Takes memory back from clients, by closing their connections or ending their streams.

A proxy's connection carries many clients, so one that has healthy streams loses its stalled streams first.
gRPC reports such a reset as INTERNAL, and other evictions as UNAVAILABLE. Members are never evicted.
An authenticated client is never evicted for unary calls that wait for the member.

An exception in ending a victim is logged, and the search goes on. Any other one fails the call that began the search.

The evictor starts when a call has waited a second for other clients, or when memory exceeds the budget and the reserve:

- If unauthenticated connections hold more than their minimum, the largest of them are closed.
- A connection or stream is evicted if its client then reads nothing for 3 s, or keeps unread input far beyond the
  budget.
- If a call waits because its own connection holds too much, only that connection's stalled streams are reset.
- If buffers grow beyond the budget and the reserve, the holders of half of their bytes are evicted at once. Those that
  have stood still for longest go first.
- If calls wait for a part other than that for locks, and open streams and unfinished requests keep over half of it, the
  connections that keep the most are closed.
- If the index has pushed connections, streams and watchers far beyond the budget, the largest go, and then idle
  connections.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from raftkv.load.accounts import Account, Trust
from raftkv.load.memory import Holder, MemoryBudget
from raftkv.load.policy import IDLE_BYTES, SHRUNK_EIGHTHS, SMALL_BYTES, STALLED_SECONDS, Priority
from raftkv.load.waiting import queue_of
from raftkv.system import resources
from raftkv.system.log_limit import LogLimit

logger = logging.getLogger(__name__)

_SWEEP_SECONDS = 0.5
"""Minimum time between two searches through all holders, unless a cap is exceeded."""
_NOT_READING = "memory is short, and it does not read or sends too much"


class HeldStream(Protocol):
    """An HTTP/2 stream, as the evictor sees it. On a proxy's connection, each may belong to another client."""

    stalled_since: float
    """As in `Holder`."""

    def is_stalled(self) -> bool:
        """Return whether its data waits for its own flow-control window, rather than for the connection."""

    def evict(self) -> None:
        """Reset the stream, which frees its data at once."""


class Evictor:
    """Chooses among the holders of a budget."""

    def __init__(self, memory: MemoryBudget) -> None:
        """Become the evictor of `memory`."""
        self._memory = memory
        self._limits = memory.limits
        self._swept_at = float("-inf")
        self._overflowed = False
        """Whether an overflow has caused a search in this iteration. The memory of its victims is not free yet."""
        self._log_limit = LogLimit()
        self.evictions = 0
        memory.on_shortage, memory.on_overflow = self._relieve, self._end_overflow
        memory.on_crowding = self._relieve_connection

    def _relieve(self, size: int) -> None:
        """Act on a call that has waited for `size` bytes, or on memory that has passed the ceiling."""
        if not self._memory.holders or not self.may_sweep():
            return
        left = self._memory.unauthenticated_bytes - size + min(self._memory.free_bytes, 0)
        self.shrink_unauthenticated(max(self._limits.min_unauthenticated_bytes, left))
        self._evict_stalled()
        self._shrink_loans()
        self._shrink_lasting()

    def _relieve_connection(self, holder: Holder) -> None:
        """Act on a call that only its own connection holds back. Closing that would end the call too."""
        if holder in self._memory.holders and _now() - holder.swept_at >= _SWEEP_SECONDS:
            holder.swept_at = _now()
            self._reset(holder, filter(_stays_stalled, _stalled_streams(holder)))

    def _end_overflow(self, grown: Holder | None) -> None:
        """Act on buffers beyond their caps. This cannot wait: in one iteration, thousands of them may grow."""
        memory = self._memory
        unauthenticated_bytes = 0 if grown is None else _unauthenticated_bytes(grown)
        if grown is not None and unauthenticated_bytes > self._limits.one_unauthenticated_bytes:
            self.evict(grown, "it holds too much memory")
        elif self._overflowed:
            if grown is not None and grown.buffered() > SMALL_BYTES:
                self._take_buffers(grown, "memory is short, and its buffers grow")
        else:
            self._overflowed = True
            try:
                if unauthenticated_bytes:
                    self.shrink_unauthenticated(memory.unauthenticated_cap() * SHRUNK_EIGHTHS // 8)
                elif not self.shrink_unauthenticated(self._limits.min_unauthenticated_bytes):
                    self._shrink_buffers()
            finally:
                asyncio.get_running_loop().call_soon(setattr, self, "_overflowed", False)

    def shrink_unauthenticated(self, target_bytes: int, min_bytes: int = 1) -> bool:
        """Close the largest unauthenticated connections, of at least `min_bytes`. Return whether there were any."""
        sizes = {one: _unauthenticated_bytes(one) for one in self._memory.holders}
        large = {one: size for one, size in sizes.items() if size >= min_bytes}
        excess = sum(sizes.values()) - target_bytes
        return self._shrink(large, excess, "unauthenticated connections hold too much memory")

    def _evict_stalled(self) -> None:
        """Evict every client that has read nothing for `STALLED_SECONDS` of a shortage."""
        for holder in [one for one in self._memory.holders if one.holds_back()]:
            reads_nothing = _stays_stalled(holder)
            if not reads_nothing or _has_healthy_streams(holder):
                self._reset(holder, filter(_stays_stalled, _stalled_streams(holder)))
                # Any other data waits for the connection itself.
                reads_nothing = reads_nothing and holder.holds_back() and not _stalled_streams(holder)
            if reads_nothing:
                self.evict(holder, _NOT_READING)

    def _shrink_buffers(self) -> None:
        """Free half of all buffers, beginning with those that have stood still for longest, and then the largest."""
        now, sizes = _now(), {one: size for one in self._memory.holders if (size := one.buffered()) >= IDLE_BYTES}
        if sum(sizes.values()) <= self._limits.buffers_bytes:
            # The excess belongs to evicted clients, or to events that are about to be sent.
            return
        for holder in sizes:
            holder.stalled_since = holder.stalled_since or now
        for holder in _victims(sizes, sum(sizes.values()) // 2, lambda one: (-one.stalled_since, sizes[one])):
            self._take_buffers(holder, _NOT_READING)

    def _take_buffers(self, holder: Holder, reason: str) -> None:
        """Evict a holder at once, unless resetting its stalled streams frees most of its buffers."""
        before = holder.buffered()
        if _has_healthy_streams(holder):
            self._reset(holder, _stalled_streams(holder))
        if 2 * holder.buffered() > before:
            self.evict(holder, reason)

    def _shrink_loans(self) -> None:
        """Leave half of a part of the reserve to short calls, if calls wait for that part."""
        memory = self._memory
        for priority in (Priority.URGENT, Priority.SMALL, Priority.PAGE):
            if not queue_of(memory, priority).blocked:
                continue
            sizes = Counter[Holder]()
            for loan in memory.loans.current:
                if loan.lasts and loan.priority is priority and loan.holder in memory.holders:
                    sizes[loan.holder] += loan.bytes
            excess = sizes.total() - self._limits.share_bytes(priority)
            self._shrink(sizes, excess, "its streams and unfinished requests take the reserve of memory")

    def _shrink_lasting(self) -> None:
        """Let connections, streams and watchers give way to an index that has grown since they were admitted."""
        memory = self._memory
        sizes = {one: size for one in memory.holders if (size := one.lasting())}
        left_for_clients = memory.client_bytes + memory.free_bytes
        excess = sum(sizes.values()) - left_for_clients - self._limits.excess_bytes
        reason = "connections, streams and watchers exceed the budget"
        # Among holders of a similar size, idle connections go first.
        self._shrink(sizes, excess, reason, lambda one: (sizes[one] // (2 * SMALL_BYTES), one.is_idle()))

    def _shrink(
        self, sizes: Mapping[Holder, int], excess: int, reason: str, blame: Callable[[Holder], Any] | None = None
    ) -> bool:
        """Evict the largest holders, or those with the most `blame`, until `excess` bytes are gone. Say if any were."""
        for holder in _victims(sizes, excess, blame):
            self.evict(holder, reason)
        return excess > 0 and bool(sizes)

    def may_sweep(self) -> bool:
        """Return whether another search through all holders is due, and count it if so."""
        if _now() - self._swept_at < _SWEEP_SECONDS:
            return False
        self._swept_at = _now()
        return True

    def evict(self, holder: Holder, reason: str) -> None:
        """Evict a holder, unless it has left. Its memory is released in a later iteration."""
        if (entry := self._memory.holders.pop(holder, None)) is None:
            return
        name, close = entry
        kind = f"{holder.trust.value} connection" if isinstance(holder, Account) else "watch stream"
        self._record(f"closing the {kind}", name, reason)
        try:
            close()
        except Exception as error:
            _report(name, error)

    def _reset(self, holder: Holder, streams: Iterable[HeldStream]) -> None:
        if (entry := self._memory.holders.get(holder)) is not None:
            name, _ = entry
            for stream in streams:
                self._record("resetting a stream", name, "memory is short, and it does not read")
                try:
                    stream.evict()
                except Exception as error:
                    _report(name, error)
                    self.evict(holder, "one of its streams cannot be reset")
                    return

    def _record(self, action: str, name: str, reason: str) -> None:
        # The log has a rate limit for each host. A name is "HOST to LISTENER", or HOST:PORT for a watch stream.
        host = name if " " in name else name.rpartition(":")[0]
        message = "%s from %s: %s. If that affects your clients, %s"
        self._log_limit.log(logger, message, action, name, reason, resources.MORE_CONNECTIONS, host=host)
        self.evictions += 1


def _report(name: str, error: Exception) -> None:
    asyncio.get_running_loop().call_exception_handler({"message": f"error while evicting {name}", "exception": error})


def _victims(sizes: Mapping[Holder, int], excess: int, blame: Callable[[Holder], Any] | None) -> Iterator[Holder]:
    for holder in sorted(sizes, key=blame or sizes.__getitem__, reverse=True) if excess > 0 else ():
        if excess > 0:
            excess -= sizes[holder]
            yield holder


def _stalled_streams(holder: Holder) -> list[HeldStream]:
    return [stream for stream in holder.streams if stream.is_stalled()]


def _has_healthy_streams(holder: Holder) -> bool:
    return not all(stream.is_stalled() for stream in holder.streams)


def _stays_stalled(one: Holder | HeldStream) -> bool:
    """Note that a shortage has found it stalled. Return whether it has read nothing for `STALLED_SECONDS` since."""
    one.stalled_since = one.stalled_since or _now()
    return _now() - one.stalled_since >= STALLED_SECONDS


def _unauthenticated_bytes(holder: Holder) -> int:
    return holder.total_bytes if isinstance(holder, Account) and holder.trust is Trust.UNAUTHENTICATED else 0


def _now() -> float:
    return asyncio.get_running_loop().time()
