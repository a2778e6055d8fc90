"""Restoring a backup to a cluster with raftctl.

Guarantees: exact-restores.
"""

import shlex
import time
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.client import Client, Put, WatchCompacted
from tests.support.builders.restoring import all_keys, changes, raftctl, restore_flags, restored
from tests.support.membership import add
from tests.support.programs import in_process
from tests.support.programs.processes import Cluster, cluster, wait_log
from tests.support.terminal import FULL_BAR, run_on_terminal

KEYS = 2_000
LARGE = 100_000
LEASE = 77
SKIPPED = 10**9


class Saved:
    """A backup, and the state of its member when it was taken."""

    def __init__(self, directory: Path, keys: int) -> None:
        self.file = directory / "backup.db"
        with cluster(directory, 1) as running, running.client() as client:
            self._fill(running, client, keys)

    def _fill(self, running: Cluster, client: Client, keys: int) -> None:
        fill(client, keys)
        self.revision = client.admin.status().revision
        self.compacted = self.revision - 60
        client.admin.compact(self.compacted, physical=True)
        self.keys = all_keys(client)
        self.before = all_keys(client, self.compacted)
        stored = changes(client, self.compacted, self.revision)
        self.events = [replace(one, previous=None) if one.revision == self.compacted else one for one in stored]
        """The events that a snapshot holds. Like etcd's, it lacks what the compacted revision has replaced."""
        self.hash = client.admin.hash_keys().hash
        self.cluster_id = client.admin.status().cluster_id
        done = raftctl("--endpoints", running.endpoints, "snapshot", "save", str(self.file))
        assert done.returncode == 0, done.stderr
        self.attached = client.lease_info(LEASE, keys=True).keys


def fill(client: Client, keys: int) -> None:
    client.lease(5_000, lease_id=LEASE)
    for first in range(0, keys, 100):
        client.txn(then=[Put(b"/k/%06d" % key, b"value %d" % key) for key in range(first, first + 100)])
    for key in range(0, 300, 3):
        client.put(b"/k/%06d" % key, "again", lease=LEASE if key % 2 else 0)
        if key % 9 == 0:
            client.delete(b"/k/%06d" % key)


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Saved:
    return Saved(tmp_path_factory.mktemp("saved"), KEYS)


def check(running: Cluster, saved: Saved) -> None:
    """Check that every member has all the saved data, and that the cluster accepts writes."""
    members = set()
    for member in running.members:
        with member.client() as client:
            assert all_keys(client) == saved.keys
            assert all_keys(client, saved.compacted) == saved.before
            assert changes(client, saved.compacted, saved.revision) == saved.events
            assert client.admin.hash_keys().hash == saved.hash
            found = client.lease_info(LEASE, keys=True)
            assert (found.ttl, found.keys) == (5_000, saved.attached)
            assert found.remaining > 0
            status = client.admin.status()
            assert status.cluster_id != saved.cluster_id
            members.add(status.member_id)
    assert len(members) == len(running.members)
    with running.client() as client:
        assert client.put("/k/000001", "after") == saved.revision + SKIPPED + 1
        kv = client.get("/k/000001")
        assert kv is not None
        assert (kv.version, kv.value) == (2, b"after")


def test_a_directory_is_refused_and_the_suggested_salvage_keeps_every_write(tmp_path: Path) -> None:
    """After a crash, the latest writes are only in the log."""
    with cluster(tmp_path / "it's old", 1) as running, running.client() as client:
        for number in range(30):
            client.put(f"key{number}", "v")
        expected, data = all_keys(client), running.members[0].data
        running.kill()
    commands = set()
    for source in (data, data / "member", f"{data}/member/store/"):
        done = in_process.raftctl("snapshot", "restore", str(source), "--data-dir", str(tmp_path / "new"))
        assert (done.status, (tmp_path / "new").exists()) == (1, False)
        commands.add(done.stderr.split("`")[1])
    (command,) = commands
    assert shlex.split(command) == ["raftctl", "snapshot", "salvage", str(data), "salvaged.db"]
    assert raftctl("snapshot", "salvage", str(data), str(tmp_path / "salvaged.db")).returncode == 0
    with restored(tmp_path, 1, tmp_path / "salvaged.db") as running, running.client() as client:
        assert all_keys(client) == expected


