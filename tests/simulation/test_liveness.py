"""When a simulated cluster may wait for an operator, and what is still checked then."""

import contextlib
import random
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.simulation import run
from raftkv.simulation.checks.liveness import BeyondRepair, excuse
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.log import LogFaults
from raftkv.simulation.invariants.repairs import MARK
from raftkv.simulation.options import REPAIRS, Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import MANIFEST, META
from raftkv.store.mvcc import Store
from raftkv.testing.checkers.history import ClientOperation, WatchRecord, WatchSegment
from raftkv.testing.checkers.linearizability import Access
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import call, put
from tests.support.builders.store_steps import apply_put, open_backend


def started(clients: int) -> Iterator[Simulation]:
    options = Options(seed=1, faults=REPAIRS, clients=clients, watchers=clients, lockers=0, heartbeat_ms=200)
    simulation = Simulation(options, plan=[])
    cluster = simulation.cluster
    for number in range(3):
        cluster.start(number)
    put(cluster, 0, b"key", b"value")
    cluster.client_loop.run_in(simulation.clients.start)
    cluster.run_for(3.0)
    yield simulation
    cluster.close()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    yield from started(0)


@pytest.fixture
def busy() -> Iterator[Simulation]:
    yield from started(2)


def destroy_store(cluster: SimulatedCluster, number: int) -> None:
    machine = cluster.machines[number]
    cluster.kill(number, power=True)
    machine.disk.damage(f"{machine.data_dir.store}/{MANIFEST}", b"damaged")
    machine.needs_repair = True
    cluster.start(number)


def test_only_the_loss_of_a_majority_is_an_excuse(simulation: Simulation) -> None:
    cluster = simulation.cluster
    destroy_store(cluster, 0)
    assert not excuse(cluster)
    destroy_store(cluster, 1)
    assert "are damaged or gone" in excuse(cluster)


def test_recovering_members_are_an_excuse_only_while_another_voter_is_missing(simulation: Simulation) -> None:
    cluster = simulation.cluster
    for process in cluster.processes():
        process.machine.disk.torn_log = True
    assert not excuse(cluster)
    destroy_store(cluster, 0)
    assert "are recovering" in excuse(cluster)


def test_what_members_believe_is_no_excuse(simulation: Simulation) -> None:
    cluster = simulation.cluster
    for process in cluster.processes():
        process.replica.node.recovering = True
    destroy_store(cluster, 0)
    cluster.machines[1].starts, cluster.machines[1].rejoining = 0, True
    assert not excuse(cluster)


def test_a_torn_log_is_no_excuse_after_its_recovery(simulation: Simulation) -> None:
    cluster, machine = simulation.cluster, simulation.cluster.machines[1]
    cluster.kill(1, power=True)
    LogFaults(cluster, simulation.clients)._damage_tail(random.Random(1), 1)
    cluster.start(1)
    assert machine.disk.torn_log
    cluster.run_for(5.0)
    destroy_store(cluster, 0)
    assert not excuse(cluster)


def test_two_damaged_members_that_still_serve_are_no_excuse(simulation: Simulation) -> None:
    for machine in simulation.cluster.machines[:2]:
        for path in machine.disk.synced_files(machine.data_dir.store):
            machine.disk.damage(path, b"damaged")
        machine.needs_repair = True
    assert simulation.cluster.unsound() == [0, 1]
    assert not excuse(simulation.cluster)


@pytest.mark.slow
def test_a_cluster_that_commits_entries_but_refuses_puts_has_not_recovered(simulation: Simulation) -> None:
    cluster = simulation.cluster
    request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=min(cluster.members), alarm=rpc_pb2.NOSPACE)
    call(cluster, 0, "/etcdserverpb.Maintenance/Alarm", request.SerializeToString())
    before = len(cluster.invariants.committed)
    with pytest.raises(Violation, match=r"^I23 liveness: no put was acknowledged") as raised:
        simulation.recover()
    assert len(cluster.invariants.committed) > before
    members = str(raised.value).splitlines()[1:]
    assert [line.split()[:2] for line in members] == [["member", "0"], ["member", "1"], ["member", "2"]]
    assert sum("leader in term" in line for line in members) == 1
    assert all("voters [" in line and "alarm NOSPACE" in line for line in members)


def test_a_broken_invariant_is_not_excused(simulation: Simulation) -> None:
    cluster = simulation.cluster
    destroy_store(cluster, 0)
    destroy_store(cluster, 1)
    cluster.scheduler.after(1.0, cluster.fail, "I1: by hand")
    with pytest.raises(Violation, match=r"^I1: by hand"):
        simulation.recover()


@pytest.mark.slow
def test_a_cluster_without_a_majority_passes_the_checks_of_safety(busy: Simulation) -> None:
    destroy_store(busy.cluster, 0)
    destroy_store(busy.cluster, 1)
    with pytest.raises(BeyondRepair):
        busy.recover()
    busy.finish()


