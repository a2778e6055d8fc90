"""A fleet of etcd's Go clients keeps its leases and gets every event while members fail and restart.

benchmarks/README.md describes the workload. The soak form takes its size from `TEST_SOAK_…` below.
"""

import os
import time
from functools import partial
from pathlib import Path

import pytest

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.system.resources import usable_cores
from raftkv.testing import until
from tests.interop.scale.fleets import PAUSE_MS_MAX, passed, save, serving
from tests.support.load.fleet import PASSWORD, Fleet, Result, Workload
from tests.support.users import CHEAP

AGENTS = int(os.environ.get("TEST_SOAK_AGENTS", min(2500 * usable_cores(), 10_000)))
"""Size of the fleet. It depends on the cores, because the agents share them with the members."""
SECONDS = float(os.environ.get("TEST_SOAK_FLEET_SECONDS", "600"))
TTL = int(os.environ.get("TEST_SOAK_TTL", "60"))

ELECTION_MS_MAX = 2000
"""Longest randomized election timeout, which writes wait for in addition after the leader is killed."""

LIVE_KEY = b"/fleet/shared/00000199"
small = partial(Workload, seconds=0.5, rest_seconds=0.2)


@pytest.mark.parametrize(
    ("workload", "steps"),
    [
        pytest.param(small(agents=30, members=3, ttl=24), "rest fanout list reconnect rolling", id="tls"),
        pytest.param(small(agents=30, gateway=True), "fanout list restart", id="json"),
        pytest.param(small(agents=30, tls=False, passwords=True), "fanout list connections logins", id="passwords"),
    ],
)
def test_every_step_passes_its_checks(workload: Workload, steps: str, tmp_path: Path) -> None:
    with serving(workload, tmp_path, *CHEAP) as fleet:
        results = {step: passed(fleet, step) for step in ("join", *steps.split())}
    events = results["fanout"].events.count
    assert events > 0
    assert events % workload.agents == 0
    assert all(result.cpu_seconds > 0 and result.anonymous_mib > 0 for result in results.values())
    assert all(results[step].elections > 0 for step in results.keys() & {"reconnect", "restart"})


def reported(fleet: Fleet, problem: str) -> None:
    """Wait until a step reports a problem."""
    until(lambda: any(problem in one for one in fleet.run("rest").problems), f"a step reports {problem!r}")


def test_the_checks_detect_wrong_events_and_lists(tmp_path: Path) -> None:
    with serving(small(agents=1, tls=False), tmp_path) as fleet, fleet.group.members[0].client() as client:
        passed(fleet, "join")
        (live,) = client.call(rpcs.RANGE, pb.RangeRequest(key=LIVE_KEY)).kvs
        client.put(LIVE_KEY, live.value[:-1])
        reported(fleet, "an event is wrong")
        assert "a list is wrong" in fleet.run("list").problems
        # The agent has not counted the version with the wrong value.
        client.put(LIVE_KEY, live.value)
        reported(fleet, "an event is missing or repeated")


def test_the_checks_detect_an_event_that_never_arrives(tmp_path: Path) -> None:
    with serving(small(agents=1, tls=False), tmp_path) as fleet:
        passed(fleet, "join")
        fleet.agents.call("patience", 0)
        fleet.agents.call("await-version", 2)
        reported(fleet, "an agent lacks events")


def test_the_checks_detect_an_ended_watch_and_a_lost_lease(tmp_path: Path) -> None:
    with serving(small(agents=1, tls=False, passwords=True, ttl=15), tmp_path, *CHEAP) as fleet:
        member = fleet.group.members[0]
        passed(fleet, "join")
        with member.client(user="root", password=PASSWORD) as root:
            (lease,) = root.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest()).leases
            root.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease.ID))
            first = fleet.run("rest").problems
            assert first["the key of an agent is gone"] == 1
            if "an agent has lost its lease" not in first:
                reported(fleet, "an agent has lost its lease")
            root.auth.revoke_role("agent", "agent")
        # After a restart, the client creates its watcher again, which is refused.
        member.kill()
        member.start()
        reported(fleet, "a watch has ended")


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 1800)
def test_a_large_fleet_survives_a_killed_leader_and_a_rolling_restart(tmp_path: Path) -> None:
    workload = Workload(agents=AGENTS, members=3, ttl=TTL, rate=1, seconds=SECONDS / 20)
    with serving(workload, tmp_path, measured=True) as fleet:
        results: list[Result] = []

        def run(step: str) -> None:
            results.append(fleet.run(step))
            print(results[-1], flush=True)

        run("join")
        began = time.monotonic()
        try:
            for share, step in ((0.25, "reconnect"), (0.5, "rolling"), (1, "fanout")):
                while time.monotonic() + workload.seconds < began + share * SECONDS:
                    run("fanout")
                run(step)
        finally:
            save("fleet", fleet, results)
    assert [(result.step, result.problems) for result in results if result.problems] == []
    for result in results:
        assert result.writes.max_ms <= PAUSE_MS_MAX + ELECTION_MS_MAX * (result.step == "reconnect"), result
