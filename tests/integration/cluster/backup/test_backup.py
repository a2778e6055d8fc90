"""Backups: saved during writes, verified, and inspected."""

import json
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv import ETCD_API_VERSION
from tests.integration.cluster.store_files import wait_tidy
from tests.support.builders.restoring import history_of
from tests.support.programs import raftctl as programs
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS, Cluster, cluster
from tests.support.programs.raftctl import Result


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A member with 400 revisions of 10 kB values, most of them compacted, and some later deletions."""
    with cluster(tmp_path_factory.mktemp("cluster"), 1) as running:
        with running.client() as client:
            for number in range(400):
                client.put(f"key{number % 40}", bytes([number % 256]) * 10_000)
            client.admin.compact(300, physical=True)
            client.delete(prefix="key1")
        yield running


def run(*arguments: str) -> Result:
    return raftctl("--command-timeout", "60s", *arguments)


def test_a_backup_contains_the_history_of_the_member(one: Cluster, tmp_path: Path) -> None:
    path = str(tmp_path / "s.db")
    with one.client() as client:
        expected = client.admin.hash_keys()
    saved = run("--endpoints", one.endpoints, "snapshot", "save", path)
    assert saved.stdout == f"Snapshot saved at {path}\nServer version {ETCD_API_VERSION}\n".encode(), saved.stderr
    assert history_of(tmp_path / "s.db") == (expected.hash, expected.revision)
    status = json.loads(run("snapshot", "status", path, "-w", "json").stdout)
    assert status["revision"] == expected.revision
    assert status["totalSize"] + 32 == (tmp_path / "s.db").stat().st_size
    assert (tmp_path / "s.db").stat().st_mode & 0o777 == 0o600
    assert [entry.name for entry in tmp_path.iterdir()] == ["s.db"]
    # No temporary file is left in the member's directory either.
    wait_tidy(one.members[0])


def test_a_backup_during_writes_is_consistent(one: Cluster, tmp_path: Path) -> None:
    stop = threading.Event()

    def write() -> None:
        with one.client() as client:
            while not stop.is_set():
                client.put("busy", "x")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        path = str(tmp_path / "s.db")
        assert run("--endpoints", one.endpoints, "snapshot", "save", path).status == 0
    finally:
        stop.set()
        writer.join()
    found, revision = history_of(tmp_path / "s.db")
    with one.client() as client:
        assert client.admin.hash_keys(revision=revision).hash == found


DAMAGES: list[Callable[[bytes], bytes]] = [
    lambda data: data[:-1],
    lambda data: data[:5000] + bytes([data[5000] ^ 1]) + data[5001:],
    lambda data: b"",
]


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_backup_is_detected(one: Cluster, tmp_path: Path, damage: Callable[[bytes], bytes]) -> None:
    path = tmp_path / "s.db"
    run("--endpoints", one.endpoints, "snapshot", "save", str(path))
    path.write_bytes(damage(path.read_bytes()))
    done = run("snapshot", "status", str(path))
    assert done.status == 1
    assert "damaged, incomplete or not a snapshot" in done.stderr


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_etcdctl_saves_the_same_backup(one: Cluster, tmp_path: Path) -> None:
    ours, theirs = (str(tmp_path / name) for name in ("ours", "theirs"))
    etcdctl = ["etcdctl", "--command-timeout", "60s", "--endpoints", one.endpoints]
    assert programs.run([*etcdctl, "snapshot", "save", theirs], ETCDCTL_API="3").status == 0
    run("--endpoints", one.endpoints, "snapshot", "save", ours)
    outputs = [run("snapshot", "status", path, "-w", form) for path in (ours, theirs) for form in ("json", "table")]
    assert [one.stdout for one in outputs[:2]] == [one.stdout for one in outputs[2:]]
    assert all(one.status == 0 for one in outputs)


def test_a_failed_backup_leaves_no_file(tmp_path: Path) -> None:
    done = run("--endpoints", "127.0.0.1:1", "--command-timeout", "300ms", "snapshot", "save", str(tmp_path / "s.db"))
    assert done.status == 5
    assert list(tmp_path.iterdir()) == []


def test_a_backup_of_a_follower_that_lags_has_every_acknowledged_write(tmp_path: Path) -> None:
    path = tmp_path / "s.db"
    with ForkingCluster(3) as running:
        leader = running.leader()
        follower = next(member for member in running.members if member is not leader)
        with leader.client(timeout=CALL_SECONDS) as writer, follower.client(timeout=CALL_SECONDS) as reader:
            reader.get("k")
            running.delay(0.3, leader, follower)
            written = writer.put("k", "v")
            snapshot = reader.admin.save_snapshot(path)
    assert history_of(path)[1] == written
    assert not snapshot.may_be_stale