def test_a_restored_cluster_has_all_saved_data(saved: Saved, tmp_path: Path) -> None:
    assert len(saved.attached) > 20
    with restored(tmp_path, 3, saved.file) as running:
        check(running, saved)
        # The restored data survives a restart.
        for member in running.members:
            member.kill()
        running.start()
        with running.client() as client:
            assert client.put("/k/000001", "and again") == saved.revision + SKIPPED + 2


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("size", [1, 3])
def test_100000_keys_are_restored(tmp_path: Path, size: int) -> None:
    directory = tmp_path / "saved"
    directory.mkdir()
    saved = Saved(directory, LARGE)
    assert len(saved.keys) > LARGE - 100
    started = time.monotonic()
    with restored(tmp_path / "restored", size, saved.file) as running:
        serving = time.monotonic() - started
        check(running, saved)
    megabytes = saved.file.stat().st_size / 1e6
    print(f"{len(saved.keys)} keys, {megabytes:.1f} MB, restored and served by {size} after {serving:.1f} s")


def test_a_member_that_was_not_restored_does_not_start(saved: Saved, tmp_path: Path) -> None:
    """Otherwise it could vote for an empty store."""
    running = Cluster(tmp_path, 3)
    for place in range(2):
        done = raftctl("snapshot", "restore", str(saved.file), *restore_flags(running, place, "etcd-cluster"))
        assert done.returncode == 0, done.stderr
    try:
        for member in running.members:
            member.start()
        assert running.members[2].wait() != 0
        assert "it has forgotten its votes" in running.members[2].log()
        running.wait_ready(running.members[0])
    finally:
        running.close()


def test_a_restored_member_that_lags_gets_a_snapshot(saved: Saved, tmp_path: Path) -> None:
    running = Cluster(tmp_path, 3, "--snapshot-count", "20", "--snapshot-catchup-entries", "5")
    for place in range(3):
        assert raftctl("snapshot", "restore", str(saved.file), *restore_flags(running, place)).returncode == 0
    try:
        for member in running.members[:2]:
            member.start()
        running.wait_ready(running.members[0])
        with running.members[0].client() as client:
            for number in range(100):
                client.put("/late", str(number))
            expected = all_keys(client)
        for member in running.members[:2]:
            wait_log(member, "compacted the log")
        running.members[2].start()
        wait_log(running.members[2], "continues from a snapshot")
        with running.members[2].client() as client:
            assert all_keys(client) == expected
    finally:
        running.close()


def test_a_member_added_to_a_restored_cluster_gets_its_data(saved: Saved, tmp_path: Path) -> None:
    """The log does not contain the restored data: it begins after an entry that stands for it."""
    with restored(tmp_path, 1, saved.file) as running, running.client() as client:
        added, _ = add(running, client, "m1")
        running.wait_ready(added)
        wait_log(added, "continues from a snapshot")
        with added.client() as added_client:
            assert all_keys(added_client) == saved.keys
            assert changes(added_client, saved.compacted, saved.revision) == saved.events


