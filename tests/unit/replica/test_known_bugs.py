"""Regression tests for bugs of etcd with snapshots, defragmentation, membership and the applied index.

Guarantees: crash-safety.
"""

import asyncio
import random
import shutil
from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import AppendEntries, Entry, EntryKind, HardState, InstallSnapshot, RaftConfig, RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.persistence.snapshot_files import LoadedStore
from raftkv.replica.persistence.snapshot_transfer import IncomingSnapshots, receiver_beside
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState, applied_position
from raftkv.replica.wiring import Components
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.budgets import unlimited_budget
from tests.support.builders.store_steps import apply_put, compact, open_backend
from tests.support.replica.environment import make_environment
from tests.support.replica.stores import OLD, contents, copy_of, generations, make_store, receive
from tests.support.replica.threads import Thread

pytestmark = pytest.mark.deadline(20)

LEADER, FOLLOWER, TERM = 1, 2, 5


class Follower:
    """A member that has applied only a few of its leader's entries."""

    def __init__(self, directory: Path, *, snapshot_count: int = 10_000) -> None:
        self.directory = directory
        self.flushes, self.rewrites = Thread(), Thread()
        self.store = Store(open_backend(directory / "store"))
        membership = Membership(self.store)
        rng = random.Random(1)
        self.server = Replica(
            Components(
                node=RaftNode(
                    RaftConfig(id=FOLLOWER, random=rng),
                    membership.conf_state,
                    HardState(term=1, voted_for=0, commit=OLD),
                    [],
                    snapshot_index=OLD,
                    snapshot_term=1,
                    applied=OLD,
                ),
                wal=Wal.create(OsDisk(), str(directory / "wal"), b""),
                store=self.store,
                membership=membership,
                headers=HeaderEncoder(1, FOLLOWER),
                environment=make_environment(
                    rng, wal_thread=Thread().run, flush_thread=self.flushes.run, reclaim_thread=self.rewrites.run
                ),
                options=ReplicaOptions(
                    tick_seconds=1.0,
                    election_ticks=10,
                    snapshot_count=snapshot_count,
                    catch_up_entries=5,
                ),
            )
        )

    def load(self, leader: Path) -> tuple[InstallSnapshot, LoadedStore]:
        """Receive and load the store of a leader."""
        receiver = receive(self.store.backend, leader)
        return receiver.message, receiver.keep()

    def leave_a_dead_record(self) -> None:
        put(self.store, b"k3")
        put(self.store, b"k2")
        compact(self.store, self.store.revision)

    async def close(self) -> None:
        await self.server.close()
        self.store.backend.close()


@pytest.fixture
def directories(tmp_path: Path) -> tuple[Path, Path, Path]:
    """Return the data directories of a follower, of its leader, and of the leader some time later."""
    places = tmp_path / "follower", tmp_path / "leader", tmp_path / "later"
    for place, entries, term in zip(places, (OLD, 40, 60), (1, TERM, TERM), strict=True):
        make_store(place, entries, term)
    return places


async def run_iterations(count: int = 10) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def put(store: Store, key: bytes) -> None:
    apply_put(store, rpc_pb2.PutRequest(key=key, value=b"1"))


async def test_defragmentation_keeps_changes_flushed_at_the_same_time(
    directories: tuple[Path, Path, Path],
) -> None:
    """etcd 14685: the new file was older than the original one, and the member applied entries twice."""
    place = directories[0]
    member = Follower(place)
    member.leave_a_dead_record()
    member.rewrites.held = True
    defragmenting = asyncio.ensure_future(member.server.components.reclaimer.defragment())
    await run_iterations()
    ((copying, copied),) = member.rewrites.waiting
    member.rewrites.waiting.clear()
    copying()
    put(member.store, b"meanwhile")
    member.server.components.flusher.begin()
    await run_iterations()
    member.rewrites.held = False
    copied(None)
    await defragmenting
    assert member.store.newest(b"meanwhile")
    put(member.store, b"later")
    await member.server.components.flusher.flushed()
    await member.close()
    assert contents(place)[:2] == (OLD, OLD - 1 + 2)


