"""Data directories on a file server.

Two bindfs mounts of one directory stand for two machines: the kernel takes them for different file systems, and only
what it passes to the FUSE server reaches the other one. Like NFS 3, they have no fallocate.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.system.disk import OsDisk
from tests.integration.cluster.store_files import contents
from tests.support.builders.restoring import raftctl
from tests.support.faults.file_server import mounted
from tests.support.programs.processes import Cluster

ELSEWHERE = "is in use by another process, perhaps on another machine"


@pytest.fixture
def share(tmp_path: Path) -> Path:
    (tmp_path / "share").mkdir()
    return tmp_path / "share"


@pytest.fixture
def machines(share: Path, tmp_path: Path) -> Iterator[tuple[Path, Path]]:
    with mounted(share, tmp_path / "here") as here, mounted(share, tmp_path / "there") as there:
        yield here, there


def test_another_machine_can_use_the_directory_only_after_the_member_has_ended(
    machines: tuple[Path, Path], tmp_path: Path
) -> None:
    here, there = (str(machine / "data") for machine in machines)
    with Cluster(tmp_path / "first", 1) as first, Cluster(tmp_path / "second", 1) as second:
        owner, intruder = first.members[0], second.members[0]
        owner.set_flag("--data-dir", here)
        intruder.set_flag("--data-dir", there)
        first.start()
        intruder.start()
        assert intruder.wait() == 1
        assert f"{there} {ELSEWHERE}: stop it" in intruder.log()
        offline = raftctl("defrag", "--data-dir", there)
        assert offline.returncode != 0
        assert ELSEWHERE in offline.stderr.decode()
        with first.client() as client:
            client.put("key", "value")

        owner.kill()
        owner.set_flag("--data-dir", there)
        first.start()
        with first.client() as client:
            assert client.get("key").value == b"value"


def test_readers_admit_each_other_but_no_writer(machines: tuple[Path, Path], share: Path, tmp_path: Path) -> None:
    (share / "member/wal").mkdir(parents=True)
    (share / "member/lock").touch()
    before = contents(share)
    with mounted(share, tmp_path / "read-only", "-r") as place, contextlib.closing(DataDir(str(place))) as one:
        one.lock(read_only=True)
        with contextlib.closing(DataDir(str(machines[1]))) as other:
            other.lock(read_only=True)
        with pytest.raises(StartError, match=ELSEWHERE):
            DataDir(str(machines[0])).lock()
    assert contents(share) == before


def test_a_file_system_without_fallocate_gets_no_write_for_each_block(machines: tuple[Path, Path], share: Path) -> None:
    OsDisk().create(str(machines[0] / "segment"), 4 << 20).close()
    status = os.stat(share / "segment")
    assert (status.st_size, status.st_blocks) == (4 << 20, 0)


def test_other_file_systems_allocate_the_space(tmp_path: Path) -> None:
    OsDisk().create(str(tmp_path / "segment"), 4 << 20).close()
    assert os.stat(tmp_path / "segment").st_blocks * 512 >= 4 << 20


def test_a_removed_file_that_is_still_open_is_not_listed(machines: tuple[Path, Path]) -> None:
    disk, directory = OsDisk(), machines[0] / "member"
    directory.mkdir()
    with contextlib.closing(disk.create(str(directory / "segment"), 1)):
        disk.remove(str(directory / "segment"))
        assert len(os.listdir(directory)) == 1, "the server keeps it under another name"
        assert disk.list(str(directory)) == []
        with contextlib.closing(DataDir(str(machines[0]))) as data_dir:
            data_dir.lock()
            assert data_dir.was_empty
