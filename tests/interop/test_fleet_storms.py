"""A storm of connections, logins or lists costs no lease, election or watch, and does not stop other clients' writes.

benchmarks/README.md describes the workload, the soak tests and their environment variables.
"""

import os
from pathlib import Path

import pytest

from tests.interop.fleets import passed, save, serving
from tests.support.load.fleet import Workload

AGENTS = int(os.environ.get("TEST_SOAK_STORM_AGENTS", "3000"))
PAUSE_MS_MAX = 1000


def test_storms_cost_no_lease_election_or_watch(tmp_path: Path) -> None:
    workload = Workload(agents=60, members=3, passwords=True, storm_clients=400, ttl=60)
    with serving(workload, tmp_path, "--election-timeout=10000", "--bcrypt-cost=6") as fleet:
        for step in ("join", "connections", "logins", "list"):
            result = passed(fleet, step)
            assert result.elections == 0, result


def test_clients_with_a_password_keep_their_watches_over_a_restart(tmp_path: Path) -> None:
    """etcd's client logs in again for each stream, and gives up a watch if that login is refused."""
    with serving(Workload(agents=200, tls=False, passwords=True, ttl=60), tmp_path) as fleet:
        passed(fleet, "join")
        passed(fleet, "restart")


@pytest.mark.soak
@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("step", ["connections", "logins", "list"])
def test_a_large_storm_does_not_stop_writes(step: str, members: int, tmp_path: Path) -> None:
    # Each wrong password costs a bcrypt, so the last of them waits for minutes on a small machine.
    workload = Workload(agents=AGENTS, members=members, passwords=step == "logins", patience=300.0)
    with serving(workload, tmp_path, measured=True) as fleet:
        joined, result = passed(fleet, "join"), fleet.run(step)
        save(f"storm-{step}-{members}", fleet, [joined, result])
    assert not result.problems, result
    assert result.elections == 0, result
    assert result.writes.max_ms <= PAUSE_MS_MAX, result
