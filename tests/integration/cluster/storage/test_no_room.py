"""A store that does not fit on the disk of one member does not stop the puts of the others.

Guarantees: full-disks.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError
from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from tests.integration.cluster.http_pages import get, post
from tests.integration.cluster.store_files import flip_bit, flush, store_of
from tests.support.faults.small_disk import DISK_MIB, fill, mounted
from tests.support.programs.processes import Cluster, Process, cluster, first_index, wait_log
from tests.support.programs.zygote import raftctl
from tests.support.remedies import advised, wait_gone

FLAGS = ("--snapshot-count", "20", "--snapshot-catchup-entries", "5", "--auto-rejoin")
MIB = 1 << 20
KEYS = 24
VALUE = b"v" * (MIB // 2)
RAISED = "alarm NOSPACE of member"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mounted(tmp_path / "disk") as directory:
        yield directory


@pytest.fixture
def three(disk: Path, tmp_path: Path) -> Iterator[Cluster]:
    """A cluster with 12 MiB of values. Its second member is on the small disk, and has been stopped."""
    (tmp_path / "m1").symlink_to(disk, target_is_directory=True)
    with cluster(tmp_path, 3, *FLAGS) as running:
        small = running.members[1]
        with running.client() as client:
            for number in range(KEYS):
                client.put(f"k{number}", VALUE)
        flush(small)
        small.stop()
        with running.client() as client:
            last = client.admin.status().raft_index

            def compacted() -> bool:
                client.put("filler", "")
                return all(first_index(member) > last for member in running.serving_members())

            until(compacted, "the stopped member needs a snapshot", pause=0.02)
        yield running
        assert not [member for member in running.members if RAISED in member.log()]


def findings(running: Cluster) -> list[dict[str, Any]]:
    done = raftctl("doctor", "--endpoints", running.members[0].endpoint, "-w", "json", "--observe", "1s")
    found: list[dict[str, Any]] = json.loads(done.stdout)["findings"]
    return [one for one in found if one["members"] == [running.members[1].name]]


def advised_mib(running: Cluster) -> int:
    """Return the space that `doctor` says to free. No other finding may suggest another remedy."""
    (finding,) = [one for one in findings(running) if one["code"] not in ("slow-disk", "slow-link", "damaged")]
    assert (finding["code"], finding["severity"]) == ("no-room", "warning")
    return int(re.findall(r"Free (\d+) MiB", finding["advice"])[0])


def has_all_keys(member: Process) -> bool:
    with member.client(timeout=5.0) as client:
        return client.count("k") == KEYS


def accepts_puts(client: Client) -> bool:
    return client.put("more", "") > 0 and not client.admin.alarms()


def check_no_backup_and_no_write(running: Cluster, small: Process, file: Path) -> None:
    """With less than its reserve, it would answer a put with "database space exceeded", which clients take as final."""
    for path in ("/v3/kv/put", "/v3/lease/grant"):
        with pytest.raises(TimeoutError):
            post(small, path, {"TTL": 60} if "lease" in path else {"key": "YQ=="}, seconds=1.0)
    with small.client() as client, pytest.raises(ClientError, match="use another member"):
        client.put("k", "", timeout=2.0)
    with small.client() as client, pytest.raises(ClientError, match="save the snapshot from another member"):
        client.admin.save_snapshot(file)
    assert not file.exists()
    with running.leader().client() as client:
        client.admin.save_snapshot(file)


def test_a_snapshot_that_does_not_fit_is_refused_until_the_advised_space_is_freed(
    three: Cluster, disk: Path, tmp_path: Path
) -> None:
    small = three.members[1]
    fill(disk, 40 * MIB)
    small.start()
    wait_log(small, "the disk has no room for a snapshot")
    check_no_backup_and_no_write(three, small, tmp_path / "backup.db")
    with three.client(small) as client:
        assert accepts_puts(client)
        until(lambda: "no room for a snapshot" in get(small, "/readyz?verbose")[1], "/readyz has the reason")
        advised(three.endpoints, "no-room", Remedy.FREE_MISSING)
        # Otherwise every third call of a client with all endpoints would time out.
        assert "raftkv_draining_clients 1" in get(small, "/metrics")[1]
        os.truncate(disk / "ballast", (disk / "ballast").stat().st_size - advised_mib(three) * MIB)
        until(lambda: has_all_keys(small), "the member catches up")
        assert accepts_puts(client)
    assert 'raftkv_disk_missing_bytes{purpose="snapshot"} 0' in get(small, "/metrics")[1]


@pytest.mark.parametrize("free_mib", [135, pytest.param(5, marks=pytest.mark.soak)])
def test_a_rejoining_member_deletes_its_old_files_to_make_room(three: Cluster, disk: Path, free_mib: int) -> None:
    """With 135 MiB the new log fits, but the disk is low on space. With 5 MiB, not even the log fits."""
    small, former = three.members[1], three.members[1].member_id
    flip_bit(min((small.data / "member/wal").glob("*.wal")), 2 * MIB)
    fill(disk, free_mib * MIB)
    small.start()
    wait_log(small, "their space is needed")
    if free_mib < 100:
        wait_log(small, "the disk has no room for a snapshot")
        # The new log is small, so the reserve is still free.
        fill(disk, 17 * MIB)
        wait_log(small, "this learner receives no data")
        assert advised_mib(three)
        (disk / "ballast").unlink()
    until(lambda: has_all_keys(small), "the member is promoted")
    with three.client() as client:
        assert former not in [member.id for member in client.admin.members(linearizable=True)]
        assert accepts_puts(client)
    assert [path.name for path in (small.data / "member/quarantine/0001-lost").iterdir()] == ["reason.txt"]


def test_a_joining_member_names_the_space_that_it_lacks(three: Cluster, disk: Path) -> None:
    small = three.members[1]
    shutil.rmtree(small.data / "member")
    fill(disk, 75 * MIB)
    small.start()
    wait_log(small, "the disk has no room for a snapshot")
    until(lambda: re.search("is joining.*no room for a snapshot", get(small, "/readyz")[1]), "/readyz has the reason")


def test_a_repair_that_does_not_fit_waits_until_the_disk_is_enlarged(three: Cluster, disk: Path) -> None:
    small = three.members[1]
    flip_bit(store_of(small) / MANIFEST, 30)
    fill(disk, 70 * MIB)
    small.start()
    wait_log(small, "the disk has no room for a repair")
    with three.client(small) as client:
        assert accepts_puts(client)
    subprocess.run(["mount", "-o", f"remount,size={DISK_MIB + advised_mib(three)}m", str(disk)], check=True)
    until(lambda: has_all_keys(small), "the member is repaired")


@pytest.mark.soak
def test_a_disk_of_the_planned_size_has_room(three: Cluster, disk: Path) -> None:
    small = three.members[1]
    fill(disk, 70 * MIB)
    small.start()
    (gib,) = re.findall(r"which is ([\d.]+) GiB", advised(three.endpoints, "no-room", Remedy.PLAN_DISK)["advice"])
    subprocess.run(["mount", "-o", f"remount,size={float(gib) * 1024:.0f}m", str(disk)], check=True)
    until(lambda: has_all_keys(small), "the member catches up")
    wait_gone(three.endpoints, "no-room")
