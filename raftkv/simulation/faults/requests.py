"""Requests that disturb a cluster: bursts, mass deletions, and the maintenance calls of an operator."""

import asyncio
import random

from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.world.machine import Process


class RequestFaults(FaultGroup):
    """The faults that clients and operators cause."""

    @fault
    def overload(self, rng: random.Random, seconds: float) -> int:
        """Send many requests within a second."""
        self._cluster.client_loop.run_in(self._clients.crowd, rng, min(seconds, 1.0))
        return -1

    @fault
    def purge(self, rng: random.Random, seconds: float) -> int:
        """Delete many keys, compact at that revision, and start another watcher."""
        self._cluster.client_loop.run_in(self._clients.purge)
        return -1

    @fault
    def leader_transfer(self, rng: random.Random, seconds: float) -> int:
        """Transfer leadership to a random member."""
        leader = self._cluster.leader()
        if leader is None:
            return -1
        self._transfer_leadership(leader, rng.choice(sorted(self._cluster.members)))
        return leader.number

    @fault
    def defragmentation(self, rng: random.Random, seconds: float) -> int:
        """Defragment a store, which flushes it, and sometimes cut the power at the same time.

        The next member that receives a snapshot defragments just before it installs the snapshot. Soon afterwards it
        loses power, or its disk stalls and it is cut off, so that it would campaign.
        """
        cluster, number = self._cluster, self._any(rng)
        process = cluster.process(number)
        if process is not None:
            process.loop.run_in(_defragment, process)
            if rng.random() < 0.3:
                cluster.scheduler.after(rng.random() * 0.004, cluster.kill_and_restart, number, 0.5)

        def received(receiver: Process) -> None:
            receiver.machine.on_snapshot_received.disarm()
            _defragment(receiver)
            which = rng.random()
            if which < 0.6:
                cluster.scheduler.after(0.05 + rng.random(), cluster.kill_and_restart, receiver.number, 0.5)
            elif which < 0.9 and not self._healed:
                # Use six election timeouts, because a stalled member waits for up to five before it campaigns.
                self._cut(self._links(receiver.number), 6 * self._election)
                receiver.machine.stall(6 * self._election)

        for machine in cluster.machines:
            machine.on_snapshot_received.arm(received)
        return number


def _defragment(process: Process) -> None:
    """Defragment a member's store, ignoring the outcome."""
    task: asyncio.Task[tuple[int, int]] = process.loop.create_task(process.replica.components.reclaimer.defragment())
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
