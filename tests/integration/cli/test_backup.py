"""`raftctl backup` on archives that real members have written."""

import json
import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import Catalog, format_time, open_bucket
from raftkv.backup.snapshot import EtcdFile, range_of_file
from raftkv.client import Put
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.times import parse_time
from raftkv.testing import until
from tests.support import secrets
from tests.support.processes import Cluster, cluster
from tests.support.raftctl import Result, run
from tests.support.restoring import restore_flags
from tests.support.terminal import FULL_BAR, run_on_terminal
from tests.support.zygote import raftctl

CONTENTS = {
    1: {},
    2: {"a": "1"},
    3: {"a": "2", "b": "2"},
    4: {"b": "2"},
    5: {"b": "2", "c": "3"},
}
"""The keys of each revision. Each revision is archived before the next one is written."""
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
        for revision, write in enumerate(writes, 2):
            write()
            until(lambda revision=revision: archive.reaches(revision), f"revision {revision} is archived")
        if not encrypted:
            until(lambda: b'"hashes":0' not in raftctl("backup", "verify", archive.url, "-wjson").stdout, "a hash")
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
    """Check that the restore point in an error can be restored, by its flags and by its time. Return its revision."""
    named = NEAREST.search(error)
    assert named is not None, error
    assert exported(archive, file, *named[3].split(), *flags)[0] == int(named[1])
    assert exported(archive, file, "--time", named[2], *flags)[0] == int(named[1])
    return int(named[1])


# list


def test_list_prints_the_same_span_in_each_format(archive: Archive) -> None:
    listed = json.loads(succeeded(raftctl("backup", "list", archive.url, "-w", "json")))
    (span,) = listed["spans"]
    timeline, first, last = span["timeline"], span["first"]["time"], span["last"]["time"]
    assert (span["first"]["revision"], span["last"]["revision"], span["baseBackups"]) == (1, 5, 1)
    assert time.time() - 3600 < parse_time(first) / 1e6 < parse_time(last) / 1e6 < time.time()
    assert listed["totalSize"] == sum(path.stat().st_size for path in archive.path.iterdir())
    head, *ends = succeeded(raftctl("backup", "list", archive.url)).splitlines()
    assert head.startswith(f"Timeline {timeline}: 1 base backup, ")
    assert ends == [f"  from revision 1 at {first}", f"  to   revision 5 at {last}"]
    table = succeeded(raftctl("backup", "list", archive.url, "-w", "table"))
    assert [cell.strip() for cell in table.splitlines()[3].split("│")[1:6]] == [timeline, "1 to 5", first, last, "1"]


def test_a_file_of_someone_else_is_reported_and_ignored(archive: Archive, file: Path) -> None:
    (archive.path / "notes.txt").write_text("mine")
    for command in ("list", "verify"):
        done = raftctl("backup", command, archive.url)
        assert "revision 5" in succeeded(done)
        assert re.fullmatch(r"Note: .*notes\.txt.*\n", done.stderr)
    assert exported(archive, file)[0] == 5


@pytest.mark.parametrize("command", ["list", "verify"])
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
    for path in archive.path.glob("*-verified-*"):
        path.unlink()
    before = set(archive.path.iterdir())
    done = raftctl("backup", "verify", archive.url, TMPDIR=str(file.parent))
    assert re.search(r"to   revision 5 .*\nVerified \d+ objects and [1-9]\d* hash(es)?\n$", succeeded(done))
    assert (done.stderr, list(file.parent.iterdir())) == ("", [])
    assert [path.name.split("-")[1] for path in set(archive.path.iterdir()) - before] == ["verified"]


# export


def test_each_revision_is_exported_by_its_number_and_by_its_time(archive: Archive, file: Path) -> None:
    for revision in CONTENTS:
        found, when = exported(archive, file, "--rev", str(revision))
        assert (found, exported(archive, file, "--time", when)[0]) == (revision, revision)
    written = int(archive.changes(5).name.split("-")[4][1:])
    assert exported(archive, file, "--time", format_time(written))[0] == exported(archive, file)[0] == 5


def test_the_printed_command_restores_and_begins_a_timeline(archive: Archive, file: Path, tmp_path: Path) -> None:
    started_us = time.time_ns() // 1000
    printed = succeeded(raftctl("backup", "export", archive.url, str(file), "--rev", "3"))
    ended_us = time.time_ns() // 1000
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
        assert started_us <= found.revision <= ended_us
        until(lambda: archive.reaches(found.revision), "the restored cluster is archived")
    file.unlink()

    old, new = (span.timeline for span in Catalog.read(open_bucket(archive.url)).spans)
    assert old == first[1] != new
    assert exported(archive, file, "--timeline", old)[0] == 5
    assert exported(archive, file, "--rev", "4")[0] == 4
    assert check_nearest(archive, file, refused(archive, file, "--rev", "6")) == 5
    for flags, timelines in (((), [old, new]), (("--timeline", new), [new])):
        verified = json.loads(succeeded(raftctl("backup", "verify", archive.url, "-w", "json", *flags)))
        assert [span["timeline"] for span in verified["spans"]] == timelines
    # A second restore must not take the revision back either.
    again = json.loads(succeeded(raftctl("backup", "export", archive.url, str(file), "--rev", "2", "-w", "json")))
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


Damage = Callable[[Path, Path], object]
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
        assert (verified.status, message in verified.stderr) == (1, True)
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
    for revision in "12":
        assert NEAREST.search(refused(archive, file, "--rev", revision)) is None
    first.write_text("damaged")
    for error in (refused(archive, file, "--rev", "1", *key), raftctl("backup", "verify", archive.url, *key).stderr):
        assert check_nearest(archive, file, error, *key) == 2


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
    assert done == (128 + number, b"True\n", "")
    assert list(file.parent.iterdir()) == []


def test_a_terminal_shows_the_progress_of_each_stage(archive: Archive, file: Path) -> None:
    status, shown, stdout = run_on_terminal("backup", "export", archive.url, str(file))
    assert (status, stdout.split()[:3]) == (0, ["Exported", "revision", "5"])
    for stage in ("reading the base backup", "replaying changes", "writing the snapshot"):
        assert re.search(f"{stage} +{FULL_BAR}", shown), shown


def test_commands_and_flags_are_completed() -> None:
    def completed(words: str) -> list[str]:
        variables = {"COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
        return raftctl(_RAFTCTL_COMPLETE="bash_complete", **variables).stdout.decode().split()

    assert completed("raftctl backup ") == ["plain,export", "plain,list", "plain,verify"]
    assert completed("raftctl backup export --tim") == ["plain,--time", "plain,--timeline"]
    assert completed("raftctl backup verify --identity ") == ["file,"]
