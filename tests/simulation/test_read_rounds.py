"""Round trips and messages of linearizable reads, in virtual time.

Guarantees: read-latency.
"""

import asyncio
import contextlib
import random
import statistics

import pytest

from raftkv.replica.driver import reads
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import LinkConditions, Options
from tests.simulation.calls import put

CLIENTS = 20


def measure(round_trip: float, *, on_leader: bool, pause: float, rounds: int = 40) -> tuple[float, float]:
    """Return the mean duration of a read in round trips, and the messages per read.

    The clients run on the member itself, and pause for up to `pause` round trips, so that they do not read in step.
    """
    options = Options(seed=1, conditions=LinkConditions(latency=round_trip / 2, jitter=0.0))
    with contextlib.closing(SimulatedCluster(options)) as cluster:
        for number in range(3):
            cluster.start(number)
        put(cluster, 0, b"a", b"1")
        leader = cluster.leader()
        process = next(one for one in cluster.processes() if (one is leader) == on_leader)
        loop, rng = process.loop, random.Random(1)
        durations: list[float] = []

        async def client() -> None:
            while True:
                await asyncio.sleep(rng.random() * pause * round_trip)
                began = loop.time()
                await process.replica.api.consensus.linearizable()
                durations.append(loop.time() - began)

        tasks: list[asyncio.Task[None]] = []
        loop.run_in(lambda: tasks.extend(loop.create_task(client()) for _ in range(CLIENTS)))
        cluster.run_for(3 * reads.LONG_ROUNDS * round_trip)
        durations.clear()
        sent = cluster.network.sent
        cluster.run_for(rounds * round_trip)
        return statistics.mean(durations) / round_trip, (cluster.network.sent - sent) / len(durations)


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0.01, 0.1, 1.0])
@pytest.mark.parametrize(("on_leader", "limit"), [(True, 1.1), (False, 1.1)])
def test_reads_over_long_links_do_not_wait_for_earlier_rounds(on_leader: bool, limit: float, pause: float) -> None:
    round_trips, _ = measure(0.040, on_leader=on_leader, pause=pause)
    assert limit - 0.1 <= round_trips <= limit


@pytest.mark.parametrize(("on_leader", "messages"), [(True, 2), (False, 2)])
def test_short_rounds_run_one_at_a_time(on_leader: bool, messages: int) -> None:
    """Every round then serves about half of the clients."""
    _, per_read = measure(0.002, on_leader=on_leader, pause=0.5)
    assert per_read <= 1.1 * messages / (CLIENTS / 2)
