"""A storm of connections, logins or lists costs no lease, election or watch, and does not stop other clients' writes.

benchmarks/README.md describes the workload. The soak form takes its size from `TEST_SOAK_…` below.
"""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import until
from tests.interop.scale.fleets import PAUSE_MS_MAX, passed, save, serving
from tests.support.load.fleet import Workload

AGENTS = int(os.environ.get("TEST_SOAK_STORM_AGENTS", "3000"))


def test_storms_cost_no_lease_election_or_watch(tmp_path: Path) -> None:
    workload = Workload(agents=20, members=3, passwords=True, storm_clients=200, ttl=60)
    with serving(workload, tmp_path, "--election-timeout=10000", "--bcrypt-cost=6") as fleet:
        for step in ("join", "connections", "logins", "list"):
            result = passed(fleet, step)
            assert result.elections == 0, result


def test_clients_with_a_password_keep_their_watches_over_a_restart(tmp_path: Path) -> None:
    """etcd's client logs in again for each stream, and gives up a watch if that login is refused."""
    with serving(Workload(agents=200, tls=False, passwords=True, ttl=60), tmp_path) as fleet:
        passed(fleet, "join")
        passed(fleet, "restart")


def test_guesses_over_many_connections_do_not_delay_agents_on_the_same_host(tmp_path: Path) -> None:
    """etcd's client logs in again for its new watch, and sends its previous token along."""
    connections, refused = 100, []

    def guess(channel: grpc.Channel, number: int) -> None:
        request = pb.AuthenticateRequest(name="agent", password=str(number)).SerializeToString()
        log_in = channel.unary_unary("/etcdserverpb.Auth/Authenticate")
        # A closed channel raises ValueError.
        with contextlib.suppress(ValueError):
            while log_in.future(request).code() is grpc.StatusCode.INVALID_ARGUMENT:
                refused.append(number)

    workload = Workload(agents=10, tls=False, passwords=True, ttl=600)
    with serving(workload, tmp_path) as fleet, ThreadPoolExecutor(connections) as pool, contextlib.ExitStack() as stack:
        passed(fleet, "join")
        for number in range(connections):
            channel = grpc.insecure_channel(fleet.group.members[0].endpoint, [("grpc.use_local_subchannel_pool", 1)])
            pool.submit(guess, stack.enter_context(channel), number)
        until(lambda: len(refused) >= 10, "the first guesses are refused")
        before = len(refused)
        passed(fleet, "list")
        assert len(refused) - before < connections * 0.8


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
