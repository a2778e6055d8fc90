"""`raftctl backup` on archives that real members have written.

Guarantees: exact-restores.
"""

import json
import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import BlockEncoder, Catalog, format_time, open_bucket
from raftkv.backup.archive.manifests import read_label, write_message
from raftkv.backup.archive.names import DAMAGED, LABEL, ArchiveSegment, BaseBackup, ManifestName, RestorePoint
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.client import Put
from raftkv.pb.archive_pb2 import TimelineManifest
from raftkv.pb.log_pb2 import Ancestry
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.times import parse_time
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.testing import until
from tests.integration.cli.terminals import on_terminal
from tests.support import secrets
from tests.support.builders.etcd_files import range_of_file
from tests.support.builders.restoring import restore_flags
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.raftctl import Result, run
from tests.support.terminal import FULL_BAR

CONTENTS = {
    1: {},
    2: {"a": "1"},
    3: {"a": "2", "b": "2"},
    4: {"b": "2"},
    5: {"b": "2", "c": "3"},
}
"""The keys of each revision. Each revision is archived before the next one is written."""
SUCCESSOR = "f" * 16
NEAREST = re.compile(r"the nearest restore point is revision (\d+) at (\S+) \((.+)\)")


class Archive(NamedTuple):
    """The directory of an archive, and the file with its private key."""

    path: Path
    key: Path | None = None

    @property
    def url(self) -> str:
        return f"file://{self.path}"

    def reaches(self, revision: int) -> bool:
        return any(span.last.revision == revision for span in Catalog.read(open_bucket(self.url)).spans)

    def changes(self, revision: int) -> Path:
        """Return the object that has the change with this revision."""
        return min(path for path in self.path.glob("*-changes-*") if int(path.name.split("-")[3][1:]) >= revision)

    @property
    def base_backup(self) -> Path:
        (path,) = self.path.glob("*-base-*")
        return path

    @property
    def timeline(self) -> str:
        """The ID of the oldest timeline."""
        return min(Catalog.read(open_bucket(self.url)).timelines)

    def add_successor(self) -> None:
        """Add the timeline SUCCESSOR, as a day after a restore to revision 3. Its base backups hold no store."""
        bucket, parent = open_bucket(self.url), self.timeline
        manifest = TimelineManifest(
            cluster_id=0xCAFE,
            members=["a", "b"],
            ancestry=Ancestry(root=parent, parent=parent, revision=3, restored=True),
            supersedes={parent: Catalog.read(bucket).timeline(parent).end.index},
        )
        write_message(bucket, ManifestName(SUCCESSOR).name, manifest)
        for elapsed_ms in (0, 86_400_000):
            (name,) = BaseBackup(SUCCESSOR, RestorePoint(index=1, revision=100, time_us=1), 1, 7, elapsed_ms).names
            bucket.put(name, BlockEncoder().encode_object(name, [b""]))


def new_key(path: Path) -> str:
    """Write a private key, and return its public key."""
    identity = Identity.generate()
    secrets.register(str(identity))
    path.write_text(f"# public key: {identity.to_public()}\n{identity}\n")
    return str(identity.to_public())


def record(directory: Path, *, encrypted: bool) -> Archive:
    archive = Archive(directory / "archive", directory / "key" if encrypted else None)
    flags = () if archive.key is None else ("--backup-recipient", new_key(archive.key))
    with cluster(directory, 1, "--backup-url", archive.url, *flags) as running, running.client() as client:
        writes = (
            lambda: client.put("a", "1"),
            lambda: client.txn(then=[Put("a", "2"), Put("b", "2")]),
            lambda: client.delete("a"),
            lambda: client.put("c", "3"),
        )
        until(lambda: archive.reaches(1), "the first base backup is archived")
        key = ("--identity", str(archive.key)) if encrypted else ()
        until(lambda: raftctl("backup", "verify", archive.url, *key).status == 0, "a hash is archived", pause=0.5)
        for revision, write in enumerate(writes, 2):
            write()
            until(lambda revision=revision: archive.reaches(revision), f"revision {revision} is archived")
    for verdict in archive.path.glob("*-verified-*"):
        verdict.unlink()
    return archive


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Archive:
    return record(tmp_path_factory.mktemp("plain"), encrypted=False)