async def test_defragmentation_does_not_undo_a_snapshot_installed_at_the_same_time(
    directories: tuple[Path, Path, Path],
) -> None:
    """etcd 20271: both replaced the same file."""
    place, leader, _ = directories
    member = Follower(place)
    message, loaded = member.load(leader)
    member.leave_a_dead_record()
    member.rewrites.held = True
    defragmenting = asyncio.ensure_future(member.server.components.reclaimer.defragment())
    await run_iterations()
    copying, copied = member.rewrites.waiting.pop()
    copying()
    assert await member.server.components.installer.install(message, loaded)
    copied(None)
    member.rewrites.resume()
    with pytest.raises(errors.Stopped):
        await defragmenting
    assert member.server.state.index == 40
    put(member.store, b"after")
    await member.close()
    assert contents(place)[:2] == (40, 39 + 1)
    assert generations(place) == {"manifest", "2"}


async def test_the_log_is_compacted_only_after_the_store_is_flushed(directories: tuple[Path, Path, Path]) -> None:
    """The applied entries are not durable in the store yet. Without the log, a crash would lose them."""
    member = Follower(directories[0], snapshot_count=10)
    entries = [Entry(TERM, index, EntryKind.NORMAL, b"") for index in range(OLD + 1, 41)]
    member.flushes.held = True
    member.server.inbox.receive(
        AppendEntries(
            sender=LEADER, to=FOLLOWER, term=TERM, prev_log_index=OLD, prev_log_term=1, entries=entries, commit=40
        )
    )
    await run_iterations()
    assert member.server.state.index == 40
    member.server.components.flusher.begin()
    await run_iterations()
    assert member.server.node.log.snapshot_index == OLD
    member.flushes.resume()
    await run_iterations()
    assert member.server.node.log.snapshot_index == 35
    await member.close()


async def test_an_earlier_flush_does_not_overwrite_the_applied_index_of_a_snapshot(
    directories: tuple[Path, Path, Path],
) -> None:
    """etcd 13933: a commit of the old store ended after the snapshot was installed."""
    place, leader, _ = directories
    member = Follower(place)
    message, loaded = member.load(leader)
    member.flushes.held = True
    put(member.store, b"before")
    member.server.components.flusher.begin()
    assert await member.server.components.installer.install(message, loaded)
    member.flushes.resume()
    await run_iterations()
    assert member.server.state.index == 40
    put(member.store, b"after")
    await member.server.components.flusher.flushed()
    await member.close()
    assert contents(place)[:2] == (40, 39 + 1)


async def test_two_snapshots_in_quick_succession_are_both_installed(directories: tuple[Path, Path, Path]) -> None:
    """etcd 18055."""
    place, leader, later = directories
    member = Follower(place)
    for source, index in ((leader, 40), (later, 60)):
        message, loaded = member.load(source)
        assert await member.server.components.installer.install(message, loaded)
        assert (member.server.state.index, member.server.node.log.snapshot_index) == (index, index)
        assert member.store.revision == index
    # A late snapshot changes nothing.
    message, loaded = member.load(leader)
    assert not await member.server.components.installer.install(message, loaded)
    loaded.store.backend.close()
    assert member.store.revision == 60
    await member.close()
    assert contents(place)[:2] == (60, 59)


async def test_a_snapshot_is_refused_while_another_one_arrives(directories: tuple[Path, Path, Path]) -> None:
    """etcd 18055: both would be written to the same file."""
    place, leader, _ = directories
    with closing(open_backend(place / "store")) as backend:
        with copy_of(leader) as copy:
            message = InstallSnapshot(LEADER, FOLLOWER, TERM, copy.metadata())
            part = copy.read(copy.size_bytes - 1)
        transfers = IncomingSnapshots(
            accept=partial(receiver_beside, Store(backend)),
            install=Mock(),
            space=Mock(),
            purpose="snapshot",
            thread=Thread().run,
            fail=Mock(),
            memory=unlimited_budget(),
        )
        first = transfers.begin(message)
        await first.write(part)
        with pytest.raises(StatusError) as refused:
            transfers.begin(message)
        assert refused.value.code is Code.UNAVAILABLE
        assert generations(place) == {"manifest", "1", "2"}
        first.abandon()
        await run_iterations()
        second = transfers.begin(message)
        second.abandon()
        await run_iterations()
    assert generations(place) == {"manifest", "1"}


def test_a_flush_contains_the_applied_index_and_the_effects_of_the_same_entry(tmp_path: Path) -> None:
    """etcd 13766: a commit between the two made the member skip an entry after a restart."""
    backend = open_backend(tmp_path / "store")
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    state = ReplicatedState(store, membership)
    for index in range(1, 9):
        put_key = log_pb2.Proposal(put=rpc_pb2.PutRequest(key=b"k%d" % index))
        batch = log_pb2.Batch(proposals=[put_key]).SerializeToString()
        finish(state.apply(Entry(1, index, EntryKind.NORMAL, batch)))
        if index % 3 == 2:
            store.flush()
            assert durable(backend, tmp_path / f"copy-{index}") == (index, index + 1, index)
    backend.close()


