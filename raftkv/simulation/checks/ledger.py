"""Checks that a member's count of memory is the sum of its parts, and that clients leave nothing behind (I59)."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.load.accounts import Account, Trust
from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.replica.driver.proposals import COPIES
from raftkv.simulation.checks.stalls import TRIAL_TIMEOUT_SECONDS
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.machine import Process
from raftkv.testing.checkers.violation import Violation


class Ledger:
    """All allocations and accounts of one process.

    A member keeps no list of them, and compiled classes cannot be patched, so the garbage collector has to find them.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._allocations: list[Allocation] = []
        self._accounts: list[Account] = []
        self._held: list[Allocation] = []
        """The allocations that had memory at the latest search."""

    def _search(self) -> None:
        memory = self._process.memory
        for one in gc.get_objects():
            kind = type(one)
            if kind is Account and one.memory is memory:
                self._accounts.append(one)
            elif (kind is Allocation or kind is ResponseAllocation) and one.account.memory is memory:
                self._allocations.append(one)
        # The next search then sees only newer objects.
        gc.freeze()
        self._held = [one for one in self._allocations if one.bytes]

    def _parts(self) -> dict[str, int]:
        replica = self._process.replica
        watches = replica.api.hub.memory
        return {
            "allocations": sum(one.bytes for one in self._held),
            "connections": sum(one.fixed_bytes + one.buffered_bytes for one in self._accounts),
            "watches": watches.watcher_bytes + watches.queued_bytes,
            "proposals": COPIES * replica.components.proposals.pending_bytes,
        }

    def check_sum(self) -> None:
        """Raise `Violation` unless the memory beside the holdings is the sum of its parts."""
        counted = self._process.memory.client_bytes
        if counted != sum(self._parts().values()):
            self._search()
            if counted != sum((parts := self._parts()).values()):
                raise Violation(f"I59 memory: member {self._process.number} counts {counted} bytes, but has {parts}")

    def check_closed(self) -> None:
        """Raise `Violation` if the account of a closed client connection is not empty. Its calls must have ended."""
        self._search()
        for one in self._accounts:
            counts = one.total_bytes, one.response_bytes, one.lasting_bytes, one.watcher_bytes, one.output_bytes
            if one.closed and one.trust is not Trust.MEMBER and any(counts):
                raise Violation(f"I59 memory: a closed connection of member {self._process.number} counts {counts}")


@contextmanager
def audited(cluster: SimulatedCluster, process: Process) -> Iterator[None]:
    """Check the memory of a process after each iteration, and at rest in the end. Contexts must not overlap."""
    ledger = Ledger(process)
    cluster.audits[process] = ledger.check_sum
    try:
        yield
        check_memory_at_rest(cluster)
        ledger.check_closed()
    finally:
        del cluster.audits[process]
        gc.unfreeze()


def _leftovers(process: Process) -> dict[str, int]:
    memory = process.memory
    # Members keep calling each other.
    peers = sum(socket.held_bytes for socket in process.server.ports["peer"].sockets)
    counts = {
        "bytes": memory.client_bytes - peers,
        "unauthenticated bytes": memory.unauthenticated_bytes,
        "open streams": process.server.ports["client"].load.streams,
        "loans": len(memory.loans.current),
        "lent bytes": memory.loans.total_bytes,
        "waiting calls": sum(map(len, memory.queues.values())),
        "waiting bytes": sum(queue.size_bytes for queue in memory.queues.values()),
        "growing responses": len(memory.growing),
        "overdrafts": int(memory.overdraft is not None),
        "holders": len(memory.holders),
    }
    return {name: count for name, count in counts.items() if count}


def check_memory_at_rest(cluster: SimulatedCluster) -> None:
    """Wait until the members keep nothing for clients, all of which must have left.

    Raises:
        Violation: something was never released, or was released twice.
    """

    def is_returned() -> bool:
        holders = [one for one in cluster.serving() if _leftovers(one)]
        for process in holders:
            for drop_cache in process.memory.reclaimers:
                process.loop.run_in(drop_cache, process.memory.used_bytes)
        return not holders

    if not cluster.run_until(is_returned, TRIAL_TIMEOUT_SECONDS):
        counted = {one.number: _leftovers(one) for one in cluster.serving()}
        raise Violation(f"I59 memory: no client is left, but the members still count {counted}")
