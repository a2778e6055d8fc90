"""raftctl replaces etcdutl: the same commands on the same files give the same output, and the same clusters."""

import contextlib
import json
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import pytest

from raftkv import ETCD_API_VERSION, errors
from raftkv.client import Client
from raftkv.client.rpcs import HASH_KV
from raftkv.pb import rpc_pb2
from raftkv.server.datadir.offline import hash_offline
from raftkv.store.mvcc import Store
from raftkv.testing import Program
from tests.support.builders.restoring import all_keys, restore_flags, restored
from tests.support.builders.store_steps import open_backend
from tests.support.programs.etcd_programs import find, required, run, serving
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.raftctl import run as run_program
from tests.support.programs.zygote import raftctl

BUMP = ("--bump-revision", "1000", "--mark-compacted")


def ours(*arguments: str | Path) -> bytes:
    done = raftctl(*map(str, arguments))
    assert done.status == 0, done.stderr
    return done.stdout


def save(client: Client, path: Path) -> Path:
    client.admin.save_snapshot(path)
    return path


def status(path: Path) -> tuple[int, int]:
    found = json.loads(ours("snapshot", "status", path, "-w", "json"))
    return found["revision"], found["totalKey"]


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of raftkv at revision 100, with 10 keys and 5 deleted ones."""
    directory = tmp_path_factory.mktemp("backup")
    with cluster(directory, 1) as running, running.client() as client:
        for number in range(94):
            client.put(f"key{number % 15}", str(number))
        for number in range(5):
            client.delete(f"key{number}")
        client.admin.compact(50, physical=True)
        return save(client, directory / "backup.db")


def test_the_status_counts_the_keys_that_exist(backup: Path) -> None:
    assert status(backup) == (100, 10)


@required
@pytest.mark.parametrize("form", ["simple", "json", "fields", "table"])
def test_status_and_hashkv_print_what_etcdutl_prints(backup: Path, tmp_path: Path, form: str) -> None:
    for command in (("snapshot", "status"), ("hashkv",), ("hashkv", "--rev", "70")):
        # etcdutl hashkv writes to its file.
        copy = shutil.copy(backup, tmp_path / "copy.db")
        assert ours(*command, backup, "-w", form) == run("etcdutl", *command, copy, "-w", form)


def hashes_while_changing(client: Client, directory: Path) -> list[tuple[object, ...]]:
    """Change and compact a restored cluster. Return its hash and the status of a backup after each step."""

    def observe() -> tuple[object, ...]:
        found = client.call(HASH_KV, rpc_pb2.HashKVRequest())
        return found.hash, found.hash_revision, *status(save(client, directory / "step.db"))

    client.put("key7", "after the restore")
    seen = [observe()]
    client.admin.compact(client.put("new", "1"), physical=True)
    client.put("new", "2")
    seen.append(observe())
    # The hash of a store without keys is a special case, unless its revision was bumped.
    client.delete(prefix="")
    seen.append(observe())
    client.put("last", "1")
    return seen


@required
def test_bumped_revisions_give_the_same_hashes_and_backups_as_in_etcd(backup: Path, tmp_path: Path) -> None:
    source = backup
    for name in ("first", "second"):
        directory = tmp_path / name
        directory.mkdir()
        etcd = Cluster(directory, 1)
        run("etcdutl", "snapshot", "restore", source, *restore_flags(etcd, 0), *BUMP)
        # etcd has not compacted this file yet.
        unstarted = shutil.copy(etcd.members[0].data / "member/snap/db", directory / "unstarted.db")
        assert ours("hashkv", unstarted) == run("etcdutl", "hashkv", unstarted)
        with etcd, serving(etcd.members[0]), etcd.members[0].client() as client:
            revision = client.admin.status().revision
            expected = hashes_while_changing(client, directory)
            last = client.call(HASH_KV, rpc_pb2.HashKVRequest()).hash
            following = save(client, directory / "etcd.db")
        with restored(directory / "raftkv", 1, source, *BUMP) as running, running.client() as client:
            assert status(save(client, directory / "fresh.db"))[0] == revision
            assert hashes_while_changing(client, directory) == expected
        with restored(directory / "imported", 1, following) as running, running.client() as client:
            assert client.call(HASH_KV, rpc_pb2.HashKVRequest()).hash == last
        source = following


@required
@pytest.mark.parametrize("writes", [0, 2])
def test_a_gap_keeps_etcds_hash_and_survives_a_stay_in_etcd(backup: Path, tmp_path: Path, writes: int) -> None:
    end, etcd = 100 + 10**9, Cluster(tmp_path, 1)
    before = int(run("etcdutl", "hashkv", shutil.copy(backup, tmp_path / "copy.db")).split(b",")[0])
    with restored(tmp_path / "first", 1, backup) as running, running.client() as client:
        assert client.admin.hash_keys().hash == client.admin.hash_keys(revision=100).hash == before
        for number in range(writes):
            client.put("new", str(number))
        keys, hashed = all_keys(client), client.admin.hash_keys().hash
        run("etcdutl", "snapshot", "restore", save(client, tmp_path / "gap.db"), *restore_flags(etcd, 0))
    with etcd, serving(etcd.members[0]), etcd.members[0].client() as client:
        assert (all_keys(client), client.admin.status().revision) == (keys, end + writes)
        assert client.admin.hash_keys(revision=end + writes if writes else 100).hash == hashed
        assert client.put("new", "in etcd") == end + writes + 1
        keys, back = all_keys(client), save(client, tmp_path / "back.db")
    with restored(tmp_path / "second", 1, back, "--bump-revision", "0") as running, running.client() as client:
        assert all_keys(client) == keys
        with pytest.raises(errors.Compacted):
            all_keys(client, 101)


@pytest.mark.parametrize("program", [pytest.param(find("etcd"), marks=required), shutil.which("etcd")])
def test_the_database_of_a_crashed_etcd_is_refused_until_it_has_all_writes(tmp_path: Path, program: str | None) -> None:
    if program is None:
        pytest.skip("etcd is not installed")
    with Cluster(tmp_path / "etcd", 1, "--backend-batch-interval=1h", program=Program([program])) as etcd:
        (member,), new = etcd.members, tmp_path / "new"
        database = member.data / "member/snap/db"
        etcd.start()
        with member.client() as client:
            for number in range(30):
                client.put(str(number), "v" * number)
        member.kill()
        done = raftctl("snapshot", "restore", str(database), "--skip-hash-check", "--data-dir", str(new))
        assert (done.status, "lacks writes that only etcd's log has" in done.stderr, new.exists()) == (1, True, False)
        ours("snapshot", "restore", shutil.copy(database, tmp_path), "--skip-hash-check", "--data-dir", new)
        etcd.start()
        member.signal(signal.SIGTERM)
        member.wait()
    with restored(tmp_path, 1, database, "--skip-hash-check") as running, running.client() as client:
        assert client.count() == 30


def test_a_stopped_member_is_defragmented_and_hashed(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        member = running.members[0]
        store = member.data / "member/store"
        with member.client() as client:
            for number in range(100):
                revision = client.put(f"key{number % 5}", bytes(50_000))
            keys = all_keys(client)
        refused = raftctl("defrag", "--data-dir", str(member.data))
        assert (refused.status, "is in use by" in refused.stderr) == (1, True)
        member.stop()
        # A running member would reclaim the space by itself. This one has stopped in the middle of a compaction.
        with contextlib.closing(open_backend(store)) as backend:
            stopped = Store(backend)
            stopped.compact(revision)
            stopped.flush()
        if os.geteuid() == 0:
            # This user cannot enter the parent directories, as with a volume of Docker.
            for path in (store, *store.iterdir()):
                os.chown(path, 2379, 2379)
        size, access = size_and_access(store)
        assert ours("defrag", "--data-dir", member.data, "--timeout", "5s") == b""
        assert size_and_access(store)[0] < size / 4
        assert size_and_access(store)[1] == access
        hashed = ours("hashkv", member.data)
        running.start()
        with member.client() as client:
            assert all_keys(client) == keys
            assert hashed == f"{client.call(HASH_KV, rpc_pb2.HashKVRequest()).hash}, {revision}, {revision}\n".encode()


def size_and_access(store: Path) -> tuple[int, set[tuple[int, int, int]]]:
    """Return the total size of the files in a directory, and their distinct owners, groups and modes."""
    files = [path.stat() for path in store.iterdir()]
    return sum(file.st_size for file in files), {(file.st_uid, file.st_gid, file.st_mode) for file in files}


def test_a_snapshot_is_hashed_in_a_temporary_directory(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert hash_offline(str(backup))[1:] == (100, 50)
    full = run_program(
        [sys.executable, "-m", "raftctl", "hashkv", str(backup)],
        TMPDIR=str(tmp_path),
        RAFTKV_FAILPOINTS="store-create=enospc",
    )
    assert full.status == 1
    assert "no space left on device: set TMPDIR" in full.stderr
    assert list(tmp_path.iterdir()) == []


def test_other_directories_are_not_defragmented(tmp_path: Path) -> None:
    for path in (tmp_path, tmp_path / "missing", ""):
        done = raftctl("defrag", "--data-dir", str(path))
        assert (done.status, "is not a data directory of raftkv" in done.stderr) == (1, True)
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "member/snap").mkdir(parents=True)
    assert "use etcd's own etcdutl" in raftctl("defrag", "--data-dir", str(tmp_path)).stderr


def test_a_link_named_etcdutl_runs_the_commands_of_scripts(backup: Path, tmp_path: Path) -> None:
    etcdutl, data = tmp_path / "etcdutl", str(tmp_path / "data")
    etcdutl.symlink_to(Path(sys.executable).with_name("raftctl"))
    assert run_program([str(etcdutl), "version"]).stdout.startswith(f"etcdutl version: {ETCD_API_VERSION}\n".encode())
    restore = ("snapshot", "restore", str(backup), "--data-dir", data, "--wal-dir", f"{data}/wal")
    tuning = ("--initial-memory-map-size", "1000000", "--timeout", "5s")
    for command in ((*restore, *tuning), ("defrag", "--data-dir", data)):
        assert run_program([str(etcdutl), *command]).status == 0
    assert "--data-dir is required" in run_program([str(etcdutl), "defrag"]).stderr
