"""Checks that greedy clients keep no essential call out (I58), and runs `ledger` and `slow_readers`.

Like the check of stalled disks, it begins with a cluster that has recovered, and adds its own faults.
"""

import asyncio
import contextlib
import random
from collections.abc import Coroutine
from typing import Any

from raftkv.load.memory import Holding
from raftkv.load.policy import WAIT_SECONDS
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.server.rpcs import WATCH
from raftkv.simulation.checks.failover import RANGE
from raftkv.simulation.checks.ledger import audited, check_memory_at_rest
from raftkv.simulation.checks.slow_readers import DELETE, RENEWAL, SlowReaders
from raftkv.simulation.checks.stalls import KEEP_ALIVE, TRIAL_TIMEOUT_SECONDS, StallTrial
from raftkv.simulation.world.calls import ClientCall, ClientConnection
from raftkv.simulation.world.machine import Process
from raftkv.testing.checkers.violation import Violation

ESSENTIAL = {
    KEEP_ALIVE: RENEWAL,
    RANGE: rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=2, keys_only=True).SerializeToString(),
    DELETE: rpc_pb2.DeleteRangeRequest(key=b"probe").SerializeToString(),
}
"""The calls of the quiet client."""
CONNECTIONS = 3
"""Connections of a greedy client. One alone can borrow only half of a part of the reserve."""
CALLS = 70
"""Concurrent calls on each. At 16 KiB, all of them need more than a simulated member's reserve."""


class GreedyTrial(StallTrial):
    """Fills the memory of one member of a cluster that has no other faults and no other clients."""

    def run(self, rng: random.Random) -> None:
        """Let a quiet client make its calls beside greedy ones. Then let clients read large responses slowly.

        Raises:
            Violation: the cluster breaks an invariant, one of these calls fails, or memory is not returned.
        """
        cluster = self._cluster
        self.prepare()
        member = rng.choice([one for one in cluster.serving() if one.number in self.voters()])
        with audited(cluster, member):
            self._fill(rng, member)
            self._complete(SlowReaders(cluster, member).run(), "answer slow readers")

    def _complete(self, clients: Coroutine[Any, Any, None], what: str) -> None:
        loop = self._cluster.client_loop
        tasks: list[asyncio.Task[None]] = []
        loop.run_in(lambda: tasks.append(loop.create_task(clients)))
        # The clients have shorter timeouts of their own, which name the call that hangs.
        if not self._cluster.run_until(lambda: bool(tasks) and tasks[0].done(), 4 * TRIAL_TIMEOUT_SECONDS):
            raise Violation(f"I23 liveness: a healthy cluster does not {what}")
        tasks[0].result()

    def _fill(self, rng: random.Random, member: Process) -> None:
        cluster = self._cluster
        quiet = ClientConnection(cluster.caller(-1), member.number)
        cluster.run_for(1.0)
        # As if the index had grown.
        index = Holding(member.memory)
        member.loop.run_in(index.resize, member.memory.free_bytes - rng.choice((0, 1 << 20)))
        self._complete(self._compete(rng, member.number, quiet), "answer a quiet client")
        quiet.close()
        member.loop.run_in(index.resize, 0)
        check_memory_at_rest(cluster)

    async def _compete(self, rng: random.Random, number: int, quiet: ClientConnection) -> None:
        caller = self._cluster.caller(-1)
        kinds = rng.sample([self._flood, self._unread_responses, self._idle_streams], rng.choice((1, 1, 2)))
        with contextlib.ExitStack() as greedy:
            for kind in CONNECTIONS * kinds:
                greedy.callback(kind(rng, number).close)
            await asyncio.sleep(0.1 * rng.random())
            for path in rng.sample(list(ESSENTIAL), len(ESSENTIAL)):
                try:
                    await caller.call(number, path, [ESSENTIAL[path]], 2 * WAIT_SECONDS, connection=quiet)
                except (StatusError, ConnectionError) as error:
                    beside = " and ".join(kind.__name__.strip("_") for kind in kinds)
                    raise Violation(f"I58 overload: {path} fails at member {number} beside {beside}: {error}") from None

    def _flood(self, rng: random.Random, number: int) -> ClientConnection:
        """Keep many small calls in progress, and repeat each one that ends."""
        caller = self._cluster.caller(-2)
        connection = ClientConnection(caller, number)
        request = rpc_pb2.RangeRequest(key=bytes(rng.choice((12_000, 40_000)))).SerializeToString()

        def call() -> None:
            if not connection.closed:
                ClientCall(caller, number, RANGE, _ignore, repeat, connection=connection).send(request, last=True)

        def repeat(code: int | None, details: str) -> None:
            caller.loop.call_later(0.1, call)

        for _ in range(CALLS):
            call()
        return connection

    def _unread_responses(self, rng: random.Random, number: int) -> ClientConnection:
        """Make calls whose responses never get a flow-control window. Each then holds 4 KiB."""
        caller = self._cluster.caller(-3)
        connection = ClientConnection(caller, number, window_bytes=0)
        for _ in range(4 * CALLS):
            ClientCall(caller, number, RANGE, _ignore, _ignore, connection=connection).send(ESSENTIAL[RANGE], last=True)
        return connection

    def _idle_streams(self, rng: random.Random, number: int) -> ClientConnection:
        """Open streams for renewals or watches, and leave them open."""
        caller = self._cluster.caller(-4)
        connection = ClientConnection(caller, number)
        watch = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")).SerializeToString()
        path, request = rng.choice([(KEEP_ALIVE, RENEWAL), (WATCH, watch)])
        for _ in range(CALLS):
            ClientCall(caller, number, path, _ignore, _ignore, connection=connection).send(request)
        return connection


def _ignore(*_: object) -> None:
    pass
