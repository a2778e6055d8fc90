"""The disk faults do what the tests of power failures rely on."""

import contextlib
import subprocess
from pathlib import Path

import pytest

from tests.integration.partition.disks import Ext4
from tests.support.faults.syncs import NotPermitted


def test_a_stopped_file_system_returns_although_another_mount_namespace_holds_it(tmp_path: Path) -> None:
    try:
        disk = Ext4(tmp_path)
    except NotPermitted as error:
        pytest.skip(f"not permitted here: {error}")
    holder, pipe = ("unshare", "--mount", "sh", "-c", "echo ready && cat"), subprocess.PIPE
    with contextlib.closing(disk), subprocess.Popen(holder, stdin=pipe, stdout=pipe) as other:
        assert other.stdout.readline() == b"ready\n"
        (disk.place / "before").write_text("synced")
        disk.sync()
        disk.shut_down()
        disk.remount()
        assert (disk.place / "before").read_text() == "synced"
        (disk.place / "after").write_text("writable")
