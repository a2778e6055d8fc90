"""The components that drive Raft and serve requests, each built without a replica.

Their collaborators are real, because compiled code accepts no imitations. Only the test calls them.
"""

import asyncio
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import (
    AppendEntries,
    ConfState,
    Entry,
    EntryKind,
    Heartbeat,
    InstallSnapshot,
    Message,
    Propose,
    ReadState,
    Role,
    SnapshotMetadata,
)
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.inbox import Inbox
from raftkv.replica.driver.installer import SnapshotInstaller
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.driver.ready_loop import ReadyLoop
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.driver.ticker import Ticker
from raftkv.replica.driver.watches import Watches
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.persistence.snapshot_files import LoadedStore
from raftkv.replica.requests.key_reader import KeyReader
from raftkv.replica.requests.status import MemberStatus
from raftkv.replica.runtime.disk_monitor import WriteTimer
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store, hash_history
from raftkv.store.wal import Wal
from raftkv.store.watch import WatchHub
from raftkv.system.disk import OsDisk
from tests.support.replica.alone import apply, in_virtual_time, new_state, settle
from tests.support.replica.follower import HEARTBEAT, Follower
from tests.support.replica.threads import Thread

SNAPSHOT = InstallSnapshot(2, 1, 1, SnapshotMetadata(index=1, term=1, conf_state=ConfState(voters=(1, 2, 3))))
PUT = rpc_pb2.PutRequest(key=b"a")


def new_consensus(one: Follower) -> Consensus:
    return Consensus(one.node, one.state, one.proposals, one.reads, one.fail_stop, one.wakeup)


def new_status(one: Follower) -> MemberStatus:
    changes = ConfChanges(one.node, one.state.membership, set_addresses=lambda book: None, on_removed=pytest.fail)
    return MemberStatus(one.node, one.state.store, HeaderEncoder(7, 1), changes, one.disk, one.fail_stop)


def new_applier(one: Follower, on_puts: Callable[[int], None] = lambda puts: None) -> Applier:
    store = one.state.store
    quota = Quota(
        one.node,
        store,
        one.state.alarms,
        propose=pytest.fail,
        may_raise=lambda: True,
        max_bytes=-1,
        volume=None,
        jobs=one.jobs,
        thread=pytest.fail,
        fail_stop=one.fail_stop,
    )
    hub = WatchHub(store, lambda revision: b"", rng=random.Random(1))
    return Applier(
        one.node,
        one.state,
        budget=1,
        watches=Watches(hub, Wakeup(one.fail_stop), run_job=pytest.fail, fail_stop=one.fail_stop),
        run_job=pytest.fail,
        held_back=bool,
        reads=one.reads,
        proposals=one.proposals,
        quota=quota,
        slow_requests=one.slow,
        start_compaction=lambda: None,
        on_puts=on_puts,
        on_term=lambda term: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
        clock=float,
    )


def new_writer(one: Follower, directory: Path, thread: Thread) -> LogWriter:
    return LogWriter(
        one.node,
        Wal.create(OsDisk(), str(directory / "wal"), b""),
        LogRetention(one.node, snapshot_count=10, catch_up_entries=5),
        send=lambda messages: None,
        jobs=one.jobs,
        thread=thread.run,
        reclaim_thread=thread.run,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
        timer=WriteTimer(),
        clock=float,
        on_synced=lambda seconds: None,
        on_compacted=lambda index: None,
    )


# Applier


@in_virtual_time
async def test_entries_beyond_the_budget_are_applied_in_later_iterations() -> None:
    one, puts = Follower(), list[int]()
    data = log_pb2.Batch(proposals=[log_pb2.Proposal(put=PUT)]).SerializeToString()
    one.node.step(AppendEntries(2, 1, 1, 0, 0, [Entry(1, index, EntryKind.NORMAL, data) for index in (1, 2, 3)], 3))
    committed = []
    while one.node.has_ready():
        ready = one.node.ready()
        one.node.advance(ready)
        committed += ready.committed
    new_applier(one, puts.append).add(committed)
    assert (one.state.index, one.node.log.applied) == (1, 1)
    await settle()
    assert (one.state.index, one.node.log.applied, puts) == (3, 3, [1, 1, 1])


# ReadyLoop


