"""How a start changes the log: to continue from the store after a lost tail, or to force a new cluster."""

import contextlib
import errno
import random
from pathlib import Path

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.state_machine import set_applied_position
from raftkv.server.config.flags import parse
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import check_store_follows, continue_from_store, force_new_cluster
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Backend, StoreDamaged
from raftkv.store.mvcc import Store
from raftkv.store.wal import LoggedEntry, LoggedSnapshot, LoggedState, Wal, WalContents, WalError
from raftkv.system.disk import OsDisk

SEGMENT_BYTES = 4096


def test_committed_entries_stay_if_the_store_ends_with_a_removed_segment_and_with_its_term(tmp_path: Path) -> None:
    disk, directory = OsDisk(), str(tmp_path / "wal")
    with contextlib.closing(Wal.create(disk, directory, b"member", SEGMENT_BYTES)) as wal:
        for index in (1, 2):
            wal.write([wal.encode((index, 0, index), [Entry(index, index, EntryKind.NORMAL, b"x" * 3000)])])
        (last,) = sorted(Path(directory).glob("*.wal"))[1:]
        without_snapshot = last.read_bytes()
        wal.write([wal.encode(None, (), snapshot=(1, 1, b""))])
        wal.release(1)
    last.write_bytes(without_snapshot)
    with contextlib.closing(Backend(str(tmp_path / "store"))) as backend:
        store = Store(backend)
        set_applied_position(store, 1, 1)
        for _ in range(2):
            wal, contents = Wal.open(disk, directory, SEGMENT_BYTES)
            with contextlib.closing(wal):
                wal.repair()
                continue_from_store(wal, contents, store)
            assert contents.recovering
            assert (contents.snapshot[:2], [entry[:2] for entry in contents.entries]) == ((1, 1), [(2, 2)])


def test_a_recovery_does_not_excuse_a_store_that_contradicts_a_committed_entry(tmp_path: Path) -> None:
    entries = [LoggedEntry(term=1, index=index, kind=0, data=b"") for index in (1, 2, 3)]
    contents = WalContents(
        Identity(cluster_id=1, member_id=2, cluster_token="token").encode(),
        LoggedState(term=2, voted_for=0, commit=1),
        entries,
        recovering=True,
    )
    with contextlib.closing(Backend(str(tmp_path))) as backend:
        store = Store(backend)
        set_applied_position(store, 2, 2)
        check_store_follows(DataDir(str(tmp_path)), store, contents)
        contents.hard_state = LoggedState(term=2, voted_for=0, commit=2)
        with pytest.raises(DataLost, match="contains entry 2 of term 2"):
            check_store_follows(DataDir(str(tmp_path)), store, contents)


@pytest.mark.parametrize("recovering", [False, True])
def test_an_older_store_that_ends_before_the_log_begins_is_damaged(tmp_path: Path, recovering: bool) -> None:
    contents = WalContents(
        b"",
        LoggedState(term=1, voted_for=0, commit=6),
        [LoggedEntry(term=1, index=6, kind=0, data=b"")],
        snapshot=LoggedSnapshot(index=5, term=1, conf_state=b""),
        recovering=recovering,
    )
    with contextlib.closing(Backend(str(tmp_path))) as backend:
        store = Store(backend)
        set_applied_position(store, 5, 1)
        check_store_follows(DataDir(str(tmp_path)), store, contents)
        set_applied_position(store, 4, 1)
        with pytest.raises(StoreDamaged, match="up to 4, but the log begins after 5"):
            check_store_follows(DataDir(str(tmp_path)), store, contents)


@pytest.mark.parametrize("applied", [5, 7])
def test_an_older_store_is_damaged_if_only_the_commit_index_shows_what_the_log_has_released(
    tmp_path: Path, applied: int
) -> None:
    contents = WalContents(
        b"",
        LoggedState(term=1, voted_for=0, commit=8),
        snapshot=LoggedSnapshot(index=5, term=1, conf_state=b""),
        recovering=True,
    )
    with contextlib.closing(Backend(str(tmp_path))) as backend:
        store = Store(backend)
        set_applied_position(store, 8, 1)
        check_store_follows(DataDir(str(tmp_path)), store, contents)
        set_applied_position(store, applied, 1)
        with pytest.raises(StoreDamaged, match=f"up to {applied}, but the log begins after 8"):
            check_store_follows(DataDir(str(tmp_path)), store, contents)


def test_a_log_that_could_not_continue_from_the_store_does_so_once_the_disk_has_room() -> None:
    disk, store = FaultyDisk(), Store(Backend())
    with contextlib.closing(Wal.create(disk, "/wal", b"member", SEGMENT_BYTES)) as created:
        created.write([created.encode((1, 0, 0), ())])
    set_applied_position(store, 5, 1)

    def start(*, full: bool) -> None:
        wal, contents = Wal.open(disk, "/wal", SEGMENT_BYTES)
        with contextlib.closing(wal):
            wal.repair()
            contents.recovering = True
            if full:
                disk.fail("write", errno.ENOSPC)
            continue_from_store(wal, contents, store)

    with pytest.raises(WalError):
        start(full=True)
    start(full=False)
    assert Wal.open(disk, "/wal", SEGMENT_BYTES)[1].snapshot[:2] == (5, 1)


def test_a_new_cluster_that_could_not_be_forced_can_be_once_the_disk_has_room() -> None:
    disk = FaultyDisk()
    Wal.create(disk, "/wal", Identity(cluster_id=1, member_id=1, cluster_token="").encode(), SEGMENT_BYTES).close()

    def start(*, full: bool) -> str:
        wal, contents = Wal.open(disk, "/wal", SEGMENT_BYTES)
        with contextlib.closing(wal):
            wal.repair()
            if full:
                disk.fail("write", errno.ENOSPC)
            force_new_cluster(parse([], {}), wal, contents, random.Random())
        assert Wal.open(disk, "/wal", SEGMENT_BYTES)[1].identity == contents.identity
        return Identity.decode(contents.identity).history

    with pytest.raises(WalError):
        start(full=True)
    first = start(full=False)
    assert first.startswith("forced-")
    assert start(full=False) != first