@pytest.fixture(scope="module")
def encrypted(tmp_path_factory: pytest.TempPathFactory) -> Archive:
    return record(tmp_path_factory.mktemp("encrypted"), encrypted=True)


@pytest.fixture
def archive(original: Archive, tmp_path: Path) -> Archive:
    """A copy that the test may damage."""
    return Archive(shutil.copytree(original.path, tmp_path / "archive"))


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Where to export to. Its directory is empty."""
    (tmp_path / "out").mkdir()
    return tmp_path / "out" / "my backup.db"


def succeeded(done: Result) -> str:
    assert done.status == 0, done.stderr
    return done.stdout.decode()


def contents(file: Path) -> dict[str, str]:
    with EtcdFile(str(file)) as opened:
        return {
            kv.key.decode(): kv.value.decode()
            for kv in range_of_file(opened, RangeRequest(key=b"\0", range_end=b"\0")).kvs
        }


def exported(archive: Archive, file: Path, *flags: str) -> tuple[int, str]:
    """Export a restore point, check its keys, and return its revision and time. The file is removed."""
    printed = json.loads(succeeded(raftctl("backup", "export", archive.url, str(file), "-w", "json", *flags)))
    assert contents(file) == CONTENTS[printed["revision"]]
    assert (printed["totalKey"], printed["totalSize"]) == (len(contents(file)), file.stat().st_size)
    assert list(file.parent.iterdir()) == [file]
    file.unlink()
    return printed["revision"], printed["time"]


def refused(archive: Archive, file: Path, *flags: str, status: int = 1) -> str:
    """Return the error of an export, which must be one line and leave nothing behind."""
    done = raftctl("backup", "export", archive.url, str(file), *flags)
    assert (done.status, done.stdout) == (status, b"")
    assert re.fullmatch(r"Error: .+\n(Run .+ for usage\.\n)?", done.stderr), done.stderr
    assert list(file.parent.iterdir()) == []
    return done.stderr


def check_nearest(archive: Archive, file: Path, error: str, *flags: str) -> int:
    """Check that the restore point in an error can be restored with its flags. Return its revision."""
    named = NEAREST.search(error)
    assert named is not None, error
    assert exported(archive, file, *named[3].split(), *flags)[0] == int(named[1])
    return int(named[1])


def listed(archive: Archive, *facts: str, status: int = 0) -> Any:
    """Check that the text and the table of `list` both have these facts, and return its JSON."""
    for form in ("simple", "table"):
        done = raftctl("backup", "list", archive.url, "-w", form)
        assert done.status == status, done.stderr
        assert [fact for fact in facts if fact not in done.stdout.decode()] == [], done.stdout.decode()
    return json.loads(raftctl("backup", "list", archive.url, "-w", "json").stdout)


# init


def test_init_changes_recipients_only_with_force(tmp_path: Path) -> None:
    url, keys = f"file://{tmp_path}/archive", sorted(new_key(tmp_path / name) for name in "ab")
    assert "check that it is mounted" in raftctl("backup", "init", f"{url}/deeper").stderr
    assert "is not an X25519 public key" in raftctl("backup", "init", url, "--recipient", "").stderr
    assert not (tmp_path / "archive").exists()
    assert "Initialized" in succeeded(raftctl("backup", "init", url, "--recipient", ",".join(reversed(keys))))
    assert "already exists" in succeeded(raftctl("backup", "init", url, "--recipient", keys[0], "--recipient", keys[1]))
    for flags in ((), ("--recipient", keys[0])):
        done = raftctl("backup", "init", url, *flags)
        assert (done.status, "--force" in done.stderr, read_label(open_bucket(url)).recipients) == (1, True, keys)
    done = raftctl("backup", "init", url, "--force", "-w", "json")
    assert "a running leader may use the previous recipients" in done.stderr
    printed = json.loads(succeeded(done))
    assert (printed["changed"], read_label(open_bucket(url)).recipients) == (True, [])


@pytest.mark.parametrize("loss", ["damaged label", "label", "label and base backup"])
def test_init_keeps_an_archive_encrypted_without_its_label(encrypted: Archive, tmp_path: Path, loss: str) -> None:
    archive = Archive(shutil.copytree(encrypted.path, tmp_path / "archive"))
    label = read_label(open_bucket(archive.url))
    (archive.path / LABEL).unlink()
    if "damaged" in loss:
        (archive.path / LABEL).touch()
    if "base" in loss:
        archive.base_backup.unlink()
    else:
        other = raftctl("backup", "init", archive.url, "--recipient", new_key(tmp_path / "other"))
        assert (other.status, "is encrypted for other recipients" in other.stderr) == (1, True)
    plain = raftctl("backup", "init", archive.url)
    assert (plain.status, "is encrypted: " in plain.stderr) == (1, True)
    assert "the label is missing or damaged" in raftctl("backup", "list", archive.url).stderr
    succeeded(raftctl("backup", "init", archive.url, "--recipient", label.recipients[0]))
    assert read_label(open_bucket(archive.url)) == label


# list


def test_list_prints_the_same_timeline_in_each_format(archive: Archive) -> None:
    found = listed(archive)
    (timeline,), (span,) = found["timelines"], found["spans"]
    first, last = span["first"]["time"], span["last"]["time"]
    assert (span["first"]["revision"], span["last"]["revision"], span["baseBackups"]) == (1, 5, 1)
    assert time.time() - 3600 < parse_time(first) / 1e6 < parse_time(last) / 1e6 < time.time()
    assert found["totalSize"] == sum(path.stat().st_size for path in archive.path.iterdir())
    assert found["default"] == timeline["timeline"] == span["timeline"] == archive.timeline
    assert (timeline["members"], timeline["totalKey"], timeline["parent"]) == (["m0"], 2, None)
    listed(archive, f"{archive.timeline} (default)", timeline["cluster"], "m0", first, last, "never verified")


def test_list_shows_the_parent_and_the_default_as_far_as_they_are_known(archive: Archive) -> None:
    archive.add_successor()
    found = listed(archive, f"{SUCCESSOR} (default)", "cafe", f"{archive.timeline}, restored at revision 3")
    assert found["timelines"][1]["parent"] == {"timeline": archive.timeline, "revision": 3, "restored": True}
    (archive.path / ManifestName(SUCCESSOR).name).write_text("damaged")
    assert (found["default"], listed(archive, "unknown")["default"]) == (SUCCESSOR, None)
    assert "there is no default timeline" in raftctl("backup", "list", archive.url).stderr


def test_list_leaves_known_damage_out_of_the_spans(archive: Archive) -> None:
    succeeded(raftctl("backup", "verify", archive.url))
    name = archive.changes(4).name
    (archive.path / (name + DAMAGED)).touch()
    found = listed(archive, "1 damaged object")
    assert (found["timelines"][0]["damaged"], found["spans"][0]["last"]["revision"] < 4) == ([name], True)
    archive.base_backup.write_bytes(b"")
    found = listed(archive, "nothing can be restored; 2 damaged objects; has lost objects since", status=1)
    assert (found["spans"], found["timelines"][0]["verification"]["result"]) == ([], "outdated")


def test_list_reports_times_in_the_future(archive: Archive) -> None:
    future = "2999-01-01T00:00:00.000000Z"
    (archive.path / ArchiveSegment(archive.timeline, 1, RestorePoint(1, 1, parse_time(future))).name).write_text("x")
    assert listed(archive, f"times in the future, up to {future}")["timelines"][0]["futureTime"] == future


def test_a_file_of_someone_else_is_reported_and_ignored(archive: Archive, file: Path) -> None:
    (archive.path / "notes.txt").write_text("mine")
    for command in ("list", "verify"):
        done = raftctl("backup", command, archive.url)
        assert "revision 5" in succeeded(done)
        assert re.fullmatch(r"Note: .*notes\.txt.*\n", done.stderr)
    assert exported(archive, file)[0] == 5


@pytest.mark.parametrize("command", ["list", "verify", "prune"])
@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("file:///no/such/archive", "check .*(URL|--backup-url)"),
        ("/mnt/backup", "file:///"),
        ("s3://id:s3cret@bucket/prefix", "AWS_"),
    ],
)
def test_a_wrong_url(command: str, url: str, message: str) -> None:
    done = raftctl("backup", command, url, "--debug")
    assert (done.status, done.stdout) == (1, b"")
    assert re.search(f"\nError: .*{message}.*\n$", done.stderr), done.stderr


# verify


def test_verify_compares_hashes_and_leaves_only_its_record(archive: Archive, file: Path) -> None:
    before = set(archive.path.iterdir())
    done = raftctl("backup", "verify", archive.url, TMPDIR=str(file.parent))
    said = re.search(
        r"to   revision 5 .*\nVerified revision (\d) .* matched\n(.* only replayed.*\n)?$", succeeded(done)
    )
    assert (said[1] == "5") == (said[2] is None)
    found = listed(archive, f"revision {said[1]} was verified at")
    assert found["timelines"][0]["verification"]["result"] == "verified"
    assert (done.stderr, list(file.parent.iterdir())) == ("", [])
    assert [path.name.split("-")[1] for path in set(archive.path.iterdir()) - before] == ["verified"]


def test_nothing_is_verified_without_a_hash(archive: Archive) -> None:
    for path in archive.path.glob("*-changes-*"):
        path.unlink()
    done = raftctl("backup", "verify", archive.url)
    assert (done.status, b"Replayed 1 object" in done.stdout, b"erified" in done.stdout) == (1, True, False)
    assert done.stderr.startswith("Error: nothing is verified")
    done = raftctl("backup", "verify", archive.url, "-w", "json")
    assert (done.status, json.loads(done.stdout)["verified"], [*archive.path.glob("*-verified-*")]) == (1, None, [])


def test_verify_records_a_failure_or_says_that_it_cannot(archive: Archive) -> None:
    archive.changes(4).write_text("damaged")
    assert raftctl("backup", "verify", archive.url).status == 1
    assert listed(archive, "a verification failed at")["timelines"][0]["verification"]["result"] == "failed"
    (archive.path / LABEL).unlink()
    assert raftctl("backup", "verify", archive.url).stderr.startswith("Note: the cluster will not learn")


def test_an_export_beside_a_failed_verification_replaces_no_file(archive: Archive, file: Path) -> None:
    archive.changes(4).write_text("damaged")
    assert raftctl("backup", "verify", archive.url).status == 1
    command = ("backup", "export", archive.url, str(file), "--rev", "2", "--force")
    file.write_bytes(b"good")
    assert (raftctl(*command).status, file.read_bytes()) == (1, b"good")
    file.unlink()
    done = raftctl(*command)
    assert (done.status, "was written, but may be wrong" in done.stderr, file.exists()) == (8, True, True)


# prune


def test_prune_deletes_what_its_dry_run_has_named(archive: Archive) -> None:
    old = archive.timeline
    assert "Nothing to prune" in succeeded(raftctl("backup", "prune", archive.url))
    assert "with --force" in raftctl("backup", "prune", archive.url, "--timeline", old).stderr
    assert raftctl("backup", "prune", archive.url, "--force").status == 128
    archive.add_successor()
    before, sizes = {*archive.path.iterdir()}, open_bucket(archive.url).list(old).values()
    planned = succeeded(raftctl("backup", "prune", archive.url, "--dry-run"))
    assert re.fullmatch(
        f"Would delete timeline {old} .* of m0; 2 keys.*\nWould keep timeline {SUCCESSOR} .*\n", planned
    )
    assert {*archive.path.iterdir()} == before
    status, shown, stdout = on_terminal("backup", "prune", archive.url, "-w", "json")
    assert (status, json.loads(stdout)["deleted"]) == (
        0,
        [{"timeline": old, "objects": len(sizes), "size": sum(sizes)}],
    )
    assert re.search(f"deleting +{FULL_BAR}", shown), shown
    assert archive.timeline == SUCCESSOR


def test_prune_refuses_the_timeline_of_a_running_cluster(tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    with cluster(tmp_path, 1, "--backup-url", archive.url) as running, running.client() as client:
        until(lambda: archive.reaches(1), "the first base backup is archived")
        with ThreadPoolExecutor(1) as thread:
            pruning = thread.submit(raftctl, "backup", "prune", archive.url, "--timeline", archive.timeline, "--force")
            until(lambda: client.put("a", "") and pruning.done(), "the command has ended", pause=0.5)
    assert (pruning.result().status, archive.base_backup.exists()) == (1, True)
    assert re.fullmatch(r"Watching for 38 s .*\nError: timeline \w+ still grows.*\n", pruning.result().stderr)


# export


def test_an_export_without_keys_has_a_warning(archive: Archive, file: Path) -> None:
    done = raftctl("backup", "export", archive.url, str(file), "--rev", "1")
    assert (done.status, done.stderr.startswith("Warning: the snapshot has no keys")) == (0, True)


def test_each_revision_is_exported_by_its_number_and_by_its_time(archive: Archive, file: Path) -> None:
    for revision in CONTENTS:
        found, when = exported(archive, file, "--rev", str(revision))
        assert (found, exported(archive, file, "--time", when)[0]) == (revision, revision)
    written = int(archive.changes(5).name.split("-")[4][1:])
    assert exported(archive, file, "--time", format_time(written))[0] == exported(archive, file)[0] == 5


def test_the_printed_command_restores_and_begins_a_timeline(archive: Archive, file: Path, tmp_path: Path) -> None:
    printed = succeeded(raftctl("backup", "export", archive.url, str(file), "--rev", "3"))
    first = re.match(r"Exported revision 3 at \S+Z of timeline (\w+)\n", printed)
    assert first is not None
    for words in ("etcdutl", "same command, and only for one restore", "users and passwords", "encryption keys"):
        assert words in printed
    (command,) = re.findall(r"^  raftctl (.*)", printed, re.MULTILINE)
    with Cluster(tmp_path, 1, "--backup-url", archive.url) as running:
        succeeded(raftctl(*shlex.split(command), *restore_flags(running, 0)[:-2]))
        running.start()
        with running.client() as client:
            found = client.range(prefix="")
        assert {one.key: one.value.decode() for one in found.items} == CONTENTS[3]
        assert found.revision == 5 + SKIPPED_REVISIONS
        until(lambda: archive.reaches(found.revision), "the restored cluster is archived")
    file.unlink()

    old, new = (span.timeline for span in Catalog.read(open_bucket(archive.url)).spans)
    assert old == first[1] != new
    assert exported(archive, file, "--timeline", old)[0] == 5
    # A snapshot file does not name its timeline, so the new one has no known parent.
    for error in (refused(archive, file, "--rev", "4"), raftctl("backup", "verify", archive.url).stderr):
        assert re.search(f"unrelated timelines: choose --timeline {old} .* or --timeline {new} ", error)
    assert check_nearest(archive, file, refused(archive, file, "--rev", "6", "--timeline", old)) == 5
    flags = ("--timeline", old, "-w", "json")
    assert json.loads(succeeded(raftctl("backup", "verify", archive.url, *flags)))["timeline"] == old
    # A second restore must not take the revision back either.
    again = json.loads(succeeded(raftctl("backup", "export", archive.url, str(file), "--rev", "2", *flags)))
    assert again["revision"] + again["bumpRevision"] > found.revision


def test_an_existing_file_is_replaced_only_with_force_and_only_by_a_complete_one(archive: Archive, file: Path) -> None:
    file.write_text("precious")
    for flags, message in (((), "exists: .* --force"), (("--force", "--rev", "6"), "does not cover")):
        done = raftctl("backup", "export", archive.url, str(file), *flags)
        assert (done.status, file.read_text()) == (1, "precious")
        assert re.search(message, done.stderr)
    assert exported(archive, file, "--force")[0] == 5


@pytest.mark.parametrize(("name", "message"), [("", "is a directory"), ("missing/file", "cannot write in .*missing")])
def test_a_file_that_cannot_be_created(archive: Archive, file: Path, name: str, message: str) -> None:
    done = raftctl("backup", "export", archive.url, str(file.parent / name), "--force")
    assert done.status != 0
    assert re.fullmatch(f"Error: .*{message}.*\n", done.stderr)


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        (["--rev", "2", "--time", "1m ago"], 128, "--rev and --time cannot be used together"),
        (["--time", "yesterday"], 1, '--time: "yesterday" is not a time'),
        (["--timeline", "0123"], 1, "has no timeline 0123"),
        (["--identity", "/no/such/key"], 1, "cannot read the private key in /no/such/key"),
        (["-w", "protobuf"], 4, "is not supported by this command"),
    ],
)
def test_wrong_flags(archive: Archive, file: Path, flags: list[str], status: int, message: str) -> None:
    assert message in refused(archive, file, *flags, status=status)


@pytest.mark.parametrize(
    ("flags", "revision"),
    [(["--rev", "0"], 1), (["--rev", "6"], 5), (["--time", "24h ago"], 1), (["--time", "0s ago"], 5)],
)
def test_a_restore_point_that_is_not_covered(archive: Archive, file: Path, flags: list[str], revision: int) -> None:
    error = refused(archive, file, *flags)
    assert "does not cover" in error
    assert check_nearest(archive, file, error) == revision


def flip_a_bit(path: Path, other: Path) -> None:
    data = bytearray(path.read_bytes())
    data[20] ^= 1
    path.write_bytes(data)


type Damage = Callable[[Path, Path], object]
DAMAGES: dict[str, tuple[Damage, str]] = {
    "missing": (lambda path, other: path.unlink(), "missing|no base backup"),
    "flipped": (flip_a_bit, "is damaged"),
    "cut": (lambda path, other: path.write_bytes(path.read_bytes()[:20]), "is damaged"),
    "text": (lambda path, other: path.write_text("<html>Access denied</html>"), "raftkv did not write it"),
    "foreign": (lambda path, other: shutil.copy(other, path), "comes from another cluster"),
}
"""Ways to damage an object, given the same object of another cluster, and what the error must say."""


@pytest.mark.parametrize("damage", DAMAGES)
def test_unusable_changes_end_what_can_be_restored(
    archive: Archive, encrypted: Archive, file: Path, damage: str
) -> None:
    spoil, message = DAMAGES[damage]
    spoil(archive.changes(4), encrypted.changes(4))
    key = ("--identity", str(encrypted.key))
    error = refused(archive, file, *key)
    assert re.search(message, error)
    revision = check_nearest(archive, file, error)
    assert revision < 4
    assert check_nearest(archive, file, refused(archive, file, "--rev", str(revision + 1), *key)) == revision
    verified = raftctl("backup", "verify", archive.url, *key, TMPDIR=str(file.parent))
    assert (verified.status, verified.stderr, list(file.parent.iterdir())) == (1, error, [])


@pytest.mark.parametrize("damage", DAMAGES)
def test_nothing_can_be_restored_without_the_only_base_backup(
    archive: Archive, encrypted: Archive, file: Path, damage: str
) -> None:
    spoil, message = DAMAGES[damage]
    spoil(archive.base_backup, encrypted.base_backup)
    key = ("--identity", str(encrypted.key))
    error = refused(archive, file, *key)
    assert re.search(f"({message}).*(nothing can be restored|no other base backup)", error)
    assert raftctl("backup", "verify", archive.url, *key) == (1, b"", error)


def test_an_encrypted_archive_needs_its_key(encrypted: Archive, file: Path, tmp_path: Path) -> None:
    assert encrypted.key is not None
    wrong, both = tmp_path / "wrong", tmp_path / "both"
    public = new_key(wrong)
    both.write_text(wrong.read_text() + encrypted.key.read_text())
    assert "revision 5" in succeeded(raftctl("backup", "list", encrypted.url))
    for flags, message in (((), "is encrypted: pass"), (("--identity", str(wrong)), f"another key than {public}")):
        assert message in refused(encrypted, file, *flags)
        verified = raftctl("backup", "verify", encrypted.url, *flags)
        assert (verified.status, message in verified.stderr, [*encrypted.path.glob("*-failed-*")]) == (1, True, [])
    for key in (encrypted.key, both):
        assert exported(encrypted, file, "--identity", str(key), "--rev", "3")[0] == 3
        assert "Verified" in succeeded(raftctl("backup", "verify", encrypted.url, "--identity", str(key)))


def test_another_base_backup_is_suggested_only_if_it_can_be_opened(file: Path, tmp_path: Path) -> None:
    archive, key = Archive(tmp_path / "archive"), ("--identity", str(tmp_path / "key"))
    with cluster(tmp_path, 1, "--backup-url", archive.url, "--backup-recipient", new_key(tmp_path / "key")) as running:
        until(lambda: archive.reaches(1), "the first base backup is archived")
        first = archive.base_backup
        with running.client() as client:
            client.put("a", "1")
        until(lambda: archive.reaches(2), "the change is archived")
        running.stop()
        archive.changes(2).unlink()
        running.start()
        until(lambda: len(list(archive.path.glob("*-base-*"))) == 2, "a second base backup follows the gap")
        newest = ("backup", "verify", archive.url, "--newest", *key)
        until(lambda: raftctl(*newest).status == 0, "its hash is archived", pause=0.5)
    for revision in "12":
        assert NEAREST.search(refused(archive, file, "--rev", revision)) is None
    first.write_text("damaged")
    for error in (refused(archive, file, "--rev", "1", *key), raftctl("backup", "verify", archive.url, *key).stderr):
        assert check_nearest(archive, file, error, *key) == 2
    assert "Verified revision 2" in succeeded(raftctl(*newest))


# Progress and signals

SIGNALLED = """
import os, shutil, signal, sys
from raftctl.main import main
from raftkv.system.progress_bars import ProgressBars

