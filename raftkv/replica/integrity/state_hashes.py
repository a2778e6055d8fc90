"""Hashes of the replicated state at the entries that ask for one.

Members apply entries at different times, so they can be compared only at an index that all of them know in advance. A
`state_check` in the log is such an index. Each member copies its tables there, and hashes them when it is asked.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.protocol.status import Code, StatusError
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.runtime.protocols import Proposer, Until
from raftkv.replica.state.changes import StateHash, hash_state
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import MEMBER
from raftkv.store.engine import Tables, View
from raftkv.store.mvcc.records import stored_compaction
from raftkv.system.timeouts import BEHIND_SECONDS

KEPT_CHECKS = 8


@dataclass(eq=False, repr=False)
class StateHashes:
    """Proposes state checks, and hashes on demand the state at the last `KEPT_CHECKS` that were applied here."""

    state: ReplicatedState
    maintenance: Maintenance
    propose: Proposer
    until: Until
    durable: Callable[[], int]
    """Returns the index up to which this member's log is durable."""

    def __post_init__(self) -> None:
        self._checks: dict[int, Tables | asyncio.Task[StateHash | None]] = {}
        """By index: the tables until the hash is first needed, and then its computation."""
        self._applied = asyncio.Event()
        self.state.subscribe_to_checks(self._record)

    def _record(self) -> None:
        self._checks[self.state.index] = self.state.store.tables()
        if len(self._checks) > KEPT_CHECKS:
            del self._checks[min(self._checks)]
        self._applied.set()

    async def check(self) -> int:
        """Propose a state check, the entry at which all members hash their state.

        Return its index once it is applied here. Errors are those of `propose`.
        """
        *_, encoded = await self.propose("state_check", b"", MEMBER)
        index = int.from_bytes(encoded, "big")
        # Wait for the end of the entry, which may hold further proposals after the check.
        await self.until(lambda: self.state.index >= index, BEHIND_SECONDS)
        return index

    async def next_check(self) -> int:
        """Return the index of the newest check, once there is one that this method has not returned yet."""
        await self._applied.wait()
        self._applied.clear()
        return max(self._checks)

    async def at(self, index: int) -> StateHash:
        """Return the hash of the state as of the state check at this log index.

        Raises:
            StatusError: this member has not applied the check or made it durable, has forgotten it, has compacted its
                history since, or has stopped.
        """
        # A damaged member leaves once a majority of the others gives a hash, so a hash must prove that our disk works.
        reached = await self.until(lambda: min(self.state.index, self.durable()) >= index, BEHIND_SECONDS)
        check = self._checks.get(index) if reached else None
        if isinstance(check, Tables):
            check = self._checks[index] = asyncio.get_running_loop().create_task(self._hash(check, index))
        if check is None or (found := await asyncio.shield(check)) is None:
            raise StatusError(Code.UNAVAILABLE, f"raftkv: this member has no hash at index {index}")
        return found

    async def _hash(self, tables: Tables, index: int) -> StateHash | None:
        def compute(view: View) -> StateHash | None:
            # The view may be newer than the check. The hash can skip later records, but cannot recover those that a
            # later compaction has removed.
            return hash_state(view, index, tables) if stored_compaction(view) == stored_compaction(tables) else None

        try:
            return await self.maintenance.read_view(compute)
        except StatusError:
            return None
