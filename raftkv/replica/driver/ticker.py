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
        """Fraction of a tick by which the scheduled one is late. The next one makes up for it."""
        self._ticked_at = self._loop.time()
        self.ticks = 0
        """Number of ticks so far."""
        self.late_heartbeats = 0
        """Ticks of a leader that came more than two ticks late: followers may have missed a heartbeat."""

    def start(self) -> None:
        """Schedule the first tick."""
        self._schedule()

    def cancel(self) -> None:
        """Cancel the next tick."""
        if self._timer is not None:
            self._timer.cancel()

    def _schedule(self) -> None:
        # Raft's election timeouts are whole ticks, so members whose ticks are in phase would often campaign together
        # and split the vote. Delaying the last tick by a random fraction makes the timeout continuous.
        delay = self._rng.random() if self._node.times_out_next else 0.0
        ticks, self._delay = 1 + delay - self._delay, delay
        self._timer = self._loop.call_later(ticks * self._tick_seconds, self._fail_stop.run, self._tick)

    def _tick(self) -> None:
        node = self._node
        node.report_disk(self._disk.tick())
        node.tick()
        self.ticks += 1
        self._schedule()
        self._stalled_leader.tick(self._disk.blocked_ticks)
        if not node.leader:
            # An election may need addresses from entries that cannot be applied until there is a leader.
            self._update_addresses()
        now = self._loop.time()
        if now - self._ticked_at > 3 * self._tick_seconds and node.role is Role.LEADER:
            self.late_heartbeats += 1
        self._ticked_at = now
        self._proposals.expire(now, self._timeout_error)
        for component in self._others:
            component.tick()
        self._wakeup.set()
