"""Decides which connections a member keeps, on all of its ports, when descriptors or memory run out.

A new connection has no identity yet, so refusing it would keep out members and probes too. Instead, every connection is
accepted, and unauthenticated ones make room for each other. Clients cannot take their last places.

A client is evicted only for its buffers, or for keeping the half of the reserve that short calls need. A member is
never evicted. gRPC reports an eviction as UNAVAILABLE.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from itertools import islice
from typing import NamedTuple

from raftkv.load.accounts import Account, Ledger, Trust
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import CONNECTED_EIGHTHS, SHRUNK_EIGHTHS, SMALL_BYTES
from raftkv.system import resources
from raftkv.system.logs import is_logged

logger = logging.getLogger(__name__)

MIN_RESERVED_FILES = 128
MAX_RESERVED_FILES = 2048
"""Bounds of the file descriptors that no listener gets: those of the log, the store and calls to other members. Within
them, a quarter of the process's limit is reserved. A large store has several hundred files."""
SPARE_CONNECTIONS = 256
"""Connections that clients leave to members and unauthenticated callers; at most a quarter of all."""
CONNECTION_BYTES = 16 << 10
"""Memory of a connection without TLS, including a write buffer that is too small to be counted."""
REPLACED_PER_SECOND = 500
"""Rate at which new connections replace unauthenticated ones. It gives each one time to present its credentials."""
MAX_GRACE_SECONDS = 4.0
"""Upper bound of that time."""
STALLED_SECONDS = 3.0
"""Time for which a client must read nothing during a shortage, before it is evicted in favour of waiting calls."""
_SWEEP_SECONDS = 0.5
"""Minimum time between two searches through all connections, unless a cap is exceeded."""
_IDLE_BYTES = 4 << 10
"""Memory beyond its fixed part, below which a connection has no call and no buffer worth freeing."""
_LARGE_BYTES = 1 << 20
"""Memory from which an unauthenticated connection gives way to new ones before those of the largest crowd do."""
_CANDIDATES = 64
"""Number of the oldest unauthenticated connections among which an idle one is looked for."""

Origin = tuple[str, str]
"""The address of a listener, and the host that has connected to it."""


class _Entry(NamedTuple):
    origin: Origin
    accepted_at: float
    abort: Callable[[], None]


