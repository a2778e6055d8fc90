"""Founders and restored members record their history in the same write as the entries that follow the winner.

Guarantees: one-history.
"""

import random

import pytest

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import AppendEntries, ConfState, Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.driver.founding import Founding
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.peer.histories import same_history
from tests.support.budgets import read_scheduler
from tests.support.replica.idle import idle_proposals


def candidate(index: int) -> Entry:
    batch = log_pb2.Batch(proposals=[{"member_attributes": {"member_id": index, "history": f"founded-{index}"}}])
    return Entry(1, index, EntryKind.NORMAL, batch.SerializeToString())


def test_the_first_candidate_is_recorded_once_it_is_committed_and_before_it_is_applied() -> None:
    rng = random.Random(0)
    node = RaftNode(RaftConfig(id=1, random=rng), ConfState(voters=(1, 2)), HardState(), [])
    store = Store(Backend())
    state = ReplicatedState(
        store, Membership(store), Responder(idle_proposals(), HeaderEncoder(1, 1), scheduler=read_scheduler())
    )
    founding = Founding(node, state, rng, "")
    node.step(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[candidate(1)], commit=0)
    )
    assert not founding.take_identity_suffix()
    node.step(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=1, prev_log_term=1, entries=[candidate(2)], commit=2)
    )
    assert log_pb2.Identity.FromString(founding.take_identity_suffix()).history == "founded-1"
    assert not founding.take_identity_suffix()
    assert not founding.candidate()


def restored(*entries: Entry, commit: int = 0) -> Founding:
    """Return the part of a restored member that has received these entries."""
    rng = random.Random(0)
    node = RaftNode(RaftConfig(id=1, random=rng), ConfState(voters=(1, 2)), HardState(), [])
    store = Store(Backend())
    state = ReplicatedState(
        store, Membership(store), Responder(idle_proposals(), HeaderEncoder(1, 1), scheduler=read_scheduler())
    )
    state.membership.bootstrap([rpc_pb2.Member(ID=1), rpc_pb2.Member(ID=2)])
    node.step(AppendEntries(sender=2, to=1, term=9, prev_log_index=0, prev_log_term=0, entries=entries, commit=commit))
    return Founding(node, state, rng, "restored-0")


def entry(term: int, index: int, **attributes: object) -> Entry:
    batch = log_pb2.Batch(proposals=[{"member_attributes": attributes}] if attributes else [])
    return Entry(term, index, EntryKind.NORMAL, batch.SerializeToString())


@pytest.mark.parametrize(
    ("log", "adopts"),
    [
        ([], True),
        ([entry(3, 1)], True),
        ([entry(3, 1), entry(3, 2, history="restored-0-a"), entry(4, 3)], True),
        # Raft replaces an entry of an earlier term, but would take one of the same term for its own.
        ([entry(2, 1), entry(2, 2, history="restored-0-b")], True),
        ([entry(3, 1), entry(3, 2, history="restored-0-b")], False),
        # This log would win an election, although it lacks the winner.
        ([entry(4, 1)], False),
    ],
)
def test_a_restored_member_adopts_no_id_after_its_part_in_another_restore(log: list[Entry], adopts: bool) -> None:
    assert same_history(restored(*log).claim(), "restored-0-a-3") == adopts


def test_a_restored_member_delays_its_name_until_the_winner_is_durable() -> None:
    founding = restored(entry(3, 1, history="restored-0-a"), commit=1)
    assert log_pb2.Identity.FromString(founding.take_identity_suffix()).history == "restored-0-a-3"
    assert founding.delays_name


def test_a_name_counts_before_it_is_applied() -> None:
    founding = restored(entry(3, 1, history="restored-0-a"), entry(3, 2, member_id=2, name="b"))
    assert (founding.took_part(1), founding.took_part(2)) == (False, True)