@in_virtual_time
async def test_proposals_wait_for_a_stream_to_the_leader_and_leave_as_one_batch(tmp_path: Path) -> None:
    one, sent, connected = Follower(), list[Message](), set[int]()
    ready_loop = ReadyLoop(
        one.node,
        one.state,
        proposals=one.proposals,
        reads=one.reads,
        writer=new_writer(one, tmp_path, Thread()),
        applier=new_applier(one),
        leadership=one.leadership,
        send=sent.extend,
        is_connected=connected.__contains__,
        on_not_leading=lambda: None,
    )
    one.node.step(HEARTBEAT)
    for _ in range(2):
        one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ready_loop.run()
    await settle()
    assert (one.proposals.queued, one.leadership.changes) == (True, 1)
    connected.add(2)
    ready_loop.run()
    ((batch,),) = (message.data for message in sent if isinstance(message, Propose))
    assert len(log_pb2.Batch.FromString(batch).proposals) == 2


# Ticker


class Counter:
    """A component that counts its ticks."""

    ticks = 0

    def tick(self) -> None:
        self.ticks += 1


@in_virtual_time
async def test_ticks_reach_the_components_and_end_late_proposals_until_they_are_cancelled() -> None:
    one, component = Follower(), Counter()
    ticker = Ticker(
        one.node,
        one.disk,
        [component],
        stalled_leader=StalledLeaderPolicy(one.node),
        tick_seconds=2.0,
        rng=random.Random(1),
        proposals=one.proposals,
        timeout_error=errors.Timeout,
        update_addresses=lambda: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
    )
    call = one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ticker.start()
    await asyncio.sleep(5)
    assert (component.ticks, call.done()) == (2, False)
    await asyncio.sleep(2)
    assert isinstance(call.exception(), errors.Timeout)
    ticker.cancel()
    await asyncio.sleep(10)
    assert component.ticks == 3


# Inbox


@in_virtual_time
async def test_messages_step_raft_and_wake_the_ready_loop_until_the_member_stops() -> None:
    one, terms = Follower(), list[int]()
    one.wakeup.subscribe(lambda: terms.append(one.node.term))
    inbox = Inbox(one.node, one.leadership, one.fail_stop, one.wakeup)
    inbox.receive(HEARTBEAT)
    await settle()
    one.fail_stop.close()
    inbox.receive(Heartbeat(3, 1, 2, 0, b""))
    assert (terms, one.node.leader) == ([1], 2)


@in_virtual_time
async def test_a_snapshot_message_counts_only_with_its_store() -> None:
    one = Follower()
    inbox = Inbox(one.node, one.leadership, one.fail_stop, one.wakeup)
    inbox.receive(SNAPSHOT)
    assert not one.node.installing
    assert inbox.offer_snapshot(SNAPSHOT)


# SnapshotInstaller


class InMemory(LoadedStore):
    """A received store that has no file to move."""

    def move_into_place(self, previous: Backend) -> None:
        pass


@in_virtual_time
async def test_the_state_changes_only_after_the_log_has_recorded_the_snapshot(tmp_path: Path) -> None:
    one, leader, thread, replaced = Follower(), new_state(Store(Backend())), Thread(), list[Backend]()
    apply(leader, put=PUT)
    received, previous = Store(leader.store.backend), one.state.store.backend
    writer, inbox = new_writer(one, tmp_path, thread), Inbox(one.node, one.leadership, one.fail_stop, one.wakeup)
    installer = SnapshotInstaller(
        one.state, writer, offer=inbox.offer_snapshot, on_received=lambda: None, on_restored=replaced.append
    )
    loaded = InMemory(store=received, leases=LeaseStore(received))
    installed = asyncio.create_task(installer.install(SNAPSHOT, loaded))
    await settle()
    thread.held = True
    writer.add(one.node.ready())
    writer.sync()
    await settle()
    assert (installed.done(), one.state.index) == (False, 0)
    thread.resume()
    assert await installed
    assert (one.state.index, replaced) == (1, [previous])
    assert not await installer.install(SNAPSHOT, loaded)


# Consensus


@in_virtual_time
async def test_writes_and_reads_are_queued_for_the_ready_loop_until_the_member_stops() -> None:
    one, queued = Follower(), list[bool]()
    one.wakeup.subscribe(lambda: queued.append(one.proposals.queued))
    consensus = new_consensus(one)
    read = consensus.linearizable()
    await settle()
    write = consensus.propose("put", PUT.SerializeToString())
    await settle()
    assert (queued, read.done(), write.done()) == ([False, True], False, False)
    one.fail_stop.close()
    with pytest.raises(errors.Stopped):
        consensus.propose("put", PUT.SerializeToString())
    with pytest.raises(errors.Stopped):
        consensus.linearizable()