ADDED = rpc_pb2.Member(ID=2, peerURLs=["http://n2:2380"], isLearner=True)
WITHOUT_KEYS = {
    "login": log_pb2.Proposal(log_in=log_pb2.LogIn(name="nobody", token_prefix="abc")),
    "new user": log_pb2.Proposal(user_add=rpc_pb2.AuthUserAddRequest(name="ann", hashedPassword="AAAA")),
    "new role": log_pb2.Proposal(role_add=rpc_pb2.AuthRoleAddRequest(name="readers")),
    "deletion of a missing role": log_pb2.Proposal(role_delete=rpc_pb2.AuthRoleDeleteRequest(role="none")),
    "enabled authentication": log_pb2.Proposal(auth_enable=rpc_pb2.AuthEnableRequest()),
    "alarm": log_pb2.Proposal(alarm=rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")),
    "lease": log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=5, TTL=60)),
    "compaction": log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=1)),
    "member": log_pb2.ConfChange(add=ADDED),
    "empty entry": None,
}


@pytest.mark.parametrize("operation", WITHOUT_KEYS.values(), ids=WITHOUT_KEYS)
def test_an_operation_without_keys_advances_the_stored_applied_index(
    operation: log_pb2.Proposal | log_pb2.ConfChange | None, tmp_path: Path
) -> None:
    """etcd 11651: after a restart, changes of users and roles were applied again, and members differed unnoticed."""
    backend, state = new_member(tmp_path / "store")
    finish(state.apply(entry_of(1, operation)))
    state.store.flush()
    assert durable(backend, tmp_path / "copy") == (1, 1, 0)
    backend.close()


def test_a_promotion_survives_a_restart(tmp_path: Path) -> None:
    """etcd 19557: after a restart, the member list showed a learner, but the others treated the member as a voter."""
    backend, state = new_member(tmp_path / "store")
    finish(state.apply(entry_of(1, log_pb2.ConfChange(add=ADDED))))
    finish(state.apply(entry_of(2, log_pb2.ConfChange(promote=2))))
    state.store.flush()
    backend.close()
    again = open_backend(tmp_path / "store")
    membership = Membership(Store(again))
    assert [(member.ID, member.isLearner) for member in membership.members] == [(1, False), (2, False)]
    assert membership.conf_state.voters == (1, 2)
    again.close()


def test_the_id_of_a_removed_member_is_never_used_again(tmp_path: Path) -> None:
    """This also applies after a restart: a vote or acknowledgement of a removed member must never count for another
    one."""
    backend, state = new_member(tmp_path / "store")
    finish(state.apply(entry_of(1, log_pb2.ConfChange(add=ADDED))))
    finish(state.apply(entry_of(2, log_pb2.ConfChange(remove=2))))
    state.store.flush()
    backend.close()
    again = open_backend(tmp_path / "store")
    membership = Membership(Store(again))
    with pytest.raises(errors.MemberExist):
        membership.apply(log_pb2.ConfChange(add=ADDED), 3)
    assert membership.conf_state.members() == (1,)
    again.close()


def new_member(path: Path) -> tuple[Backend, ReplicatedState]:
    """Return the store of a sole member that has applied nothing, and its state."""
    backend = open_backend(path)
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1, peerURLs=["http://n1:2380"])])
    state = ReplicatedState(store, membership)
    return backend, state


def entry_of(index: int, operation: log_pb2.Proposal | log_pb2.ConfChange | None) -> Entry:
    if isinstance(operation, log_pb2.ConfChange):
        return Entry(1, index, EntryKind.CONF_CHANGE, operation.SerializeToString())
    data = b"" if operation is None else log_pb2.Batch(proposals=[operation]).SerializeToString()
    return Entry(1, index, EntryKind.NORMAL, data)


def durable(backend: Backend, directory: Path) -> tuple[int, int, int]:
    """Return what a crash would leave: applied index, revision and number of keys."""
    shutil.copytree(backend.files.directory, directory)
    copy = open_backend(directory)
    store = Store(copy)
    found = applied_position(copy).index, store.revision, store.count((b"", None))
    copy.close()
    return found
