"""Decides which connections a member keeps, on all of its ports, when descriptors or memory run out.

A new connection has no identity yet, so refusing it would keep out members and probes too. Instead, every connection is
accepted, and unauthenticated ones make room for each other. Clients cannot take their last places.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import NamedTuple

from raftkv.load.accounts import Account, Trust
from raftkv.load.evictor import Evictor
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import CONNECTED_EIGHTHS, SHRUNK_EIGHTHS
from raftkv.system import resources
from raftkv.system.log_limit import LogLimit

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
_LARGE_BYTES = 1 << 20
"""Memory from which an unauthenticated connection gives way to new ones before those of the largest crowd do."""
_CANDIDATES = 64
"""Number of the oldest unauthenticated connections among which an idle one is looked for."""

type Origin = tuple[str, str]
"""The address of a listener, and the host that has connected to it."""


class _Entry(NamedTuple):
    origin: Origin
    accepted_at: float


def connections_allowed() -> int:
    """Return how many accepted connections the process's limit on open files allows."""
    limit = resources.file_limit()
    return max(limit - max(MIN_RESERVED_FILES, min(limit // 4, MAX_RESERVED_FILES)), 16)


class ConnectionBudget:
    """The accepted connections of all listeners of a member."""

    def __init__(self, memory: MemoryBudget, max_connections: int = 0) -> None:
        """Give `memory` its evictor. By default, `max_connections` follows from the limit on open files."""
        self.memory = memory
        self.evictor = Evictor(memory)
        self._limits = memory.limits
        self._max_connections = max_connections or connections_allowed()
        self._max_clients = self._max_connections - min(SPARE_CONNECTIONS, self._max_connections // 4)
        self._open: dict[Account, _Entry] = {}
        self._unauthenticated: dict[Origin, dict[Account, None]] = {}
        """Oldest first."""
        self._clients: dict[Account, None] = {}
        self._in_reserve: set[Account] = set()
        """Clients that have arrived since memory has run short."""
        self._log_limit = LogLimit()
        self.refused_certificates = 0

    def may_accept(self, listener: str) -> bool:
        """Return whether the listener with this address may accept a connection. If not, that waits in the backlog."""
        if not self._is_full():
            return True
        if not self._unauthenticated:
            return len(self._open) < self._max_connections
        crowd = self._largest_crowd()
        oldest = self._open[next(iter(crowd))]
        grace_seconds = min((len(self._open) - len(self._clients)) / REPLACED_PER_SECOND, MAX_GRACE_SECONDS)
        crowded_listener, _ = oldest.origin
        return crowded_listener != listener or _now() - oldest.accepted_at >= grace_seconds

    def open(self, origin: Origin, abort: Callable[[], None]) -> Account:
        """Return the account of a new connection, which `abort` closes. Evict an unauthenticated one if necessary."""
        if self._is_full() and self.evictor.may_sweep():
            self.evictor.shrink_unauthenticated(self.memory.unauthenticated_cap() * SHRUNK_EIGHTHS // 8, _LARGE_BYTES)
        if self._is_full() and self._unauthenticated:
            oldest = list(islice(self._largest_crowd(), _CANDIDATES))
            # The newer half may not have had the time to make a call.
            idle = (one for one in oldest[: len(oldest) // 2] if one.is_idle())
            reason = f"a new connection needs its place ({len(self._open)} of {self._max_connections} are open)"
            self.evictor.evict(next(idle, oldest[0]), reason)
        account = Account(self.memory, Trust.UNAUTHENTICATED)
        account.count_fixed(CONNECTION_BYTES)
        account.on_close = self._forget
        self._open[account] = _Entry(origin, _now())
        listener, host = origin
        self.memory.holders[account] = f"{host} to {listener}", partial(self._close, account, abort)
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
        else:
            del self.memory.holders[account]
        self._remove_unauthenticated(account)
        account.promote(trust)

    def record_refused_certificate(self, listener: str, client: tuple[str, int] | None, reason: str) -> None:
        """Count and log a connection whose certificate is refused or missing. `client` is None for a Unix socket."""
        self.refused_certificates += 1
        address = "{}:{}".format(*client) if client else ""
        self._log_limit.log(logger, "refused a certificate at %s: %s", listener, reason, remote=address)

    def _find_memory(self, account: Account) -> bool:
        memory = self.memory
        if memory.has_room(account.fixed_bytes):
            self._in_reserve.clear()
        elif len(self._in_reserve) * account.fixed_bytes < self._limits.new_clients_bytes:
            self._in_reserve.add(account)
        else:
            return False
        return True

    def _is_full(self) -> bool:
        short = self.memory.unauthenticated_bytes > self.memory.unauthenticated_cap() * CONNECTED_EIGHTHS // 8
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
        self.memory.holders.pop(account, None)

    def _close(self, account: Account, abort: Callable[[], None]) -> None:
        self._forget(account)
        account.closed = True
        abort()


def _now() -> float:
    return asyncio.get_running_loop().time()
