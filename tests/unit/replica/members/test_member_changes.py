"""A membership change, from its check until it is in force."""

import random

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import HeartbeatResponse, RaftNode
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.peer.client import PeerClient
from tests.support.builders.raft_messages import accepted
from tests.support.replica.alone import new_node
from tests.support.replica.conditions import poll_until


def learner(url: str) -> peer_pb2.MemberChange:
    return peer_pb2.MemberChange(add=rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True))


def sole_leader() -> tuple[RaftNode, Membership, MemberChanges]:
    node, store = new_node(1), Store(Backend())
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    membership.publish(log_pb2.MemberAttributes(member_id=1, name="one"))
    conf_changes = ConfChanges(node, membership, set_addresses=lambda book: None, on_removed=pytest.fail)
    state = ReplicatedState(store, membership, on_conf_change=conf_changes.applied)

    def drive() -> None:
        while node.has_ready():
            ready = node.ready()
            node.advance(ready)
            for entry in ready.committed:
                finish(state.apply(entry))
            node.applied_to(state.index)

    changes = MemberChanges(
        node,
        membership,
        conf_changes,
        until=poll_until,
        linearizable=pytest.fail,
        transfer_leadership=pytest.fail,
        wake=drive,
        peers=PeerClient(pytest.fail),
        forwarder=Forwarder(node, poll_until, 5.0),
        is_connected=lambda peer: True,
        is_damaged=lambda: False,
        index_bytes=lambda: 1000,
        scrub=pytest.fail,
        rng=random.Random(1),
        timeout_seconds=5.0,
        strict=True,
        max_learners=1,
    )
    node.campaign()
    drive()
    return node, membership, changes


@pytest.mark.loop("virtual")
async def test_a_member_change_is_checked_and_returns_once_it_is_in_force() -> None:
    node, membership, changes = sole_leader()
    changed = await changes.change(learner("http://two:2380"))
    assert node.conf_state.learners == (changed.member.ID,)
    with pytest.raises(errors.TooManyLearners):
        await changes.change(learner("http://three:2380"))

    removal = peer_pb2.MemberChange(remove=rpc_pb2.MemberRemoveRequest(ID=changed.member.ID))
    with pytest.raises(StatusError, match="another membership change came first"):
        await changes.change_here(removal, as_of=0)
    assert node.conf_state.learners
    await changes.change_here(removal, as_of=membership.changed_at)
    assert not node.conf_state.learners


@pytest.mark.loop("virtual")
async def test_a_learner_with_a_full_index_is_not_promoted() -> None:
    node, membership, changes = sole_leader()
    member = (await changes.change(learner("http://two:2380"))).member.ID
    for one in (1, member):
        membership.publish(log_pb2.MemberAttributes(member_id=one, name=f"m{one}"))
    node.step(accepted(sender=member, term=node.term, index=node.log.last_index))
    promotion = peer_pb2.MemberChange(promote=rpc_pb2.MemberPromoteRequest(ID=member))
    # The leader's index has 1000 bytes. An equal limit is enough.
    for has_capacity, limit in ((True, 999), (False, 1001)):
        node.step(HeartbeatResponse(member, 1, node.term, b"", has_capacity=has_capacity, max_index_bytes=limit))
        with pytest.raises(errors.LearnerNotReady):
            await changes.change(promotion)
    node.step(HeartbeatResponse(member, 1, node.term, b"", has_capacity=True, max_index_bytes=1000))
    await changes.change(promotion)
    assert member in node.conf_state.voters
