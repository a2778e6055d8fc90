"""A member or a call that passes through several states carries over what it must, and nothing else."""

import contextlib
from collections.abc import Iterator

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import StatusError
from raftkv.server.member.states import State
from raftkv.server.rpcs import KEEP_ALIVE, WATCH
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import REJOINS, REPAIRS, Options
from raftkv.simulation.world.disk import FaultyDisk
from tests.simulation.calls import RANGE, call, put, wait_serving
from tests.simulation.first_member import Call, cut_off, fail_with_damage


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    options = Options(seed=7, heartbeat_ms=500, election_ticks=4, faults=REPAIRS | REJOINS)
    with contextlib.closing(SimulatedCluster(options)) as three:
        for number in range(3):
            three.start(number)
        wait_serving(three)
        put(three, 0, b"key", b"value")
        three.run_for(3.0)
        yield three


def test_a_watch_that_has_waited_for_a_replica_ends_with_it(cluster: SimulatedCluster) -> None:
    """Otherwise it would stay open without ever getting another event."""
    cluster.kill(0, power=False)
    cut_off(cluster)
    cluster.start(0)
    watch = Call(cluster, WATCH, pb.WatchRequest(create_request={"key": b"key"}))
    cluster.run_for(0.5)
    assert watch.waits
    cluster.network.cuts.clear()
    assert watch.result(pb.WatchResponse).created
    fail_with_damage(cluster.machines[0])
    with pytest.raises(StatusError, match="this member is being repaired"):
        watch.result(pb.WatchResponse)


def test_a_member_that_has_served_catches_up_again_after_a_repair(cluster: SimulatedCluster) -> None:
    cluster.on_replica.arm(lambda _: cut_off(cluster))
    fail_with_damage(cluster.machines[0])
    assert cluster.run_until(lambda: cluster.repair_checks.repairs == 1 and cluster.process(0) is not None, 60.0)
    read = Call(cluster, RANGE, pb.RangeRequest(key=b"key", serializable=True))
    cluster.run_for(20.0)
    assert (read.waits, cluster.process(0).state) == (True, State.CATCHING_UP)


def test_a_renewal_waits_at_a_learner_that_has_not_applied_its_promotion(cluster: SimulatedCluster) -> None:
    add = pb.MemberAddRequest(peerURLs=["http://m3:2380"], isLearner=True).SerializeToString()
    member = pb.MemberAddResponse.FromString(call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", add)).member.ID
    call(cluster, 0, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=600).SerializeToString())
    cluster.join(member, cluster.process(0).known_members())
    cluster.run_for(4.0)
    cluster.process(3).replica.components.applier.suspend()
    call(cluster, 0, "/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteRequest(ID=member).SerializeToString())
    cluster.kill(3, power=True)
    cluster.start(3)
    process = cluster.process(3)
    process.replica.components.applier.suspend()
    assert cluster.run_until(lambda: bool(process.replica.node.leader), 20.0)
    renewal = Call(cluster, KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=1), member=3)
    cluster.run_for(0.5)
    assert process.replica.api.status.learner
    process.loop.run_in(process.replica.components.applier.resume)
    assert renewal.result(pb.LeaseKeepAliveResponse).TTL == 600


def test_a_member_that_has_learned_of_its_lost_data_founds_no_cluster(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All members lose their data and keep their first flags. Only member 0 has seen that a cluster existed."""
    monkeypatch.setattr(cluster, "flags", lambda machine: machine.config)
    for number in (0, 1):
        cluster.kill(number, power=True)
        cluster.machines[number].mount(FaultyDisk())
    cluster.run_for(5.0)
    cluster.start(0)
    cluster.run_for(1.0)
    cluster.kill(2, power=True)
    cluster.machines[2].mount(FaultyDisk())
    cluster.start(1)
    cluster.start(2)
    cluster.run_for(3.0)
    assert not any(machine.data_dir.has_log(machine.disk) for machine in cluster.machines)