number, stage, directory = int(sys.argv.pop()), sys.argv.pop(), os.environ["TMPDIR"]
signal.signal(number, signal.SIG_DFL)

def show(self, doing, *_):
    if doing.startswith(stage):
        print(bool(os.listdir(directory)))
        signal.raise_signal(number)

def remove(*arguments, remove=shutil.rmtree, **options):
    signal.raise_signal(number)
    remove(*arguments, **options)

ProgressBars.show, shutil.rmtree = show, remove
main()
"""
"""raftctl, which receives a signal at a stage of its work, and again while it cleans up."""


@pytest.mark.parametrize(
    ("command", "stage", "number"),
    [("export", "writing", signal.SIGINT), ("export", "writing", signal.SIGTERM), ("verify", "replay", signal.SIGHUP)],
)
def test_a_signal_leaves_no_file(archive: Archive, file: Path, command: str, stage: str, number: int) -> None:
    arguments = ["backup", command, archive.url, *([str(file)] if command == "export" else [])]
    done = run([sys.executable, "-c", SIGNALLED, *arguments, stage, str(int(number))], TMPDIR=str(file.parent))
    assert done == (-number, b"True\n", "")
    assert list(file.parent.iterdir()) == []


def test_a_terminal_shows_the_progress_of_each_stage(archive: Archive, file: Path) -> None:
    status, shown, stdout = on_terminal("backup", "export", archive.url, str(file))
    assert (status, stdout.split()[:3]) == (0, ["Exported", "revision", "5"])
    for stage in ("reading the base backup", "replaying changes", "writing the snapshot"):
        assert re.search(f"{stage} +{FULL_BAR}", shown), shown


def test_commands_and_flags_are_completed() -> None:
    def completed(words: str) -> list[str]:
        variables = {"COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
        return raftctl(_RAFTCTL_COMPLETE="bash_complete", **variables).stdout.decode().split()

    assert completed("raftctl backup ") == [f"plain,{name}" for name in ("export", "init", "list", "prune", "verify")]
    assert completed("raftctl backup export --tim") == ["plain,--time", "plain,--timeline"]
    assert completed("raftctl backup verify --identity ") == ["file,"]
