"""A founder records its history in the same write as the entries that follow the winning candidate."""

import random

from raftkv.pb import log_pb2
from raftkv.raft import AppendEntries, ConfState, Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.driver.founding import Founding
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.replica.idle import idle_proposals


def candidate(index: int) -> Entry:
    batch = log_pb2.Batch(proposals=[{"member_attributes": {"member_id": index, "history": f"founded-{index}"}}])
    return Entry(1, index, EntryKind.NORMAL, batch.SerializeToString())


def test_the_first_candidate_is_recorded_once_it_is_committed_and_before_it_is_applied() -> None:
    rng = random.Random(0)
    node = RaftNode(RaftConfig(id=1, random=rng), ConfState(voters=(1, 2)), HardState(), [])
    store = Store(Backend())
    state = ReplicatedState(store, Membership(store), Responder(idle_proposals(), HeaderEncoder(1, 1)))
    founding = Founding(node, state, rng, recorded=False)
    node.step(AppendEntries(2, 1, 1, 0, 0, [candidate(1)], 0))
    assert not founding.take_identity_suffix()
    node.step(AppendEntries(2, 1, 1, 1, 1, [candidate(2)], 2))
    assert log_pb2.Identity.FromString(founding.take_identity_suffix()).history == "founded-1"
    assert not founding.take_identity_suffix()
    assert not founding.candidate()