# KeyReader


@pytest.mark.parametrize("range_end", [b"", b"z"], ids=["key", "range"])
@in_virtual_time
async def test_only_a_serializable_read_is_served_before_the_leader_confirms(range_end: bytes) -> None:
    one, request = Follower(), rpc_pb2.RangeRequest(key=b"a", range_end=range_end)
    reader = KeyReader(
        one.state,
        new_consensus(one),
        new_status(one),
        ReadScheduler(),
        timings=Timings(),
        slow_requests=one.slow,
        clock=float,
    )

    async def count(*, serializable: bool) -> int:
        return rpc_pb2.RangeResponse.FromString(b"".join(await reader.read(request, None, serializable))).count

    linearizable = asyncio.create_task(count(serializable=False))
    await settle()
    assert await count(serializable=True) == 0
    apply(one.state, put=PUT)
    (context,) = one.start_round()
    one.reads.confirmed([ReadState(context, 1)], 1)
    assert await linearizable == 1


# Maintenance


@in_virtual_time
async def test_a_hash_needs_an_applied_revision(tmp_path: Path) -> None:
    one = Follower()
    flusher = Flusher(
        one.state, on_flushed=pytest.fail, jobs=one.jobs, thread=pytest.fail, fail_stop=one.fail_stop, disk=one.disk
    )
    reclaimer = Reclaimer(
        one.state.store,
        flusher,
        fits=bool,
        jobs=one.jobs,
        thread=pytest.fail,
        flush_thread=pytest.fail,
        fail_stop=one.fail_stop,
        timings=Timings(),
    )
    maintenance = Maintenance(
        one.state,
        reclaimer,
        wait_for_compaction=settle,
        fail_stop=one.fail_stop,
        jobs=one.jobs,
        thread=Thread().run,
        timings=Timings(),
        clock=float,
    )
    apply(one.state, put=PUT)
    assert await maintenance.hash(2) == hash_history(one.state.store.view(), 0)
    with pytest.raises(errors.FutureRev):
        await maintenance.hash(3)


# MemberStatus


@in_virtual_time
async def test_the_status_follows_the_components_that_it_reads() -> None:
    one = Follower()
    status = new_status(one)
    assert (status.leader, status.failed) == (0, False)
    one.node.step(Heartbeat(2, 1, 4, 0, b""))
    apply(one.state, put=PUT)
    one.fail_stop.fail(OSError("fsync failed"))
    assert (status.leader, status.role, status.failed) == (2, Role.FOLLOWER, True)
    header = rpc_pb2.RangeResponse.FromString(status.header()).header
    assert header == rpc_pb2.ResponseHeader(cluster_id=7, member_id=1, revision=2, raft_term=4)


# Leadership


@pytest.mark.parametrize(("had_leader", "error"), [(False, errors.Timeout), (True, errors.NoLeader)])
@in_virtual_time
async def test_only_patient_callers_outlast_three_leaderless_elections(had_leader: bool, error: type) -> None:
    one = Follower()
    leadership = one.leadership
    if had_leader:
        leadership.changed(2)
        leadership.changed(0)
    patient, impatient = (asyncio.create_task(leadership.wait(patient=flag)) for flag in (True, False))
    for _ in range(30):
        await settle()
        assert not impatient.done()
        leadership.tick()
    await settle()
    assert (type(impatient.exception()), patient.done()) == (error, False)
    one.node.step(HEARTBEAT)
    leadership.changed(2)
    await patient


# LinearizableReads


@in_virtual_time
async def test_reads_share_a_round_and_wait_until_its_index_is_applied() -> None:
    one = Follower()
    first, second = one.reads.wait(), one.reads.wait()
    (context,) = one.start_round()
    late = one.reads.wait()
    one.reads.confirmed([ReadState(context, 3)], 2)
    assert not first.done()
    one.reads.applied(3)
    assert (first.done(), second.done(), late.done()) == (True, True, False)
    one.start_round()
    one.reads.confirmed([ReadState(context, 3)], 3)
    assert not late.done(), "the response belongs to a round that started before this read"
