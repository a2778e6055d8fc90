"""Applies committed entries: as many as fit into one event loop iteration, and the rest in later ones.

Ticks and messages are processed in between. A leader briefly delays entries that take long to apply, until the
followers know that they are committed. All members then apply them at the same time, instead of missing each other's
heartbeats one after the other.
"""

import asyncio
from collections.abc import Callable, Sequence

from raftkv.raft import Entry, RaftNode, Role
from raftkv.replica.lifecycle import Lifecycle
from raftkv.replica.proposals import Proposals
from raftkv.replica.quota import Quota
from raftkv.replica.reads import LinearizableReads
from raftkv.replica.state import ReplicatedState
from raftkv.replica.timings import SlowRequestLog
from raftkv.replica.wakeup import Wakeup
from raftkv.watch import Hub

LONG_PAUSE_SECONDS = 0.02
"""Long enough for a message to leave this member."""
OVERLOADED_SECONDS = 0.5
"""Time that committed entries may wait to be applied before watchers lose their share for catching up."""


class Applier:
    """Decides when committed entries are applied, and informs the parts that wait for them."""

    def __init__(
        self,
        node: RaftNode,
        state: ReplicatedState,
        *,
        budget: int,
        hub: Hub,
        reads: LinearizableReads,
        proposals: Proposals,
        quota: Quota,
        slow_requests: SlowRequestLog,
        start_compaction: Callable[[], None],
        on_puts: Callable[[int], None],
        on_term: Callable[[int], None],
        lifecycle: Lifecycle,
        wakeup: Wakeup,
        clock: Callable[[], float],
    ) -> None:
        """`budget` is the work of one event loop iteration (see `ReplicatedState.apply`).

        `on_puts` gets the number of puts that were just applied. `on_term` gets the term of the last applied entry.
        `node`, `hub` and `reads` learn how far entries are applied. `quota` proposes its alarm if they have filled the
        store. `proposals` only reports to `slow_requests` here, because `state` answers the calls.
        """
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._state = state
        self._budget = budget
        self._hub = hub
        self._reads = reads
        self._proposals = proposals
        self._quota = quota
        self._slow_requests = slow_requests
        self._start_compaction = start_compaction
        self._on_puts = on_puts
        self._on_term = on_term
        self._lifecycle = lifecycle
        self._wakeup = wakeup
        self._clock = clock
        self._committed: list[Entry] = []
        """Committed entries that are not applied yet."""
        self._backlog = (0, 0.0)
        """Index of the last entry that waited to be applied at some time, and that time (seconds)."""
        self._continuing = False
        """Whether a later event loop iteration will apply more."""
        self._suspended = False

    def add(self, committed: Sequence[Entry]) -> None:
        """Take the committed entries of a Ready, which may be none, and start to apply them."""
        if committed:
            self._committed += committed
            self._apply()
        self._on_term(self._state.term)

    def discard(self) -> None:
        """Drop the entries that wait, because a snapshot contains them."""
        self._committed.clear()

    def suspend(self) -> None:
        """Apply nothing until `resume`. The simulation uses this to let a member fall behind."""
        self._suspended = True

    def resume(self) -> None:
        """Continue after `suspend`."""
        self._suspended = False

    def _apply(self) -> None:
        if self._continuing:
            return
        followed = self._node.role is Role.LEADER and len(self._node.conf_state.voters) > 1
        applied = self._apply_now(self._committed, until_long=followed)
        if not self._committed:
            return
        self._continuing = True
        if applied or self._state.paused:
            self._loop.call_soon(self._lifecycle.run, self._continue, False)
        else:
            self._loop.call_later(LONG_PAUSE_SECONDS, self._lifecycle.run, self._continue, True)

    def _continue(self, long: bool) -> None:
        self._continuing = False
        if long:
            self._apply_now(self._committed[:1], until_long=False)
        self._apply()
        self._on_term(self._state.term)
        self._wakeup.run()

    def _apply_now(self, entries: Sequence[Entry], *, until_long: bool) -> int:
        """Apply the first committed entries, and return how many."""
        started = self._clock()
        state = self._state
        counts, leases = state.store.counts, state.leases
        puts, additions = counts.puts, counts.puts + leases.granted_here
        applied = state.apply(entries, work=0 if self._suspended else self._budget, until_long=until_long)
        del self._committed[:applied]
        if self._quota.used_up and counts.puts + leases.granted_here > additions:
            self._quota.raise_alarm()
        self._start_compaction()
        self._hub.notify(overloaded=self._overloaded(started))
        self._on_puts(counts.puts - puts)
        self._node.applied_to(state.index)
        self._reads.applied(state.index)
        self._proposals.report(self._slow_requests, started)
        return applied

    def _overloaded(self, now: float) -> bool:
        """Return whether applying falls behind. The other members keep committing, so its own writes would wait."""
        if self._state.index >= self._backlog[0]:
            self._backlog = (self._committed[-1].index if self._committed else 0, now)
        return now - self._backlog[1] > OVERLOADED_SECONDS