@pytest.mark.parametrize(("flags", "skipped"), [(["--bump-revision", "1000000"], 1_000_000), ([], SKIPPED)])
def test_mark_compacted_ends_all_watches_of_the_old_cluster(saved: Saved, tmp_path: Path, flags, skipped) -> None:
    with restored(tmp_path, 1, saved.file, "--mark-compacted", *flags) as running, running.client() as client:
        revision = saved.revision + skipped
        assert client.admin.status().revision == revision
        assert all_keys(client) == saved.keys
        for first in (saved.compacted, saved.revision, saved.revision + 500, revision - 1):
            with (
                pytest.raises(WatchCompacted) as refusal,
                client.watch(prefix="/k/", start_revision=first) as old,
            ):
                next(old)
            assert refusal.value.compact_revision == revision
        with client.watch(prefix="/k/", start_revision=revision + 1) as watch:
            client.put("/k/new", "1")
            assert [event.revision for event in watch.next_batch().events] == [revision + 1]
        kv = client.get("/k/000001")
        assert kv is not None
        assert kv.revision <= saved.revision
        client.put("/k/000001", "2")
        assert [one.version for one in all_keys(client) if one.key == "/k/000001"] == [2]
        running.members[0].kill()
        running.members[0].start()
        running.wait_ready(running.members[0])
        assert client.admin.status().revision == revision + 2


def test_a_bump_of_zero_keeps_the_revision(saved: Saved, tmp_path: Path) -> None:
    with restored(tmp_path, 1, saved.file, "--bump-revision", "0") as running, running.client() as client:
        with client.watch(prefix="/k/", start_revision=saved.revision + 1) as watch:
            client.put("/k/new", "1")
            found = watch.next_batch().events
        assert [event.revision for event in found] == [saved.revision + 1]


def damaged(data: bytes) -> bytes:
    return data[:5_000] + bytes([data[5_000] ^ 1]) + data[5_001:]


NAMES = ("good", "damaged", "cut", "no-hash", "short", "text", "empty")


@pytest.fixture
def files(saved: Saved, tmp_path: Path) -> Path:
    data = saved.file.read_bytes()
    snapshots = (data, damaged(data), data[:-4096], data[:-32], data[: -32 - 4096])
    contents = (*snapshots, b"hello", b"")
    for name, content in zip(NAMES, contents, strict=True):
        (tmp_path / name).write_bytes(content)
    (tmp_path / "used").mkdir()
    (tmp_path / "used" / "precious").write_text("x")
    return tmp_path


ERRORS = [
    (["damaged"], "expected sha256 at the end"),
    (["cut"], "expected sha256 at the end"),
    (["no-hash"], "expected sha256 at the end"),
    (["text"], "expected sha256 at the end"),
    (["empty"], "expected sha256 at the end"),
    (["nothing"], "no such file or directory"),
    (["short", "--skip-hash-check"], "it is truncated"),
    (["used"], "run `raftctl snapshot salvage DATA_DIR salvaged.db`"),
    (["text", "--skip-hash-check"], "is not an etcd snapshot"),
    (["empty", "--skip-hash-check"], "is not an etcd snapshot"),
    (["good", "--data-dir", "used"], "holds other files"),
    (["good", "--data-dir", "text"], "not a directory"),
    (["good", "--name", "x", "--initial-cluster", "y=http://h:1"], 'couldn\'t find local name "x"'),
    (["good", "--initial-cluster", "default=http://h:1"], "missing from --initial-advertise-peer-urls"),
    (["good", "--initial-cluster", "default"], "is not of the form"),
    (["good", "--initial-cluster", "default=ftp://h:1"], "URL scheme must be http"),
    (["good", "--bump-revision", "0", "--mark-compacted"], "--mark-compacted needs a --bump-revision above 0"),
    (["good", "--bump-revision", str((1 << 63) - 5)], "is too large"),
    (["good", "--bump-revision", str((1 << 63) - 5), "--mark-compacted"], "is too large"),
    (["good", "--bump-revision", "-1", "--mark-compacted"], "is not an unsigned integer"),
    (["good", "no-hash"], "unexpected argument"),
    ([], "missing argument FILE"),
]


