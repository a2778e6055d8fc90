"""Simulated clients repeat what etcd's Go client repeats, and no write takes effect twice (I21)."""

import contextlib
from collections.abc import Iterator

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.drain import GO_RETRY_MESSAGE
from raftkv.protocol.status import Code, StatusError
from raftkv.simulation.clients.go_client import repeats
from raftkv.simulation.clients.workload import RPCS, RandomClient
from raftkv.simulation.options import Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.calls import CANCELED, NOT_PROCESSED
from raftkv.testing.checkers.history import ClientOperation
from tests.simulation.calls import put
from tests.simulation.mutants import MUTANTS

IDEMPOTENT = {"range", "grant", "revoke"}
UNARY = RPCS.keys() - {"range-stream"}


@pytest.mark.parametrize(
    ("failure", "kinds"),
    [
        (StatusError(Code.UNAVAILABLE, GO_RETRY_MESSAGE), UNARY),
        (StatusError(Code.FAILED_PRECONDITION, errors.NotSupportedForLearner.TEXT), UNARY),
        (StatusError(Code.DEADLINE_EXCEEDED, "context deadline exceeded"), UNARY),
        (ConnectionError(CANCELED), UNARY),
        *[(ConnectionError(reason), RPCS.keys()) for reason in NOT_PROCESSED],
        (StatusError(Code.UNAVAILABLE, errors.Timeout.TEXT), IDEMPOTENT),
        (ConnectionError("the connection is lost"), IDEMPOTENT),
        (StatusError(Code.RESOURCE_EXHAUSTED, errors.NoSpace.TEXT), set()),
    ],
)
def test_a_failure_decides_which_calls_are_repeated(failure: Exception, kinds: set[str]) -> None:
    assert {kind for kind, (path, _) in RPCS.items() if repeats(path, failure)} == kinds


@contextlib.contextmanager
def started(clock_rate: float = 1.0) -> Iterator[Simulation]:
    simulation = Simulation(Options(seed=1, go_clients=True, rates=[clock_rate] * 3), plan=[])
    with contextlib.closing(simulation.cluster) as cluster:
        for number in range(3):
            cluster.start(number)
        put(cluster, 0, b"key", b"value")
        cluster.run_for(0.5)
        yield simulation


def go_put(simulation: Simulation, member: int) -> ClientOperation:
    """Put a key, beginning at a member, and wait until all attempts that can take effect have done so."""
    client = RandomClient(simulation.clients, 0)
    client.member, client.go_headers = member, client.go_headers[:2]
    simulation.clients.run(client.call("put", rpc_pb2.PutRequest(key=b"go")))
    simulation.cluster.run_for(7.0)
    (operation,) = simulation.history.operations
    return operation


def test_a_put_moves_on_from_a_member_that_is_down() -> None:
    with started() as simulation:
        simulation.cluster.kill(0, power=False)
        operation = go_put(simulation, 0)
        assert (operation.ok, operation.member > 0) == (True, True)


@pytest.mark.plain_python("replaces a function")
@pytest.mark.parametrize("mutant", [None, "refuses-proposed-writes"])
def test_a_put_that_has_waited_for_a_quorum_is_not_refused_later(
    mutant: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    if mutant is not None:
        MUTANTS[mutant](monkeypatch.setattr)
    with started() as simulation:
        cluster, leader = simulation.cluster, simulation.cluster.leader()
        for machine in cluster.machines:
            machine.stall(3.5)
        leader.loop.pause()
        cluster.scheduler.after(0.7, leader.loop.resume)
        cluster.run_for(0.5)
        assert go_put(simulation, (leader.number + 1) % 3).ok
        assert simulation.replay().repeated == ([] if mutant is None else [1])


def test_a_put_is_not_repeated_if_the_clock_of_its_member_reaches_the_deadline_first() -> None:
    with started(clock_rate=1.25) as simulation:
        for machine in simulation.cluster.machines:
            machine.stall(5.5)
        go_put(simulation, simulation.cluster.leader().number)
        model = simulation.replay()
        assert (list(model.outcomes), model.repeated) == ([1], [])


def test_a_fast_clock_does_not_make_the_client_repeat_a_compaction() -> None:
    with started(clock_rate=1.25) as simulation:
        for machine in simulation.cluster.machines:
            machine.stall(5.5)
        client = RandomClient(simulation.clients, 0)
        client.member, client.go_headers = simulation.cluster.leader().number, client.go_headers[:2]
        simulation.clients.run(client.call("compact", rpc_pb2.CompactionRequest(revision=2)))
        simulation.cluster.run_for(7.0)
        model = simulation.replay()
        assert (list(model.outcomes), model.repeated) == ([1], [])
