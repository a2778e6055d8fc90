"""Handshakes, lists, bursts of gets and watch delivery at once cost no election or lease, and keep iterations short."""

import os
import re
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.supervision.program import RAFTKV
from tests.interop.scale.fleets import passed, save, serving
from tests.support.load.calls import Caller
from tests.support.load.fleet import PASSWORD, Fleet, Workload
from tests.support.programs import timed_member
from tests.support.users import CHEAP

AGENTS = int(os.environ.get("TEST_SOAK_STORM_AGENTS", "3000"))
SECONDS = float(os.environ.get("TEST_SOAK_MIXED_SECONDS", "60"))
ITERATION_MS_MAX = 100
GET = pb.RangeRequest(key=b"/fleet/shared/00000000")


def send_gets(endpoint: str) -> None:
    """Send one get for each agent, all at once."""
    caller = Caller(endpoint)
    with caller.socket:
        login = caller.call("Authenticate", pb.AuthenticateRequest(name="root", password=PASSWORD))
        caller.metadata["token"] = login.token
        caller.call_each("Range", [GET] * AGENTS, in_flight=AGENTS)


def overload(fleet: Fleet) -> None:
    """Repeat all loads side by side for `SECONDS`."""
    end = time.monotonic() + SECONDS

    def repeat(load: Callable[[], object]) -> None:
        while time.monotonic() < end:
            load()

    loads = [partial(fleet.storm.call, "connections", AGENTS), partial(fleet.agents.call, "list")]
    loads += [partial(send_gets, f"https://{member.endpoint.rpartition('/')[2]}") for member in fleet.group.members]
    with ThreadPoolExecutor(len(loads)) as pool:
        list(pool.map(repeat, loads))


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 600)
def test_a_mixed_overload_costs_no_election_or_lease(tmp_path: Path) -> None:
    # With ten updates a second on two cores, the agents' own process falls 20 s behind, and renews too late.
    workload = Workload(agents=AGENTS, members=3, passwords=True, rate=2)
    timed = replace(RAFTKV, command=(sys.executable, "-P", timed_member.__file__))
    with serving(workload, tmp_path, *CHEAP, measured=True, program=timed) as fleet:
        passed(fleet, "join")
        for member in fleet.group.members:
            member.signal(signal.SIGUSR2)
        result = fleet.measure("mixed", workload.rate, partial(overload, fleet))
        save("mixed", fleet, [result])
        logs = "".join(member.log() for member in fleet.group.members)
    longest_ms = 1000 * max(map(float, re.findall(rf"{timed_member.LABEL}(\d+\.\d+)", logs)))
    print(f"{result}\nlongest iteration: {longest_ms:.0f} ms")
    assert not result.problems
    assert result.elections == 0
    assert longest_ms <= ITERATION_MS_MAX
