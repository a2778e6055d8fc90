"""Checks that the cluster keeps serving while disks stall (I27).

All other checks of liveness wait until the faults have ended, and so cannot see an outage that ends with its fault.
This one begins with a cluster that has recovered, and adds its own faults. It therefore knows exactly which members are
healthy, and may demand progress from them during the fault.
"""

import asyncio
import random
from collections.abc import Callable, Sequence

from raftkv.pb import rpc_pb2
from raftkv.replica.leases.renewals import MAX_BATCHES
from raftkv.replica.persistence.flush import FLUSH_SECONDS
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import SECOND
from raftkv.testing.checkers.violation import Violation

PUT = "/etcdserverpb.KV/Put"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"

LEASE_ID = 1
LEASE_SECONDS = 3600
CHECKPOINTED_ID, CHECKPOINTED_SECONDS = 2, 15
"""ID and TTL of a lease that is left alone until it has a checkpoint."""
QUIET_SECONDS = 5.0
"""Time for messages that earlier faults have delayed."""
TRIAL_TIMEOUT_SECONDS = 60.0
OUTAGE_ELECTIONS, OUTAGE_TICKS = 4, 20
"""Election timeouts and ticks whose sum is the longest allowed time without a response.

After earlier faults, a stalled leader waits for three election timeouts before it transfers leadership. With very short
timeouts, it needs more ticks than that to compare its disk with those of its followers.
"""
SLOW_ELECTIONS = 4
"""Mean duration of a write if all disks are slow, in election timeouts. The fastest write still counts as a stall."""


class Probe:
    """A client that repeats one request at one member, and measures the longest time without a successful response."""

    def __init__(self, cluster: SimulatedCluster, number: int, path: str, request: bytes, pause_seconds: float) -> None:
        """Start to send the request.

        Args:
            number: the number of the member's machine.
            path: the gRPC method.
            request: the encoded request.
            pause_seconds: the pause between the end of a call and the next call.
        """
        self._cluster = cluster
        self.number = number
        self.path = path
        self._succeeded_at = cluster.scheduler.now
        self._longest_ns = 0
        self._stopped = False
        cluster.client_loop.run_in(self._start, request, pause_seconds)

    def _start(self, request: bytes, pause_seconds: float) -> None:
        self._task = self._cluster.client_loop.create_task(self._repeat(request, pause_seconds))

    async def _repeat(self, request: bytes, pause_seconds: float) -> None:
        caller = self._cluster.caller(-1)
        while not self._stopped:
            response = await caller.try_call(self.number, self.path, request, TRIAL_TIMEOUT_SECONDS)
            if response is not None and (
                self.path != KEEP_ALIVE or rpc_pb2.LeaseKeepAliveResponse.FromString(response).TTL
            ):
                self._longest_ns = self._outage_ns()
                self._succeeded_at = self._cluster.scheduler.now
            await asyncio.sleep(pause_seconds)

    def _outage_ns(self) -> int:
        return max(self._longest_ns, self._cluster.scheduler.now - self._succeeded_at)

    def stop(self) -> float:
        """Send no further request, and return the longest time without success (seconds)."""
        self._stopped = True
        return self._outage_ns() / SECOND


