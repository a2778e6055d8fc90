"""What counts as lost data, and what a crash leaves while the old files are moved aside."""

import contextlib
import itertools

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import bootstrap, open_log
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.server.datadir.markers import write_marker
from raftkv.server.datadir.quarantine import DIFFERED, LIMIT, LOST, Quarantine
from raftkv.server.repair.rejoin import check_not_interrupted, quarantine_old_files
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.engine import MANIFEST
from raftkv.store.wal import format as wal_format
from raftkv.system.disk import write_file

DATA = DataDir("/data")
KNOWN = peer_pb2.KnownMembers(initial_members=[rpc_pb2.Member(ID=1)])
HEALTHY = peer_pb2.KnownMembers(initial_members=KNOWN.initial_members, healthy_majority=True)
SEGMENT = f"{DATA.store}/00000001-000000000001.seg"


def rejoin_as(disk: FaultyDisk, member: int, known: peer_pb2.KnownMembers = KNOWN) -> None:
    identity = Identity(cluster_id=1, member_id=member, cluster_token="")
    quarantine_old_files(disk, DATA, "a test", known, 4096)
    bootstrap(disk, DATA, identity, known, 4096)


def member_in(disk: FaultyDisk) -> int:
    return Identity.decode(open_log(disk, DATA)[1].identity).member_id


def test_a_log_of_another_version_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = FaultyDisk()
    rejoin_as(disk, 1)
    monkeypatch.setattr(wal_format, "FORMAT_VERSION", wal_format.FORMAT_VERSION + 1)
    with pytest.raises(StartError, match="another version") as refusal:
        open_log(disk, DATA)
    assert not isinstance(refusal.value, DataLost)


def test_only_the_newest_old_files_are_kept() -> None:
    disk = FaultyDisk()
    for member in range(1, LIMIT + 4):
        rejoin_as(disk, member)
    assert len(Quarantine(disk, DATA.path).directories(LOST)) == LIMIT


def test_a_store_that_differed_outlasts_any_number_of_rejoins() -> None:
    disk = FaultyDisk()
    rejoin_as(disk, 1)
    write_marker(disk, DATA, StateDiffers("a test"))
    for member in range(2, LIMIT + 4):
        rejoin_as(disk, member)
    (directory,) = Quarantine(disk, DATA.path).directories(DIFFERED)
    assert MANIFEST in disk.list(directory)


def test_a_power_failure_leaves_all_old_files_or_new_ones_or_a_loss() -> None:
    for operations in itertools.count():
        disk = FaultyDisk(operations)
        rejoin_as(disk, 1)
        old = disk.synced_files(DATA.wal) | disk.synced_files(DATA.store)
        disk.cut_power(after=operations)
        try:
            rejoin_as(disk, 2)
        except PowerCut:
            disk.crash()
        else:
            break
        try:
            check_not_interrupted(disk, DATA)
        except DataLost:
            rejoin_as(disk, 3)
            check_not_interrupted(disk, DATA)
            assert member_in(disk) == 3
        else:
            assert member_in(disk) == 2 or old == disk.synced_files(DATA.wal) | disk.synced_files(DATA.store)
    assert operations > 20


def full_disk(seed: int = 0) -> FaultyDisk:
    """Return a disk without a free byte, which holds a member with a large store."""
    disk = FaultyDisk(seed)
    rejoin_as(disk, 1)
    write_file(disk, SEGMENT, bytes(1 << 16))
    disk.sync_directory(DATA.store)
    disk.leave_free(0)
    return disk


@pytest.mark.parametrize("failed_before", [False, True])
def test_old_files_make_room_on_a_full_disk_only_if_a_majority_is_healthy(failed_before: bool) -> None:
    disk = full_disk()
    if failed_before:
        used = disk.used_bytes()
        with pytest.raises(OSError, match="No space"):
            rejoin_as(disk, 2)
        assert disk.used_bytes() == used
    rejoin_as(disk, 3, HEALTHY)
    check_not_interrupted(disk, DATA)
    assert member_in(disk) == 3


def test_a_store_that_differed_is_not_deleted_on_a_full_disk() -> None:
    disk = full_disk()
    disk.size_bytes = None
    write_marker(disk, DATA, StateDiffers("a test"))
    disk.leave_free(0)
    with contextlib.suppress(OSError, StartError):
        rejoin_as(disk, 2, HEALTHY)
    (directory,) = Quarantine(disk, DATA.path).directories(DIFFERED)
    assert disk.used_bytes(directory) > 1 << 16


def test_a_rejoin_on_a_full_disk_continues_after_a_power_failure() -> None:
    for operations in itertools.count():
        disk = full_disk(operations)
        disk.cut_power(after=operations)
        try:
            rejoin_as(disk, 2, HEALTHY)
        except PowerCut:
            disk.crash()
        else:
            break
        rejoin_as(disk, 3, HEALTHY)
        assert member_in(disk) == 3
    assert operations > 20