@pytest.mark.parametrize(
    ("arguments", "error"), ERRORS, ids=[" ".join(arguments) or "nothing" for arguments, _ in ERRORS]
)
def test_a_failed_restore_changes_no_files(files: Path, arguments: list[str], error: str) -> None:
    before = sorted((path.name, path.stat().st_size) for path in files.rglob("*"))
    found = [str(files / word) if word in (*NAMES, "used", "nothing") else word for word in arguments]
    directory = [] if "--data-dir" in arguments else ["--data-dir", str(files / "d")]
    done = in_process.raftctl("snapshot", "restore", *found, *directory)
    assert done.status in (1, 128)
    assert error in done.stderr
    assert "Traceback" not in done.stderr
    assert sorted((path.name, path.stat().st_size) for path in files.rglob("*")) == before


def test_a_directory_that_was_restored_is_not_overwritten(saved: Saved, tmp_path: Path) -> None:
    arguments = ("snapshot", "restore", str(saved.file), "--data-dir", str(tmp_path / "d"))
    assert raftctl(*arguments).returncode == 0
    again = raftctl(*arguments)
    assert b"exists and is not empty" in again.stderr
    assert sorted(path.name for path in (tmp_path / "d/member").iterdir()) == ["known-peers", "lock", "store", "wal"]


def test_a_backup_without_a_hash_is_restored_with_skip_hash_check(files: Path, saved: Saved) -> None:
    done = raftctl("snapshot", "restore", "--skip-hash-check", str(files / "no-hash"), "--data-dir", str(files / "d"))
    assert done.returncode == 0, done.stderr
    assert f"Restored {len(saved.keys):,} keys at revision {saved.revision + SKIPPED} ".encode() in done.stdout


def test_the_directory_of_an_interrupted_restore_is_rejected(saved: Saved, tmp_path: Path) -> None:
    """Neither a start nor another restore accepts the directory, whichever parts are in place."""
    running = Cluster(tmp_path, 1)
    member = running.members[0]
    assert raftctl("snapshot", "restore", str(saved.file), *restore_flags(running, 0)).returncode == 0
    (member.data / "member/restoring").mkdir()
    for part, message in (("wal", "the log is missing"), ("store", "holds other files")):
        (member.data / "member" / part).rename(member.data / "member/restoring" / part)
        member.start()
        try:
            assert member.wait() != 0
            wait_log(member, message)
        finally:
            member.kill()
        again = raftctl("snapshot", "restore", str(saved.file), *restore_flags(running, 0))
        assert again.returncode == 1


def test_progress_is_shown_only_on_a_terminal(saved: Saved, tmp_path: Path) -> None:
    status, shown, _ = run_on_terminal("snapshot", "restore", str(saved.file), "--data-dir", str(tmp_path / "d"))
    assert status == 0
    assert f"checking {FULL_BAR}" in shown
    assert f"writing  {FULL_BAR}" in shown
    assert shown.removesuffix("\x1b[?25h").endswith("\r\n")
    quiet = raftctl("snapshot", "restore", str(saved.file), "--data-dir", str(tmp_path / "e"))
    (note,) = quiet.stderr.splitlines()
    assert note.startswith(b"Note: another restore of this cluster needs a larger bump")


def test_snapshot_save_snapshot_status_and_check_show_their_progress(saved: Saved, tmp_path: Path) -> None:
    checking = f"checking {FULL_BAR}"
    status, shown, _ = run_on_terminal("snapshot", "status", str(saved.file))
    assert (status, checking in shown) == (0, True), shown
    running = Cluster(tmp_path, 1)
    running.start()
    try:
        status, shown, _ = run_on_terminal(
            "--endpoints", running.endpoints, "snapshot", "save", str(tmp_path / "again.db")
        )
        assert status == 0
        # The checksum is computed during the transfer.
        assert f"receiving {FULL_BAR}" in shown
        status, shown, _ = run_on_terminal("--endpoints", running.endpoints, "check", "perf", "--duration", "200ms")
        assert status in (0, 1)
        assert f"putting {FULL_BAR} 30 of 30" in shown
    finally:
        running.close()