def connections_allowed() -> int:
    """Return how many accepted connections the process's limit on open files allows."""
    limit = resources.file_limit()
    return max(limit - max(MIN_RESERVED_FILES, min(limit // 4, MAX_RESERVED_FILES)), 16)


class ConnectionBudget:
    """The accepted connections of all listeners of a member."""

    def __init__(self, memory: MemoryBudget, max_connections: int = 0) -> None:
        """Become an evictor of `memory`. By default, `max_connections` follows from the limit on open files."""
        self.ledger = Ledger(memory, self._end_excess)
        self._limits = memory.limits
        self._max_connections = max_connections or connections_allowed()
        self._max_clients = self._max_connections - min(SPARE_CONNECTIONS, self._max_connections // 4)
        self._open: dict[Account, _Entry] = {}
        self._unauthenticated: dict[Origin, dict[Account, None]] = {}
        """Oldest first."""
        self._clients: dict[Account, None] = {}
        self._in_reserve: set[Account] = set()
        """Clients that have arrived since memory has run short."""
        self._evicted: set[Account] = set()
        """Connections that are about to release their memory."""
        self._swept_at = float("-inf")
        self.evictions = 0
        memory.evictors.append(self._relieve)

    def may_accept(self, listener: str) -> bool:
        """Return whether the listener with this address may accept a connection. If not, that waits in the backlog."""
        if not self._is_full():
            return True
        if not self._unauthenticated:
            return len(self._open) < self._max_connections
        crowd = self._largest_crowd()
        oldest = self._open[next(iter(crowd))]
        grace_seconds = min((len(self._open) - len(self._clients)) / REPLACED_PER_SECOND, MAX_GRACE_SECONDS)
        return oldest.origin[0] != listener or _now() - oldest.accepted_at >= grace_seconds

    def open(self, origin: Origin, abort: Callable[[], None]) -> Account:
        """Return the account of a new connection, which `abort` closes. Evict an unauthenticated one if necessary."""
        if self._is_full() and self._may_sweep():
            self._shrink_unauthenticated(self.ledger.unauthenticated_cap() * SHRUNK_EIGHTHS // 8, _LARGE_BYTES)
        if self._is_full() and self._unauthenticated:
            oldest = list(islice(self._largest_crowd(), _CANDIDATES))
            # The newer half may not have had the time to make a call.
            idle = (one for one in oldest[: len(oldest) // 2] if one.total_bytes - one.fixed_bytes < _IDLE_BYTES)
            self._evict(next(idle, oldest[0]), "a new connection needs its place")
        account = Account(self.ledger, Trust.UNAUTHENTICATED)
        account.count_fixed(CONNECTION_BYTES)
        account.on_close = self._forget
        self._open[account] = _Entry(origin, _now(), abort)
        self._unauthenticated.setdefault(origin, {})[account] = None
        return account

    def promote(self, account: Account, trust: Trust) -> None:
        """Trust a connection that has shown credentials. A client for which there is no room stays unauthenticated."""
        if account.closed or trust is Trust.UNAUTHENTICATED:
            return
        if trust is Trust.CLIENT:
            if len(self._clients) >= self._max_clients or not self._find_memory(account):
                return
            self._clients[account] = None
        self._remove_unauthenticated(account)
        account.promote(trust)

    def _find_memory(self, account: Account) -> bool:
        memory = self.ledger.memory
        if memory.has_room(account.fixed_bytes):
            self._in_reserve.clear()
        elif len(self._in_reserve) * account.fixed_bytes < self._limits.new_clients_bytes:
            self._in_reserve.add(account)
        else:
            return False
        return True

    def _is_full(self) -> bool:
        short = self.ledger.unauthenticated_bytes > self.ledger.unauthenticated_cap() * CONNECTED_EIGHTHS // 8
        return short or len(self._open) >= self._max_connections

    def _largest_crowd(self) -> dict[Account, None]:
        """Return the unauthenticated connections of the origin with the most, so that a flood only replaces its own."""
        return max(self._unauthenticated.values(), key=len)

    def _remove_unauthenticated(self, account: Account) -> None:
        origin = self._open[account].origin
        del self._unauthenticated[origin][account]
        if not self._unauthenticated[origin]:
            del self._unauthenticated[origin]

    def _forget(self, account: Account) -> None:
        if account in self._open and account.trust is Trust.UNAUTHENTICATED:
            self._remove_unauthenticated(account)
        self._open.pop(account, None)
        self._clients.pop(account, None)
        self._in_reserve.discard(account)
        self._evicted.discard(account)

    # Memory

    def _end_excess(self, grown: Account) -> None:
        """Evict the largest holders. This cannot wait: in one iteration, thousands of connections may each grow."""
        ledger = self.ledger
        if grown.trust is Trust.UNAUTHENTICATED and grown.total_bytes > self._limits.one_unauthenticated_bytes:
            self._evict(grown, "it holds too much memory")
        elif self._evicted:
            # Room has been made, but is not free yet.
            if grown.buffered_bytes > SMALL_BYTES:
                self._evict(grown, "memory is short, and its buffers grow")
        elif grown.trust is Trust.UNAUTHENTICATED:
            self._shrink_unauthenticated(ledger.unauthenticated_cap() * SHRUNK_EIGHTHS // 8)
        else:
            self._shrink_unauthenticated(self._limits.min_unauthenticated_bytes)
            if not self._evicted:
                self._free_buffers(self._clients, max(1, self._limits.buffers_bytes))

    def _relieve(self, size: int) -> None:
        """Close unauthenticated connections, and clients that keep the reserve or do not read, for calls that wait."""
        if not self._open or not self._may_sweep():
            return
        now = _now()
        self._shrink_unauthenticated(
            max(self._limits.min_unauthenticated_bytes, self.ledger.unauthenticated_bytes - size)
        )
        self._shrink_lasting()
        holders = [one for one in self._clients if self._holds_back(one)]
        for account in holders:
            account.stalled_since = account.stalled_since or now
        if not self._evicted:
            self._free_buffers([one for one in holders if now - one.stalled_since >= STALLED_SECONDS], size)

    def _shrink_lasting(self) -> None:
        """Keep what stays for as long as a client likes within `Limits.lasting_depth`.

        Admission cannot do that: a renewal begins like an idle stream, and the index may grow later.
        """
        memory = self.ledger.memory
        # Watchers beyond their depth have their own evictor.
        excess = min(memory.lasting_excess(memory.watcher_bytes), self._limits.watcher_depth)
        excess += sum(one.fixed_bytes + one.lasting_bytes for one in self._clients) - self._limits.lasting_depth
        if excess <= 0:
            return
        candidates = sorted(self._clients, key=_blame)
        while excess > 0 and candidates:
            account = candidates.pop()
            excess -= account.fixed_bytes + account.lasting_bytes
            self._evict(account, "connections, streams and unfinished requests take the reserve of memory")

    def _holds_back(self, account: Account) -> bool:
        """Return whether a client has unread output, or input in the reserve for which the member is not to blame."""
        memory = self.ledger.memory
        hoards_input = account.buffered_bytes > SMALL_BYTES and not account.waiting_calls
        return account.output_bytes >= _IDLE_BYTES or (hoards_input and memory.free_bytes < -self._limits.input_depth)

    def _may_sweep(self) -> bool:
        if _now() - self._swept_at < _SWEEP_SECONDS:
            return False
        self._swept_at = _now()
        return True

    def _shrink_unauthenticated(self, target_bytes: int, min_bytes: int = 0) -> None:
        unauthenticated = [one for crowd in self._unauthenticated.values() for one in crowd]
        excess = sum(one.total_bytes for one in unauthenticated) - target_bytes
        for account in sorted(unauthenticated, key=lambda one: -one.total_bytes):
            if excess <= 0 or account.total_bytes < min_bytes:
                return
            excess -= account.total_bytes
            self._evict(account, "unauthenticated connections hold too much memory")

    def _free_buffers(self, clients: Iterable[Account], size: int) -> None:
        for account in sorted(clients, key=lambda one: -one.buffered_bytes):
            if size <= 0 or account.buffered_bytes < _IDLE_BYTES:
                return
            size -= account.buffered_bytes
            self._evict(account, "memory is short, and it does not read or sends too much")

    def _evict(self, account: Account, reason: str) -> None:
        (listener, host), _, abort = self._open[account]
        if is_logged(self.evictions):
            logger.warning(
                "closing the %s connection from %s to %s: %s (%d of %d connections are open). If that affects "
                "your clients, raise the memory limit or the limit on open files",
                *(account.trust.value, host, listener, reason, len(self._open), self._max_connections),
            )
        self.evictions += 1
        self._forget(account)
        self._evicted.add(account)
        account.closed = True
        abort()


def _blame(account: Account) -> tuple[int, bool]:
    """Rank clients for eviction: by their streams, of which privileged ones count double, then by having no call."""
    is_idle = account.total_bytes == account.fixed_bytes and not account.waiting_calls
    return (account.lasting_bytes + account.privileged_bytes) // SMALL_BYTES, is_idle


def _now() -> float:
    return asyncio.get_running_loop().time()
