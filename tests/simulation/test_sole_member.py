"""The peer port of a member that has no other member."""

from contextlib import closing

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.simulation.options import MEMBER_CHANGES, Options
from raftkv.simulation.run import Simulation
from raftkv.transport.peer import PeerAuthenticator, PeerClient, rpcs
from raftkv.transport.peer.authentication import ALONE, REMOVED
from raftkv.transport.peer.client import NoAnswer
from tests.simulation.calls import call, put


def test_a_value_is_given_only_while_there_is_another_member() -> None:
    options = Options(seed=1, nodes=1, faults=frozenset({MEMBER_CHANGES}))
    with closing(Simulation(options, plan=[]).cluster) as cluster:
        cluster.start(0)
        put(cluster, 0, b"key", b"value")
        machine, caller = cluster.machines[0], cluster.caller(-1)
        (process,) = cluster.processes()
        own = process.identity

        def read_as(sender: int) -> bytes:
            claims = PeerAuthenticator(own.cluster_id, sender, str)
            peers = PeerClient(machine.call_url(caller), claims.metadata, lambda _: machine.url)
            task = caller.loop.create_task(
                peers.call(own.member_id, rpcs.READ_VALUE, peer_pb2.ValueRequest(revision=2), timeout=1)
            )
            cluster.run_for(2.0)
            return task.result().value

        with pytest.raises(NoAnswer) as refused:
            read_as(0xB)
        assert str(refused.value) == ALONE
        add = rpc_pb2.MemberAddRequest(peerURLs=["http://m1:2380"], isLearner=True)
        added = call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", add.SerializeToString())
        learner = rpc_pb2.MemberAddResponse.FromString(added).member.ID
        assert b"value" in read_as(learner)
        remove = rpc_pb2.MemberRemoveRequest(ID=learner)
        call(cluster, 0, "/etcdserverpb.Cluster/MemberRemove", remove.SerializeToString())
        with pytest.raises(NoAnswer, match=REMOVED):
            read_as(learner)
