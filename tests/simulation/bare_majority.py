"""`raftkv sim` with another ending: after the faults, only a bare majority of the voters comes back.

An ordinary run restarts every member, and mounts lost volumes again if no leader appears. It would therefore overlook
a cluster that needs more than a majority to resume its writes. This ending checks only that they resume.

    python -m tests.simulation.bare_majority --seeds 100 --seconds 6
"""

import math
import sys
from unittest.mock import patch

from raftkv.simulation import command
from raftkv.simulation.checks.liveness import describe_members, excuse
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults import rejoin
from raftkv.simulation.options import generator
from raftkv.simulation.run import ELECTIONS_TO_COMMIT, STRAGGLING_SECONDS, Simulation
from raftkv.testing.checkers.violation import Violation


def has_data(cluster: SimulatedCluster, number: int) -> bool:
    """A member that has never started has none: nobody can tell it from one that was wiped."""
    machine = cluster.machines[number]
    return machine.starts > 0 and machine.unmounted is None


def stop_a_minority(cluster: SimulatedCluster) -> list[int]:
    """Stop intact voters for good, until a bare majority of them is left. Return the numbers of their machines."""
    voters, rng = cluster.invariants.voters, generator(cluster.options.seed, "bare-majority")
    numbers = [cluster.members[voter] for voter in voters if voter in cluster.members]
    intact = [number for number in numbers if has_data(cluster, number) and number not in cluster.unsound()]
    rng.shuffle(intact)
    # Stop recovering members first, because a majority that includes one need not resume.
    intact.sort(key=lambda number: cluster.machines[number].disk.torn_log)
    stopped = intact[len(voters) // 2 + 1 :]
    for number in stopped:
        cluster.kill(number, power=False)
        cluster.machines[number].start = lambda: None  # type: ignore[method-assign]
    return stopped


def finish(simulation: Simulation) -> None:
    """Require a put to succeed without a minority, unless the rule for liveness excuses the remaining members."""
    cluster, clients, options = simulation.cluster, simulation.clients, simulation.options
    stopped = stop_a_minority(cluster)
    if clients.operator is not None:
        clients.operator.start_added_members()
    cluster.client_loop.run_in(clients.probe)
    election = options.heartbeat_ms * options.election_ticks / 1000 / min(options.rates)
    # Allow more time than an ordinary run does, because the probe also tries the stopped members.
    if cluster.run_until(lambda: clients.probed, ELECTIONS_TO_COMMIT * election + 2 * STRAGGLING_SECONDS):
        return
    members = describe_members(cluster)
    cluster.in_service = [one for one in cluster.in_service if one not in stopped and has_data(cluster, one)]
    simulation._excuse = excuse(cluster)
    if not simulation._excuse:
        raise Violation(f"I23 liveness: no put was acknowledged without the members {stopped}\n{members}")


if __name__ == "__main__":
    patch.object(Simulation, "finish", finish).start()
    patch.object(rejoin, "REMOUNT_AFTER_ELECTIONS", math.inf).start()
    # With no voter to spare, a single recovering member is an excuse. Most runs must still have to resume.
    command.sim(["--max-beyond-repair", "0.25", *sys.argv[1:]])
