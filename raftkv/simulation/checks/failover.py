"""Checks that a dead leader is replaced at once, and that a leader that only seems dead to a minority is not (I31).

Like the check of stalled disks, it begins with a cluster that has recovered, and adds its own faults.
"""

import asyncio
import random

from raftkv.pb import rpc_pb2
from raftkv.raft import InstallSnapshot, Message
from raftkv.simulation.checks.stalls import PUT, TRIAL_TIMEOUT_SECONDS, StallTrial
from raftkv.testing.checkers.violation import Violation

RANGE = "/etcdserverpb.KV/Range"
REQUESTS = {
    PUT: rpc_pb2.PutRequest(key=b"probe").SerializeToString(),
    RANGE: rpc_pb2.RangeRequest(key=b"probe").SerializeToString(),
}
GAP_SECONDS = 0.035
"""Longest wait for a request that is sent when the leader dies. It is shorter than any tick, so no step of the failover
may wait for a timer."""


class FailoverTrial(StallTrial):
    """Kills the leader of a cluster that has no other faults and no other clients."""

    def run(self, rng: random.Random) -> None:
        """Let a minority take the leader for dead, and then kill it.

        Raises:
            Violation: the cluster breaks an invariant, deposes the running leader, or is slow to replace the dead one.
        """
        conditions = self._cluster.network.conditions
        conditions.latency, conditions.jitter, conditions.ordered = 0.0001, rng.choice((0.0, 0.001)), True
        self.prepare()
        if len(self.voters()) >= 3:
            self._mislead_minority(rng)
            self._kill_leader(rng)

    def _followers(self) -> list[int]:
        return [number for number in self.voters() if number != self.leader().number]

    def _check_term(self, expected: int, when: str) -> None:
        newest = max(process.replica.node.term for process in self._cluster.serving())
        if newest != expected:
            raise Violation(f"I31 failover: the term is {newest} instead of {expected} {when}")

    def _mislead_minority(self, rng: random.Random) -> None:
        cluster, leader = self._cluster, self.leader()
        term, minority = leader.replica.node.term, rng.sample(self._followers(), (len(self.voters()) - 1) // 2)
        links = [link for number in minority for link in ((number, leader.number), (leader.number, number))]
        cluster.network.cuts.update(links)
        for process in cluster.serving():
            if process.number in minority:
                process.transport.report_down(leader.replica.node.id)
        cluster.run_for(2 * self._election)
        cluster.network.cuts.subtract(links)
        cluster.run_for(self._election)
        self._check_term(term, f"after members {minority} took the leader for dead")

    def _kill_leader(self, rng: random.Random) -> None:
        cluster, leader, followers = self._cluster, self.leader(), self._followers()
        term = leader.replica.node.term
        # Each follower misses a random number of the last entries.
        for _ in range(rng.randrange(3)):
            links = [(leader.number, number) for number in followers if rng.random() < 0.5]
            cluster.network.cuts.update(links)
            self._send(leader.number, PUT)
            cluster.run_for(0.005)
            cluster.network.cuts.subtract(links)
        behind: set[int] = set()
        logs = {process.replica.node.id: process.replica.node.log for process in cluster.processes()}

        def sent(message: Message) -> None:
            if isinstance(message, InstallSnapshot) and message.term > term:
                log, received = logs[message.sender], logs[message.to]
                # Give a follower more time only if it really needs the snapshot.
                if received.term(log.snapshot_index) != log.term(log.snapshot_index):
                    behind.add(cluster.members[message.to])

        cluster.on_message.arm(sent)
        cluster.kill(leader.number, power=False)
        calls = {(number, path): self._send(number, path) for number in followers for path in REQUESTS}
        cluster.run_for(GAP_SECONDS)
        cluster.on_message.disarm()
        current = set(followers) - behind
        if 2 * len(current) > len(followers) + 1:
            self._check_calls(calls, current, f"{GAP_SECONDS} s after the leader died")
        if behind:
            self._await_snapshots(calls, behind)
            self._check_calls(calls, set(followers), "after the snapshots")
        self._check_term(term + 1, "after the leader died")

    def _check_calls(
        self, calls: dict[tuple[int, str], asyncio.Task[bytes | None]], members: set[int], when: str
    ) -> None:
        for (number, path), call in calls.items():
            if number in members and (not call.done() or call.result() is None):
                raise Violation(f"I31 failover: {path} at member {number} has not succeeded {when}")

    def _await_snapshots(self, calls: dict[tuple[int, str], asyncio.Task[bytes | None]], behind: set[int]) -> None:
        """Wait for the calls, after a leader was elected in time but has compacted entries that some followers lack.

        The majority may need those followers, and the duration of a transfer grows with the store. Failed puts at those
        followers are sent again: a member that installs a snapshot cannot tell whether it contains a pending proposal,
        and reports an unknown outcome.
        """

        def wait() -> None:
            self._cluster.run_until(lambda: all(call.done() for call in calls.values()), TRIAL_TIMEOUT_SECONDS)

        wait()
        for number in sorted(behind):
            if (call := calls.get((number, PUT))) is not None and call.done() and call.result() is None:
                calls[number, PUT] = self._send(number, PUT)
        wait()

    def _send(self, number: int, path: str) -> asyncio.Task[bytes | None]:
        loop, calls = self._cluster.client_loop, []
        call = self._cluster.caller(-1).try_call(number, path, REQUESTS[path], TRIAL_TIMEOUT_SECONDS)
        loop.run_in(lambda: calls.append(loop.create_task(call)))
        return calls[0]
