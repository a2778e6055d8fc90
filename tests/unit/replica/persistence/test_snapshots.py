"""Installing a received store. After a crash at any step, the next start finds one complete store."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft import ConfState, InstallSnapshot
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.persistence import snapshot_files as snapshots
from raftkv.replica.persistence.snapshot_files import SnapshotReceiver
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.system import failpoints
from raftkv.system.disk import OsDisk
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_holding
from tests.support.builders.store_steps import apply_put, open_backend
from tests.support.replica.stores import NEW, OLD, contents, copy_of, generations, make_store, receive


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
    files = set(directories[0].rglob("*"))
    with copy_of(directories[0]) as copy:
        assert copy.metadata() == snapshots.SnapshotMetadata(index=NEW, term=5, conf_state=ConfState(voters=(1, 2)))
        assert set(directories[0].rglob("*")) == files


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

    monkeypatch.setattr(failpoints, "on_reached", die)
    recorded = 0
    with contextlib.ExitStack() as process:
        process.enter_context(contextlib.suppress(Died))
        current = process.enter_context(contextlib.closing(open_backend(follower / "store")))
        receiver = receive(current, leader)
        loaded = receiver.keep()
        process.callback(loaded.store.backend.close)
        die("loaded")
        recorded = NEW
        loaded.move_into_place(current)
        pytest.fail(f"the installation has no step {step}")
    monkeypatch.undo()
    for _ in range(2):
        with contextlib.closing(snapshots.open_backend(OsDisk(), str(follower / "store"), recorded)) as backend:
            backend.tidy()
        assert generations(follower) == {"manifest", "2" if recorded else "1"}
        assert contents(follower) == ((NEW, NEW - 1, {b"5"}) if recorded else (OLD, OLD - 1, {b"1"}))


@pytest.fixture
def current(directories: tuple[Path, Path]) -> Iterator[Backend]:
    """Return the open store of the follower."""
    with contextlib.closing(open_backend(directories[1] / "store")) as backend:
        yield backend


def test_a_store_that_does_not_match_its_message_is_refused(directories: tuple[Path, Path], current: Backend) -> None:
    leader, follower = directories
    receiver = receive(current, leader)
    other = InstallSnapshot(
        sender=1,
        to=2,
        term=5,
        metadata=snapshots.SnapshotMetadata(index=NEW + 1, term=5, conf_state=ConfState(voters=())),
    )
    receiver.message = other
    with pytest.raises(ValueError, match="the snapshot corresponds to"):
        receiver.keep()
    receiver.discard()
    assert generations(follower) == {"manifest", "1"}


def test_an_incomplete_store_is_refused(directories: tuple[Path, Path], current: Backend) -> None:
    leader, follower = directories
    with copy_of(leader) as copy:
        files = current.files
        receiver = SnapshotReceiver(
            files.disk,
            files.directory,
            files.generation + 1,
            InstallSnapshot(sender=1, to=2, term=5, metadata=copy.metadata()),
        )
        receiver.write(copy.read(copy.size_bytes // 2))
    with pytest.raises(ValueError, match="is incomplete"):
        receiver.keep()
    receiver.discard()
    assert generations(follower) == {"manifest", "1"}


def test_a_received_store_replaces_the_running_one(directories: tuple[Path, Path], current: Backend) -> None:
    leader, follower = directories
    loaded = receive(current, leader).keep()
    store = Store(current)
    leases = LeaseStore(store)
    loaded.move_into_place(current)
    store.replace(loaded.store)
    leases.replace(loaded.leases)
    current.remove()
    assert store.count((b"", None)) == NEW - 1
    assert store.revision == NEW
    assert set(leases.leases[9].keys or ()) == {b"k2"}
    apply_put(store, rpc_pb2.PutRequest(key=b"after", value=b"5", lease=9))
    assert set(leases.leases[9].keys or ()) == {b"k2", b"after"}
    store.flush()
    store.backend.close()
    assert contents(follower)[1] == NEW


class Log:
    """The parts of a Raft node that `LogRetention` uses."""

    def __init__(self, snapshot_index: int) -> None:
        self.log = SimpleNamespace(snapshot_index=snapshot_index, last_index=0, slice=lambda first, end: [])
        self.conf_state = ConfState(voters=(1, 2))

    def append(self, mib: int) -> None:
        """Let entries of 1 MiB follow the snapshot."""
        self.log.last_index = self.log.snapshot_index + mib
        self.log.slice = lambda first, end: [SimpleNamespace(data=bytes(1 << 20))] * (end - first)

    def snapshot_point(self, index: int, *, max_entries: int, max_bytes: int) -> snapshots.SnapshotMetadata:
        self.max_bytes = max_bytes
        return snapshots.SnapshotMetadata(index=index - max_entries, term=1, conf_state=ConfState(voters=(1,)))


def point(retention: LogRetention, durable_index: int, *, disk_full: bool = False, sending: bool = False) -> int | None:
    found = retention.point(durable_index, disk_full=disk_full, sending=sending)
    return None if found is None else found.index


def retention_of(log: Log, snapshot_count: int) -> LogRetention:
    return LogRetention(log, snapshot_count, 5, unlimited_holding(), spare_bytes=lambda: UNLIMITED)  # type: ignore[arg-type]


@pytest.mark.plain_python("replaces the Raft node")
def test_the_log_is_kept_for_slow_followers_and_during_a_snapshot_transfer() -> None:
    retention = retention_of(Log(100), 10)
    assert point(retention, 114) is None
    assert point(retention, 115) == 110
    # There are few entries, but they are large.
    retention = retention_of(Log(100), 10)
    assert point(retention, 108) is None
    retention.logged(1 << 30)
    assert point(retention, 108) == 103
    assert point(retention, 500, sending=True) is None
    retention.logged(1 << 30)
    assert point(retention, 500, sending=True) == 495
    # This flush belongs to a store that has been replaced by a snapshot.
    assert point(retention, 99) is None


@pytest.mark.plain_python("replaces the Raft node")
@pytest.mark.parametrize(("spare_mib", "kept_mib"), [(2, 4), (40, 10), (400, 32)])
def test_the_log_takes_at_most_half_of_the_spare_space(spare_mib: int, kept_mib: int) -> None:
    retention = retention_of(log := Log(100), 10)
    retention.spare_bytes = lambda: spare_mib << 20
    retention.logged((spare_mib << 20) - 1)
    assert point(retention, 500, sending=True) is None
    retention.logged(1)
    assert point(retention, 500, sending=True) == 495
    assert log.max_bytes == kept_mib << 20


@pytest.mark.plain_python("replaces the Raft node")
@pytest.mark.parametrize("left_mib", [0, 1, 8])
def test_entries_that_a_snapshot_or_a_conflict_has_removed_cause_no_further_flushes(left_mib: int) -> None:
    retention = retention_of(log := Log(100), 10)
    retention.spare_bytes = lambda: 2 << 20
    retention.logged(8 << 20)
    log.append(left_mib)
    assert retention.fills_disk()
    assert point(retention, 101) is None
    assert retention.fills_disk() == (left_mib == 8)
    assert retention.memory.size_bytes == left_mib << 20


@pytest.mark.plain_python("replaces the Raft node")
def test_the_entries_that_a_compaction_has_kept_are_no_growth() -> None:
    retention = retention_of(log := Log(100), 10)
    log.append(20)
    retention.spare_bytes = lambda: 2 << 20
    assert point(retention, 120) == 115
    assert point(retention, 120) is None
    assert not retention.fills_disk()


@pytest.mark.plain_python("replaces the Raft node")
def test_a_point_never_precedes_one_that_is_still_being_written() -> None:
    retention = retention_of(Log(100), 10)
    assert point(retention, 120) == 115
    assert point(retention, 119) is None
    assert point(retention, 121) == 116


@pytest.mark.plain_python("replaces the Raft node")
def test_a_nearly_full_disk_keeps_only_the_entries_that_followers_need() -> None:
    retention = retention_of(Log(100), 1000)
    assert point(retention, 120) is None
    assert point(retention, 105, disk_full=True) is None
    assert point(retention, 120, disk_full=True) == 115
    assert point(retention, 130, disk_full=True, sending=True) == 125


@pytest.mark.plain_python("replaces the Raft node")
def test_a_full_disk_shortens_even_a_log_of_few_entries() -> None:
    log = Log(100)
    point(retention_of(log, 1000), 102, disk_full=True)
    assert log.max_bytes == 4 << 20
