"""Installing a received store. After a crash at any step, the next start finds one complete store."""

import contextlib
import os
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from raftkv.lease import LeaseStore
from raftkv.mvcc import LmdbBackend, Store
from raftkv.pb import rpc_pb2
from raftkv.raft import ConfState, InstallSnapshot
from raftkv.replica import snapshot_files as snapshots
from raftkv.replica.log_retention import LogRetention
from raftkv.replica.snapshot_files import SnapshotReceiver, settle_at_start
from tests.unit.replica.stores import NEW, OLD, contents, copy_of, make_store, receive


class Died(BaseException):
    """Simulates the death of the process."""


@pytest.fixture
def directories(tmp_path: Path) -> tuple[Path, Path]:
    """Return the data directories of a leader, which is far ahead, and of a follower."""
    leader, follower = tmp_path / "leader", tmp_path / "follower"
    make_store(leader, NEW, 5)
    make_store(follower, OLD, 1)
    return leader, follower


def test_a_copy_has_the_metadata_of_its_own_index_and_leaves_no_files(directories: tuple[Path, Path]) -> None:
    copy = copy_of(directories[0])
    assert (copy.metadata.index, copy.metadata.term) == (NEW, 5)
    assert copy.metadata.conf_state == ConfState(voters=(1, 2))
    assert sorted(os.listdir(directories[0])) == ["snapshot.sending", "store"]
    assert os.listdir(directories[0] / "snapshot.sending") == []
    copy.close()


@pytest.mark.parametrize(
    "step",
    [
        "snapshot-receiving",
        "snapshot-received",
        "snapshot-aside",
        "loaded",
        "snapshot-recorded",
        "snapshot-moved",
        "snapshot-in-place",
    ],
)
def test_the_next_start_finds_one_complete_store_after_a_crash_at_any_step(
    directories: tuple[Path, Path], step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower = directories

    def die(name: str) -> None:
        if name == step:
            raise Died

    monkeypatch.setattr(snapshots, "failpoint", die)
    recorded = 0
    with contextlib.ExitStack() as process:
        process.enter_context(contextlib.suppress(Died))
        loaded = receive(follower, copy_of(leader)).keep()
        process.callback(loaded.store.backend.close)
        die("loaded")
        recorded = NEW
        loaded.move_into_place()
        pytest.fail(f"the installation has no step {step}")
    settle_at_start(str(follower), recorded)
    assert os.listdir(follower) == ["store"]
    assert contents(follower) == ((NEW, NEW - 1, {b"5"}) if recorded else (OLD, OLD - 1, {b"1"}))
    assert not settle_at_start(str(follower), recorded)


def test_a_store_that_does_not_match_its_message_is_refused(directories: tuple[Path, Path]) -> None:
    leader, follower = directories
    copy = copy_of(leader)
    receiver = receive(follower, copy)
    other = InstallSnapshot(1, 2, 5, snapshots.SnapshotMetadata(index=NEW + 1, term=5, conf_state=ConfState(voters=())))
    receiver.message = other
    with pytest.raises(ValueError, match="the snapshot corresponds to"):
        receiver.keep()
    receiver.discard()


def test_an_incomplete_store_is_refused(directories: tuple[Path, Path]) -> None:
    leader, follower = directories
    copy = copy_of(leader)
    receiver = SnapshotReceiver(str(follower), InstallSnapshot(1, 2, 5, copy.metadata))
    receiver.write(copy.read(0, copy.size_bytes // 2))
    with pytest.raises(lmdb.CorruptedError, match="is truncated"):
        receiver.keep()
    receiver.discard()


def test_a_received_store_replaces_the_running_one(directories: tuple[Path, Path]) -> None:
    leader, follower = directories
    loaded = receive(follower, copy_of(leader)).keep()
    backend = LmdbBackend(str(follower / "store"))
    store = Store(backend)
    leases = LeaseStore(store)
    loaded.move_into_place()
    store.replace(loaded.store)
    leases.replace(loaded.leases)
    backend.close()
    assert store.count((b"", None)) == NEW - 1
    assert store.revision == NEW
    assert set(leases.leases[9].keys or ()) == {b"k2"}
    store.put(rpc_pb2.PutRequest(key=b"after", value=b"5", lease=9))
    assert set(leases.leases[9].keys or ()) == {b"k2", b"after"}
    flush = store.begin_flush()
    assert flush is not None
    flush.write()
    store.backend.end_flush(flush)
    store.backend.close()
    assert contents(follower)[1] == NEW


class Log:
    """The parts of a Raft node that `LogRetention` uses."""

    def __init__(self, snapshot_index: int) -> None:
        self.log = SimpleNamespace(snapshot_index=snapshot_index)

    def snapshot_point(self, index: int, *, max_entries: int, max_bytes: int) -> snapshots.SnapshotMetadata:
        return snapshots.SnapshotMetadata(index=index - max_entries, term=1, conf_state=ConfState(voters=(1,)))


def point(retention: LogRetention, durable_index: int, *, disk_full: bool = False, sending: bool = False) -> int | None:
    found = retention.point(durable_index, disk_full=disk_full, sending=sending)
    return None if found is None else found.index


def retention_of(log: Log, snapshot_count: int) -> LogRetention:
    return LogRetention(log, snapshot_count=snapshot_count, catch_up_entries=5)  # type: ignore[arg-type]


def test_the_log_is_kept_for_slow_followers_and_during_a_snapshot_transfer() -> None:
    retention = retention_of(Log(100), 10)
    assert point(retention, 114) is None
    assert point(retention, 115) == 110
    # There are few entries, but they are large.
    assert point(retention, 108) is None
    retention.logged(1 << 30)
    assert point(retention, 108) == 103
    assert point(retention, 500, sending=True) is None
    retention.logged(1 << 30)
    assert point(retention, 500, sending=True) == 495
    # This flush belongs to a store that has been replaced by a snapshot.
    assert point(retention, 99) is None


def test_a_nearly_full_disk_keeps_only_the_entries_that_followers_need() -> None:
    retention = retention_of(Log(100), 1000)
    assert point(retention, 120) is None
    assert point(retention, 105, disk_full=True) is None
    assert point(retention, 120, disk_full=True) == 115
    assert point(retention, 120, disk_full=True, sending=True) is None
