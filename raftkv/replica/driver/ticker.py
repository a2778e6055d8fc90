"""The clock of a member: Raft's ticks, and the periodic work of the other components.

The event loop provides the time, so the same code runs under the virtual time of the simulation.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftkv.protocol.status import StatusError
from raftkv.raft import RaftNode, Role
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Ticked
from raftkv.replica.runtime.wakeup import Wakeup

REST_SECONDS = 0.5
"""Longest time between two ticks of a member that rests."""


@dataclass(eq=False, repr=False)
class Ticker:
    """Ticks from `start` until `cancel`, or until the member stops."""

    node: RaftNode
    disk: DiskMonitor
    others: Sequence[Ticked]
    """The components to tick after `node`, in order."""
    stalled_leader: StalledLeaderPolicy
    tick_seconds: float
    """The interval between two ticks."""
    rng: random.Random
    proposals: Proposals
    timeout_error: Callable[[], StatusError]
    """Returns the error for a write whose deadline has passed."""
    update_addresses: Callable[[], None]
    """Refreshes the addresses of the peers; called while there is no leader."""
    fail_stop: FailStop
    wakeup: Wakeup

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._delay = 0.0
        """Fraction of a tick by which the scheduled one is late. After a timeout, the next one makes up for it."""
        self._ticked_at = self._loop.time()
        self._is_resting = False
        """Whether the next tick is postponed."""
        self._has_rested = False
        """Whether it has been postponed at all, so that it is not late."""
        self._has_ticked = False
        """Whether the Ready loop has yet to run after a tick."""
        self._last_index = 0
        """End of the log after the previous tick."""
        self.ticks = 0
        """Number of ticks so far."""
        self.late_heartbeats = 0
        """Ticks of a leader that came more than two ticks late: followers may have missed a heartbeat."""

    def start(self) -> None:
        """Schedule the first tick."""
        self._schedule()

    def cancel(self) -> None:
        """Cancel the next tick."""
        self._is_resting = self._has_ticked = False
        if self._timer is not None:
            self._timer.cancel()

    def rest_when_idle(self, has_leases: Callable[[], bool]) -> None:
        """Skip ticks while this member is the whole cluster and has nothing to do (raftkv/supervision/daemon.py).

        Nobody expects its heartbeats then. Any run of the Ready loop ends the rest. A member that `has_leases` does not
        rest, because each tick records their time, in case it is killed.
        """
        # The lease clock does not count a pause of more than an election timeout.
        seconds = min(REST_SECONDS, self.node.config.election_ticks * self.tick_seconds / 2)

        def after_ready_loop() -> None:
            if self._is_resting:
                self._move_tick(self.tick_seconds)
            elif self._has_ticked:
                self._has_ticked = False
                if self._is_idle() and not has_leases():
                    self._move_tick(seconds)
                    self._is_resting = self._has_rested = True
                self._last_index = self.node.log.last_index

        if seconds > self.tick_seconds:
            self.wakeup.subscribe(after_ready_loop)

    def _is_idle(self) -> bool:
        node, log, disk = self.node, self.node.log, self.disk
        if node.role is not Role.LEADER or node.conf_state.voters != (node.id,) or node.conf_state.learners:
            return False
        is_busy = disk.log.writing or disk.store.writing or disk.problem or len(self.proposals)
        return not is_busy and log.applied == log.last_index == self._last_index

    def _move_tick(self, seconds: float) -> None:
        """Let the next tick come `seconds` after the previous one, or now if that time has passed."""
        self.cancel()
        delay = max(0.0, self._ticked_at + seconds - self._loop.time())
        self._timer = self._loop.call_later(delay, self.fail_stop.run, self._tick)

    def _schedule(self) -> None:
        # Raft's election timeouts are whole ticks, so members whose ticks are in phase would often campaign together
        # and split the vote. Delaying the last tick by a random fraction makes the timeout continuous.
        delay = self.rng.random() if self.node.times_out_next else 0.0
        ticks, self._delay = 1 + delay - self._delay, delay
        self._timer = self._loop.call_later(ticks * self.tick_seconds, self.fail_stop.run, self._tick)

    def _tick(self) -> None:
        node = self.node
        self._is_resting, self._has_ticked = False, True
        node.report_disk(self.disk.tick())
        if self._delay and not node.times_out_next:
            # The election timer was reset meanwhile. Making up for the delay would shorten its new timeout.
            self._delay = 0.0
        node.tick()
        self.ticks += 1
        self._schedule()
        self.stalled_leader.tick(self.disk.blocked_ticks)
        if not node.leader:
            # An election may need addresses from entries that cannot be applied until there is a leader.
            self.update_addresses()
        now = self._loop.time()
        if now - self._ticked_at > 3 * self.tick_seconds and node.role is Role.LEADER and not self._has_rested:
            self.late_heartbeats += 1
        self._ticked_at, self._has_rested = now, False
        self.proposals.expire(now, self.timeout_error)
        for component in self.others:
            component.tick()
        self.wakeup.run()
