"""What counts as lost data, and what a crash leaves while the old files are moved aside."""

import itertools

import pytest

from raftkv.config import StartError
from raftkv.member.data_dir import DataDir
from raftkv.member.first_start import open_log
from raftkv.member.identity import DataLost, Identity
from raftkv.member.kept import DIFFERED, LIMIT, LOST, Kept
from raftkv.member.marks import write_mark
from raftkv.member.rejoin import check_not_interrupted, start_anew
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.replica.failures import StateDiffers
from raftkv.simulation.disk import FaultyDisk, PowerCut
from raftkv.storage import MANIFEST
from raftkv.wal import format as wal_format

DATA = DataDir("/data")
KNOWN = peer_pb2.KnownMembers(founders=[rpc_pb2.Member(ID=1)])


def rejoin_as(disk: FaultyDisk, member: int) -> None:
    identity = Identity(cluster_id=1, member_id=member, cluster_token="")
    start_anew(disk, DATA, DataLost("a test"), identity, KNOWN, 4096)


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
    assert len(Kept(disk, DATA.path).directories(LOST)) == LIMIT


def test_a_store_that_differed_outlasts_any_number_of_rejoins() -> None:
    disk = FaultyDisk()
    rejoin_as(disk, 1)
    write_mark(disk, DATA, StateDiffers("a test"))
    for member in range(2, LIMIT + 4):
        rejoin_as(disk, member)
    (directory,) = Kept(disk, DATA.path).directories(DIFFERED)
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
