"""When the cluster version rises, and what a version refuses that does not support it.

Guarantees: rolling-upgrades.
"""

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol import cluster_version
from raftkv.protocol.status import StatusError
from raftkv.raft import Entry, EntryKind, InstallSnapshot
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.runtime.failures import UnknownEntry, explain
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend, UnsupportedFormat
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import open_backend
from tests.unit.backup.archive.world import ArchivedMember

pytestmark = pytest.mark.loop("virtual")

TOO_NEW = "has cluster version 3, but this release of raftkv supports only cluster versions up to 2"


@pytest.fixture(autouse=True)
def _newer_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_version, "SUPPORTED_VERSION", 3)


def roll_back() -> None:
    cluster_version.SUPPORTED_VERSION = 2


class Log:
    """The state of members 1, 2 and 3. It is loaded anew for each entry, so nothing may be kept only in memory."""

    def __init__(self) -> None:
        self.store, self.term = Store(Backend()), 1
        Membership(self.store).bootstrap([rpc_pb2.Member(ID=number) for number in (1, 2, 3)])

    @property
    def state(self) -> ReplicatedState:
        return ReplicatedState(self.store, Membership(self.store))

    @property
    def cluster_version(self) -> int:
        return Membership(self.store).versions.in_force

    def apply(self, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> None:
        state = self.state
        finish(state.apply(Entry(self.term, state.index + 1, kind, data)))

    def propose(self, **operation: Any) -> None:
        self.apply(log_pb2.Batch(proposals=[operation]).SerializeToString())

    def change(self, **change: Any) -> None:
        self.apply(log_pb2.ConfChange(**change).SerializeToString(), EntryKind.CONF_CHANGE)

    def publish(self, *members: int, number: int = 3) -> None:
        for member in members:
            self.propose(member_attributes={"member_id": member, "version": f"v{number}", "cluster_version": number})

    def confirm(self, *members: int, number: int = 3) -> None:
        for member in members:
            self.propose(cluster_version_confirmation={"member_id": member, "cluster_version": number})


@pytest.fixture
def log() -> Log:
    """All members have published cluster version 3, and all but member 3 have confirmed it."""
    log = Log()
    log.publish(1, 2, 3)
    log.confirm(1, 2)
    return log


def test_every_operation_has_a_cluster_version() -> None:
    kinds = log_pb2.Proposal.DESCRIPTOR.oneofs[0], log_pb2.ConfChange.DESCRIPTOR.oneofs[0]
    assert sorted(cluster_version.OPERATION_VERSIONS) == sorted(field.name for kind in kinds for field in kind.fields)


def test_the_last_confirmation_raises_the_cluster_version_for_good(log: Log) -> None:
    log.confirm(1, 2, 9)
    assert log.cluster_version == 2
    assert [Membership(log.store).versions.awaits(member, 1) for member in (1, 2, 3)] == [False, False, True]
    log.confirm(3)
    assert log.cluster_version == 3
    log.publish(1, 2, 3, number=2)
    log.confirm(1, 2, 3, number=2)
    log.change(add={"ID": 4})
    assert log.cluster_version == 3


def test_the_cluster_version_rises_to_that_of_the_oldest_member(log: Log) -> None:
    log.publish(1, 2, number=4)
    log.confirm(1, 2, 3, number=4)
    assert log.cluster_version == 2
    log.confirm(1, 2, 3)
    assert log.cluster_version == 3


def test_a_late_confirmation_does_not_undo_a_rollback(log: Log) -> None:
    log.publish(3, number=2)
    log.confirm(1, 2, 3)
    assert log.cluster_version == 2


@pytest.mark.parametrize("event", ["restart", "election", "membership change"])
def test_all_members_confirm_again(log: Log, event: str) -> None:
    """The others may have been rolled back meanwhile, and be unable to publish that yet."""
    if event == "restart":
        log.publish(3)
    elif event == "election":
        log.term += 1
    else:
        log.change(update={"ID": 1, "peerURLs": ["http://moved:2380"]})
    assert Membership(log.store).versions.awaits(1, log.term)
    log.confirm(3)
    assert log.cluster_version == 2
    log.confirm(1, 2)
    assert log.cluster_version == 3


@pytest.mark.parametrize(
    "change", [{"add": {"ID": 4, "isLearner": True}}, {"replace": {"old": 3, "new": 4}}], ids=["added", "rejoined"]
)
def test_a_learner_holds_the_cluster_version_back_until_it_is_removed(log: Log, change: dict[str, Any]) -> None:
    log.change(**change)
    log.confirm(1, 2, 3, 4)
    assert log.cluster_version == 2
    log.change(remove=4)
    log.confirm(1, 2, 3)
    assert log.cluster_version == 3


def test_a_restored_store_keeps_its_cluster_version_and_forgets_the_versions(log: Log) -> None:
    log.confirm(3)
    Membership(log.store).bootstrap([rpc_pb2.Member(ID=1)])
    assert (log.cluster_version, Membership(log.store).versions.published) == (3, {1: ("", 2)})


def test_unknown_attributes_do_not_change_the_hash() -> None:
    attributes = log_pb2.MemberAttributes(member_id=1, version="v2", cluster_version=3).SerializeToString()
    hashes = set()
    for unknown in (b"", b"\x78\x01"):
        log = Log()
        log.propose(member_attributes=log_pb2.MemberAttributes.FromString(attributes + unknown))
        hashes.add(hash_state(log.store.view(), 1))
    assert len(hashes) == 1


def test_a_member_that_is_rolled_back_too_late_stops_before_the_cluster_version(log: Log) -> None:
    roll_back()
    with pytest.raises(UnknownEntry) as stopped:
        log.confirm(3)
    assert "a cluster version (3) that this version of raftkv does not know" in str(explain(stopped.value, 1))
    assert log.cluster_version == 2


async def raise_cluster_version(world: ArchivedMember) -> None:
    await world.entry({"member_attributes": {"member_id": 1, "name": "one", "cluster_version": 3}})
    await world.entry({"cluster_version_confirmation": {"member_id": 1, "cluster_version": 3}})


async def test_newer_operations_and_changes_are_not_proposed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(cluster_version.OPERATION_VERSIONS, "put", 3)
    monkeypatch.setitem(cluster_version.OPERATION_VERSIONS, "add", 3)
    add = peer_pb2.MemberChange(add={"peerURLs": ["http://new:2380"], "isLearner": True})
    async with ArchivedMember(tmp_path) as world:
        await world.entry({"member_attributes": {"member_id": 1, "name": "one"}})
        last = world.replica.node.log.last_index
        with pytest.raises(StatusError, match="put needs cluster version 3, but the cluster is at version 2"):
            await world.write(1)
        with pytest.raises(StatusError, match="add needs cluster version 3"):
            await world.replica.api.member_changes.change(add)
        assert world.replica.node.log.last_index == last
        await raise_cluster_version(world)
        await world.write(1)
        await world.replica.api.member_changes.change(add)


async def test_a_store_or_snapshot_that_is_too_new_is_refused(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as newer:
        await raise_cluster_version(newer)
        await asyncio.sleep(5)
        await newer.replica.components.flusher.flushed()
        with closing(StoreCopy(newer.store.backend)) as copy:
            message, data = (
                InstallSnapshot(sender=2, to=1, term=9, metadata=copy.metadata()),
                copy.read(copy.size_bytes),
            )
    roll_back()
    with pytest.raises(UnsupportedFormat, match=TOO_NEW):
        open_backend(newer.data / "store")
    (tmp_path / "older").mkdir()
    async with ArchivedMember(tmp_path / "older") as older:
        incoming = older.replica.components.incoming.begin(message)
        with pytest.raises(StatusError, match=TOO_NEW):
            await incoming.write(data)
        incoming.abandon()
        await older.replica.components.incoming.close()
        assert TOO_NEW in str(explain(older.replica.fail_stop.failed.result(), 1))


async def test_an_archive_is_restored_only_up_to_a_cluster_version_that_is_too_new(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(2)
        await raise_cluster_version(world)
        await world.write(2)
        await asyncio.sleep(1)
        world.check_restores()
        roll_back()
        with pytest.raises(ArchiveError, match=rf"of the archive {TOO_NEW}.*\(--rev 3\)"):
            world.check_restores()
        world.check_restores(3)
        cluster_version.SUPPORTED_VERSION = 3
        world.bucket.delete([*world.timeline.sizes])
        await asyncio.sleep(120)
        world.check_restores()
        roll_back()
        with pytest.raises(ArchiveError, match=f"the base backup .* is from another version: .*{TOO_NEW}"):
            world.check_restores()