class StallTrial:
    """Stalls disks of a cluster that has no other faults and no other clients."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        options = cluster.options
        # Durations (s) of a tick and an election timeout on the member with the slowest clock.
        self._tick = options.heartbeat_ms / 1000 / min(options.rates)
        self._election = options.election_ticks * self._tick

    def run(self, rng: random.Random) -> None:
        """Stall the leader's disk or all disks, or make all disks slow.

        Raises:
            Violation: the cluster breaks an invariant, or does not handle the slow disks as it must.
        """
        self.prepare()
        choice = rng.random()
        if choice < 0.15:
            self.stall_all()
        elif choice < 0.7:
            self._stall_leader(rng)
        else:
            self._slow_down_all()

    def prepare(self, lease_seconds: int = LEASE_SECONDS) -> None:
        """Wait until nothing is left of earlier faults, and grant the lease that probes renew.

        Raises:
            Violation: the cluster breaks an invariant, or does not become idle or grant the lease in time.
        """
        cluster = self._cluster
        cluster.run_for(QUIET_SECONDS)
        self._await(lambda: cluster.leader() is not None and all(one.idle for one in cluster.serving()), "become idle")
        self._grant(LEASE_ID, lease_seconds)
        # Wait until every member has flushed. Members report their last flush to the leader, and an earlier fault may
        # have slowed that one.
        cluster.run_for(FLUSH_SECONDS / min(cluster.options.rates) + 2 * self._tick)

    def _grant(self, lease_id: int, ttl: int) -> None:
        cluster = self._cluster
        grant = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl).SerializeToString()
        granting = Probe(cluster, self.leader().number, GRANT, grant, self._election)
        self._await(
            lambda: all(one.replica.state.leases.exists(lease_id) for one in cluster.serving()), "grant a lease"
        )
        granting.stop()

    def _await(self, done: Callable[[], bool], what: str) -> None:
        if not self._cluster.run_until(done, TRIAL_TIMEOUT_SECONDS):
            raise Violation(f"I23 liveness: a healthy cluster does not {what}")

    def leader(self) -> Process:
        """Return the leader.

        Raises:
            Violation: there is none.
        """
        leader = self._cluster.leader()
        if leader is None:
            raise Violation("I27 stalled disks: the cluster has no leader")
        return leader

    def voters(self) -> list[int]:
        """Return the machine numbers of the voters."""
        return [self._cluster.members[voter] for voter in self.leader().replica.node.conf_state.voters]

    def stall(self, number: int, seconds: float) -> None:
        """Delay every disk operation that a member starts from now on until `seconds` have passed."""
        self._cluster.machines[number].stall(seconds)

    def writers(self, numbers: Sequence[int]) -> list[Probe]:
        """Start to put a key through each of these members."""
        request = rpc_pb2.PutRequest(key=b"probe").SerializeToString()
        return [Probe(self._cluster, number, PUT, request, self._election / 2) for number in numbers]

    def renewers(self, numbers: Sequence[int], lease_id: int = LEASE_ID) -> list[Probe]:
        """Start to renew a lease through each of these members."""
        request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        return [Probe(self._cluster, number, KEEP_ALIVE, request, self._election / 2) for number in numbers]

    def _stall_leader(self, rng: random.Random) -> None:
        """Stall the leader, and perhaps further voters. Renewals must continue, and writes if a quorum is healthy.

        Sometimes as many voters die first as the cluster can lose, so that an election would need the leader's disk.
        """
        leader, voters = self.leader().number, self.voters()
        healthy = [number for number in voters if number != leader]
        rng.shuffle(healthy)
        stalled, tolerated = [leader], (len(voters) - 1) // 2
        if rng.random() < 0.25:
            for _ in range(tolerated):
                self._cluster.kill(healthy.pop(), power=True)
        elif tolerated:
            stalled += [healthy.pop() for _ in range(rng.randrange(tolerated))]
        limit = OUTAGE_ELECTIONS * self._election + OUTAGE_TICKS * self._tick
        for number in stalled:
            self.stall(number, 2 * limit)
        probes = self.renewers(healthy or stalled)
        writers = self.writers(healthy or stalled)
        self._cluster.run_for(1.5 * limit)
        for probe in [*probes, *writers]:
            outage = probe.stop()
            if outage > limit and (probe in probes or 2 * len(healthy) > len(voters)):
                raise Violation(
                    f"I27 stalled disks: {probe.path} at member {probe.number} did not succeed for {outage:.1f} s "
                    f"while the disks of members {stalled} were stalled"
                )

    def stall_all(self) -> None:
        """Stall all disks, while more and more clients renew a lease that has a checkpoint.

        Raises:
            Violation: the renewals of another lease do not continue.
        """
        cluster, voters = self._cluster, self.voters()
        probes = self.renewers(voters)
        self._grant(CHECKPOINTED_ID, CHECKPOINTED_SECONDS)
        lease = self.leader().replica.state.leases.leases[CHECKPOINTED_ID]
        self._await(lambda: lease.deadline > 0, "checkpoint a lease")
        self._await(lambda: all(one.idle for one in cluster.serving()), "become idle")
        # Nothing is elected here, so a renewal takes no longer than usual.
        limit = 2 * self._election + OUTAGE_TICKS * self._tick
        for number in voters:
            self.stall(number, 3 * limit)
        for _ in range(2 * MAX_BATCHES):
            self.renewers(voters, CHECKPOINTED_ID)
            cluster.run_for(limit / MAX_BATCHES / 4)
        cluster.run_for(1.5 * limit)
        for probe in probes:
            if (outage := probe.stop()) > limit:
                raise Violation(
                    f"I27 stalled disks: no renewal at member {probe.number} succeeded for {outage:.1f} s "
                    "while those of another lease waited for the log"
                )

    def _slow_down_all(self) -> None:
        """Make all disks slow. No member may start an election, because no other one would lead better."""
        cluster, term = self._cluster, self.leader().replica.node.term
        for machine in cluster.machines:
            machine.set_sync_seconds(SLOW_ELECTIONS * self._election)
        self.writers(self.voters())
        cluster.run_for(5 * SLOW_ELECTIONS * self._election)
        newest = max(process.replica.node.term for process in cluster.serving())
        if newest != term:
            raise Violation(f"I27 stalled disks: the term rose from {term} to {newest} while all disks were slow")
