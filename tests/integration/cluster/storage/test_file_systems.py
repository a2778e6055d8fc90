"""What a member assumes about system calls, on each kind of file system that Linux can mount here."""

import contextlib
import errno
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.system.disk import OsDisk
from raftkv.testing import until
from tests.support.programs.processes import Cluster

MIB = 1 << 20
ON_DEVICES = ("ext4", "xfs", "btrfs")


@contextlib.contextmanager
def mounted(kind: str, directory: Path) -> Iterator[Path]:
    place, source, options = directory / "mount", "none", "size=0,nr_inodes=0"
    place.mkdir()
    if kind in ON_DEVICES:
        # By itself, btrfs now counts removed files as free only after the test has timed out.
        source, options = str(directory / "image"), "loop,commit=3600" if kind == "btrfs" else "loop"
        with open(source, "wb") as image:
            image.truncate(400 * MIB)
        subprocess.run([f"mkfs.{kind}", "-q", source], check=True, capture_output=True)
    elif kind == "overlay":
        for layer in ("lower/data/member", "upper", "work"):
            (directory / layer).mkdir(0o700, parents=True)
        (directory / "lower/data/member/lock").touch()
        options = ",".join(f"{layer}dir={directory / layer}" for layer in ("lower", "upper", "work"))
    done = subprocess.run(["mount", "-t", kind, "-o", options, source, place], capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"not permitted here: {done.stderr.decode().strip()}")
    try:
        yield place
    finally:
        subprocess.run(["umount", "-l", place], check=True)
        (directory / "image").unlink(missing_ok=True)


@pytest.mark.parametrize("kind", [*ON_DEVICES, "overlay", "tmpfs"])
def test_a_member_serves_holds_its_lock_and_survives_a_kill(kind, tmp_path) -> None:
    with mounted(kind, tmp_path) as place, Cluster(tmp_path / "cluster", 1) as cluster:
        member = cluster.members[0]
        member.set_flag("--data-dir", str(place / "data"))
        cluster.start()
        with cluster.client() as client:
            client.put("key", bytes(MIB))
        with (
            contextlib.closing(DataDir(str(place / "data"))) as second,
            pytest.raises(StartError, match=f"is in use by process {member.pid}:"),
        ):
            second.lock()
        member.kill()
        # macOS adds such files to a copy.
        for path in list((place / "data/member").glob("*/*")):
            path.with_name(f"._{path.name}").write_bytes(b"\0\5\26\7")
        cluster.start()
        with cluster.client() as client:
            assert client.get("key").value == bytes(MIB)


@pytest.mark.parametrize("kind", ON_DEVICES)
def test_a_failed_allocation_and_a_removed_file_keep_no_space(kind, tmp_path) -> None:
    disk = OsDisk()
    with mounted(kind, tmp_path) as place:
        free, path = disk.free_bytes(str(place)), str(place / "file")
        with contextlib.closing(disk.create(path, 64 * MIB)) as file:
            file.write(0, b"kept")
            file.sync()
            with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
                file.grow(1024 * MIB)
            assert (file.size(), file.read(0, 4)) == (64 * MIB, b"kept")
            assert disk.free_bytes(str(place)) > free - 70 * MIB
        disk.remove(path)
        disk.release_space(str(place))
        until(lambda: disk.free_bytes(str(place)) > free - 6 * MIB, "the space is free")
