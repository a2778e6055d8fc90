"""The clock of a member: Raft's ticks, and the periodic work of the other components.

The event loop provides the time, so the same code runs under the virtual time of the simulation.
"""

import asyncio
import random
from collections.abc import Callable, Sequence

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


class Ticker:
    """Ticks from `start` until `cancel`, or until the member stops."""

    def __init__(
        self,
        node: RaftNode,
        disk: DiskMonitor,
        others: Sequence[Ticked],
        *,
        stalled_leader: StalledLeaderPolicy,
        tick_seconds: float,
        rng: random.Random,
        proposals: Proposals,
        timeout_error: Callable[[], StatusError],
        update_addresses: Callable[[], None],
        fail_stop: FailStop,
        wakeup: Wakeup,
    ) -> None:
        """Create a ticker that has not started yet.

        Args:
            node: the Raft node.
            disk: measures how late the writes of this member are.
            others: the components to tick after `node`, in order.
            stalled_leader: transfers leadership if the disk stalls.
            tick_seconds: the interval between two ticks.
            rng: chooses the delay of a tick that starts an election.
            proposals: the waiting writes, whose deadlines each tick checks.
            timeout_error: returns the error for a write whose deadline has passed.
            update_addresses: refreshes the addresses of the peers; called while there is no leader.
            fail_stop: stops the member after an unexpected error.
            wakeup: wakes the Ready loop.
        """
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._disk = disk
        self._others = others
        self._tick_seconds = tick_seconds
        self._rng = rng
        self._proposals = proposals
        self._timeout_error = timeout_error
        self._update_addresses = update_addresses
        self._fail_stop = fail_stop
        self._wakeup = wakeup
        self._stalled_leader = stalled_leader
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
        """Skip ticks while this member is the whole cluster and has nothing to do (docs/decisions/0038).

        Nobody expects its heartbeats then. Any run of the Ready loop ends the rest. A member that `has_leases` does not
        rest, because each tick records their time, in case it is killed.
        """
        # The lease clock does not count a pause of more than an election timeout.
        seconds = min(REST_SECONDS, self._node.config.election_ticks * self._tick_seconds / 2)

        def after_ready_loop() -> None:
            if self._is_resting:
                self._move_tick(self._tick_seconds)
            elif self._has_ticked:
                self._has_ticked = False
                if self._is_idle() and not has_leases():
                    self._move_tick(seconds)
                    self._is_resting = self._has_rested = True
                self._last_index = self._node.log.last_index

        if seconds > self._tick_seconds:
            self._wakeup.subscribe(after_ready_loop)

    def _is_idle(self) -> bool:
        node, log, disk = self._node, self._node.log, self._disk
        if node.role is not Role.LEADER or node.conf_state.voters != (node.id,) or node.conf_state.learners:
            return False
        is_busy = disk.log.writing or disk.store.writing or disk.problem or len(self._proposals)
        return not is_busy and log.applied == log.last_index == self._last_index

    def _move_tick(self, seconds: float) -> None:
        """Let the next tick come `seconds` after the previous one, or now if that time has passed."""
        self.cancel()
        delay = max(0.0, self._ticked_at + seconds - self._loop.time())
        self._timer = self._loop.call_later(delay, self._fail_stop.run, self._tick)

    def _schedule(self) -> None:
        # Raft's election timeouts are whole ticks, so members whose ticks are in phase would often campaign together
        # and split the vote. Delaying the last tick by a random fraction makes the timeout continuous.
        delay = self._rng.random() if self._node.times_out_next else 0.0
        ticks, self._delay = 1 + delay - self._delay, delay
        self._timer = self._loop.call_later(ticks * self._tick_seconds, self._fail_stop.run, self._tick)

    def _tick(self) -> None:
        node = self._node
        self._is_resting, self._has_ticked = False, True
        node.report_disk(self._disk.tick())
        if self._delay and not node.times_out_next:
            # The election timer was reset meanwhile. Making up for the delay would shorten its new timeout.
            self._delay = 0.0
        node.tick()
        self.ticks += 1
        self._schedule()
        self._stalled_leader.tick(self._disk.blocked_ticks)
        if not node.leader:
            # An election may need addresses from entries that cannot be applied until there is a leader.
            self._update_addresses()
        now = self._loop.time()
        if now - self._ticked_at > 3 * self._tick_seconds and node.role is Role.LEADER and not self._has_rested:
            self.late_heartbeats += 1
        self._ticked_at, self._has_rested = now, False
        self._proposals.expire(now, self._timeout_error)
        for component in self._others:
            component.tick()
        self._wakeup.run()
