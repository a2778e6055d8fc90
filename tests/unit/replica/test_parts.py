"""Components of a replica, each built alone from what its constructor asks for."""

import random
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.raft import Message, RequestVote
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.requests.member_changes import MemberChanges
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor, WriteTimer
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.alarms import ACTIVATE, NOSPACE
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState, applied_position
from raftkv.store.cooperative import finish
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.replica.alone import apply, in_virtual_time, new_node, new_state, settle
from tests.support.replica.stores import all_keys
from tests.support.replica.threads import Thread
from tests.support.store_steps import open_backend

# Wakeup


@in_virtual_time
async def test_requests_of_one_iteration_share_a_run_and_an_error_stops_the_member() -> None:
    fail_stop, runs = FailStop(1), [None]
    wakeup = Wakeup(fail_stop)
    wakeup.subscribe(runs.pop)
    wakeup.set()
    wakeup.set()
    await settle()
    assert (runs, fail_stop.stopped) == ([], False)
    wakeup.run()
    assert isinstance(fail_stop.failed.result(), IndexError)


# LogWriter


class Voter:
    """A log writer whose thread waits for the test."""

    def __init__(self, directory: Path) -> None:
        self.node, self.fail_stop, self.thread = new_node(1, 2, 3), FailStop(1), Thread()
        self.thread.held = True
        self.sent: list[Message] = []
        self.writer = LogWriter(
            self.node,
            Wal.create(OsDisk(), str(directory / "wal"), b""),
            LogRetention(self.node, snapshot_count=10, catch_up_entries=5),
            send=self.sent.extend,
            jobs=BackgroundJobs(self.fail_stop),
            thread=self.thread.run,
            reclaim_thread=self.thread.run,
            fail_stop=self.fail_stop,
            wakeup=Wakeup(self.fail_stop),
            timer=WriteTimer(),
            clock=float,
            on_synced=lambda seconds: None,
            on_compacted=lambda index: None,
        )

    def vote(self, term: int) -> None:
        self.node.step(RequestVote(2, 1, term, 0, 0, False, False))
        self.writer.add(self.node.ready())
        self.writer.sync()


@in_virtual_time
async def test_votes_wait_for_their_write_and_those_during_a_write_share_the_next(tmp_path: Path) -> None:
    voter = Voter(tmp_path)
    for term in (1, 2, 3):
        voter.vote(term)
    assert (len(voter.thread.waiting), voter.sent) == (1, [])
    voter.thread.resume()
    await settle()
    assert [vote.term for vote in voter.sent] == [1]
    voter.writer.sync()
    await settle()
    assert [vote.term for vote in voter.sent] == [1, 2, 3]


@in_virtual_time
async def test_a_failed_write_stops_the_member_and_acknowledges_nothing(tmp_path: Path) -> None:
    voter = Voter(tmp_path)
    voter.vote(1)
    ((_, done),) = voter.thread.waiting
    done(OSError("fsync failed"))
    assert (voter.fail_stop.stopped, voter.sent) == (True, [])


# ReplicatedState


def test_restore_replaces_keys_leases_users_members_and_alarms() -> None:
    leader, follower = new_state(Store(Backend())), new_state(Store(Backend()))
    apply(follower, lease_grant=rpc_pb2.LeaseGrantRequest(ID=8, TTL=60))
    apply(leader, lease_grant=rpc_pb2.LeaseGrantRequest(ID=7, TTL=60))
    apply(leader, put=rpc_pb2.PutRequest(key=b"a", lease=7))
    apply(leader, user_add=rpc_pb2.AuthUserAddRequest(name="ann", hashedPassword="AAAA"))
    apply(leader, member_attributes=log_pb2.MemberAttributes(member_id=1, name="one"))
    apply(leader, alarm=rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=1, alarm=NOSPACE))
    received = Store(leader.store.backend)
    follower.restore(received, LeaseStore(received))
    assert (follower.index, list(follower.leases.leases), list(follower.auth.users)) == (5, [7], ["ann"])
    assert follower.membership.get(1).name == "one"
    assert follower.alarms.is_on(NOSPACE, 1)
    assert follower.store.newest(b"a")
    assert not follower.store.leases.exists(8)
    apply(follower, lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=7))
    assert not follower.store.newest(b"a")


# Flusher


@in_virtual_time
async def test_a_flush_writes_and_reports_the_state_at_its_start(tmp_path: Path) -> None:
    backend = open_backend(tmp_path / "store")
    state, fail_stop, thread, flushed = new_state(Store(backend)), FailStop(1), Thread(), list[int]()
    flusher = Flusher(
        state,
        on_flushed=flushed.append,
        jobs=BackgroundJobs(fail_stop),
        thread=thread.run,
        fail_stop=fail_stop,
        disk=DiskMonitor(election_ticks=10, tick_seconds=0.1),
    )
    apply(state, put=rpc_pb2.PutRequest(key=b"before"))
    thread.held = True
    flusher.begin()
    apply(state, put=rpc_pb2.PutRequest(key=b"after"))
    assert flushed == []
    thread.resume()
    await settle()
    assert flushed == [1]
    backend.close()
    reopened = Store(open_backend(tmp_path / "store"))
    assert (applied_position(reopened.backend), [kv.key for kv in all_keys(reopened)]) == ((1, 1), [b"before"])
    reopened.backend.close()


# MemberChanges and ConfChanges


@in_virtual_time
async def test_a_member_change_is_checked_and_returns_once_it_is_in_force() -> None:
    node, store = new_node(1), Store(Backend())
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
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
        linearizable=pytest.fail,
        transfer_leadership=pytest.fail,
        wake=drive,
        call_peer=pytest.fail,
        is_connected=lambda peer: True,
        is_damaged=lambda: False,
        scrub=pytest.fail,
        rng=random.Random(1),
        timeout_seconds=5.0,
        strict=True,
        max_learners=1,
    )

    def learner(url: str) -> peer_pb2.MemberChange:
        return peer_pb2.MemberChange(add=rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True))

    node.campaign()
    drive()
    changed = await changes.change(learner("http://two:2380"))
    assert node.conf_state.learners == (changed.member.ID,)
    with pytest.raises(errors.TooManyLearners):
        await changes.change(learner("http://three:2380"))