@pytest.mark.slow
def test_a_cluster_with_a_valid_alarm_passes_the_checks_of_safety(busy: Simulation) -> None:
    # Between two consistency checks, so that no member is compared before the others have changed.
    busy.cluster.run_for(1.0)
    for process in busy.cluster.processes():
        process.replica.state.store.backend.put(META, MARK, b"%d" % process.number)
    busy.finish()
    assert "CORRUPT" in excuse(busy.cluster)
    assert any(op.error is not None and op.error.message == errors.Corrupt.TEXT for op in busy.history.operations)


def lost_write(simulation: Simulation) -> None:
    now, response = simulation.cluster.scheduler.now, rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=2))
    simulation.history.operations.append(
        ClientOperation(
            number=99,
            client=0,
            member=0,
            kind="put",
            request=rpc_pb2.PutRequest(),
            invoked=now,
            returned=now,
            response=response,
        )
    )


def stale_read(simulation: Simulation) -> None:
    written, read = Access("put", 1, 2, b"new"), Access("get", 3, 4)
    written.answer(2, rpc_pb2.PutResponse())
    read.answer(4, rpc_pb2.RangeResponse())
    simulation.clients.accesses[b"r/0"] = [written, read]


def missed_event(simulation: Simulation) -> None:
    simulation.history.watches.append(WatchRecord(0, rpc_pb2.WatchCreateRequest(key=b"key"), [WatchSegment(1, 2)]))


def early_expiry(simulation: Simulation) -> None:
    cluster = simulation.cluster
    call(cluster, 0, "/etcdserverpb.Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=2).SerializeToString())
    simulation.history.renewals.append((7, cluster.scheduler.now, 60))
    assert cluster.run_until(lambda: not simulation.replay().leases, 20.0)


def other_state(simulation: Simulation) -> None:
    process = simulation.cluster.process(2)
    assert process is not None
    process.replica.state.leases.grant(7, 1000)
    # Otherwise the member would notice it.
    process.loop.kill()


@pytest.mark.slow
@pytest.mark.plain_python("replaces a constant")
@pytest.mark.parametrize(
    ("change", "violation"),
    [(lost_write, "I7"), (stale_read, "I11"), (missed_event, "I14"), (early_expiry, "I16"), (other_state, "I5")],
)
def test_a_run_beyond_repair_finds(
    simulation: Simulation, change: Callable[[Simulation], None], violation: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "HOPEFUL_SECONDS", 1.0)
    change(simulation)
    destroy_store(simulation.cluster, 0)
    destroy_store(simulation.cluster, 1)
    with pytest.raises(Violation, match=rf"^{violation}\b"):
        simulation.finish()
    assert excuse(simulation.cluster)


def lost_log(cluster: SimulatedCluster, machine: Machine, earlier: FaultyDisk) -> None:
    for path in machine.disk.synced_files(machine.data_dir.wal):
        machine.disk.lose(path)


def older_files(cluster: SimulatedCluster, machine: Machine, earlier: FaultyDisk) -> None:
    machine.disk = earlier


def lost_store(cluster: SimulatedCluster, machine: Machine, earlier: FaultyDisk) -> None:
    machine.disk.lose(f"{machine.data_dir.store}/{MANIFEST}")


def other_keys(cluster: SimulatedCluster, machine: Machine, earlier: FaultyDisk) -> None:
    store = Store(open_backend(machine.data_dir.store, machine.disk))
    apply_put(store, rpc_pb2.PutRequest(key=b"stray"))
    store.flush()


def all_copies_lost(cluster: SimulatedCluster, machine: Machine, earlier: FaultyDisk) -> None:
    for one in cluster.machines:
        cluster.kill(one.number, power=True)
        lost_log(cluster, one, earlier)
        one.rejoining = True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "violation"),
    [
        (lambda *_: None, ""),
        (lost_log, "I7: the disk of member . lacks"),
        (older_files, "I7: the disk of member . lacks"),
        (lost_store, "I7: neither the store nor the log"),
        (other_keys, "I5: member . holds"),
        (all_copies_lost, "I7: no disk holds"),
    ],
)
def test_a_run_beyond_repair_reads_the_disks_of_stopped_members(
    change: Callable[[SimulatedCluster, Machine, FaultyDisk], None], violation: str
) -> None:
    """No fault explains these changes, and no running member shows them."""
    simulation = Simulation(Options(seed=1, snapshot_count=2, catch_up_entries=1), plan=[])
    with contextlib.closing(simulation.cluster) as cluster:
        for number in range(3):
            cluster.start(number)
        put(cluster, 0, b"key", b"value")
        machine = next(process.machine for process in cluster.processes() if process is not cluster.leader())
        earlier = machine.disk.image("earlier")
        for _ in range(5):
            put(cluster, 0, b"key", b"newer")
        cluster.run_for(3.0)
        cluster.kill(machine.number, power=False)
        change(cluster, machine, earlier)
        simulation.recover = Mock(side_effect=BeyondRepair("by hand"))
        with pytest.raises(Violation, match=f"^{violation}") if violation else contextlib.nullcontext():
            simulation.finish()
