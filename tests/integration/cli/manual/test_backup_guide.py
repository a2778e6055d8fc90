"""Runs the commands of the pages about backups and restores in a shell, and compares their output.

Times, IDs and revisions differ in each run. A value in a transcript stands for the one that was really printed,
which then replaces it in later commands, as if the reader had copied it.

Guarantees: exact-restores.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import botocore.session
import pytest

from raftkv.backup.archive import format_time, open_bucket
from raftkv.backup.archive.names import LABEL
from raftkv.client import Client
from raftkv.testing import until
from tests.support.builders.lost_cluster import shorten_silences
from tests.support.paths import ROOT
from tests.support.programs import stand_in, zygote
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.etcd_programs import find, required
from tests.support.programs.processes import CALL_SECONDS, free_ports
from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.programs.s3_server import CREDENTIALS, s3_server

PAGES = "".join((ROOT / "docs" / name).read_text() for name in ("backup.md", "recover.md"))
BLOCK = re.compile(r"^ *```(?:sh|console)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
COPIED = r"\d{4}-\d\d-\d\dT[\d:.]+Z|\b[0-9a-f]{16}\b|\b\d{10,}\b"
COUNTED = r"[\d.]+ (?:k?B|objects?|hash(?:es)?|base backups?)\b|never verified|revision \d+ was verified at \S+"
"""What depends on the progress of the cluster's own work."""
FIRST_BACKUP = """\
$ raftctl put /config/color blue
OK
$ raftctl put /config/size large
OK
$ raftctl backup list file:///mnt/backup
Timeline 5f0c2a9be4d17386 (default): 2 keys, 1.1 kB
  written by  cluster cdf818194e3a8c32 of default
  parent      none
  from        revision 1 at 2026-03-01T14:00:00.412907Z
  to          revision 3 at 2026-03-01T14:04:51.630218Z (1 base backup)
  status      revision 1 was verified at 2026-03-01T14:01:00.871530Z
$ raftctl backup verify file:///mnt/backup
Replayed 3 objects of timeline 5f0c2a9be4d17386
  from revision 1 at 2026-03-01T14:00:00.412907Z
  to   revision 3 at 2026-03-01T14:04:51.630218Z
Verified revision 3 at 2026-03-01T14:04:49.507113Z: 2 hashes matched
"""
"""A transcript that shows the time and the timeline which the page's later commands use."""
OLD_TIMELINE = """\
$ raftctl backup export file:///mnt/backup old.db --timeline 5f0c2a9be4d17386 --rev 2 | grep saved
Snapshot saved at old.db: 1 key, 57 kB
$ raftctl get --from old.db /config/color
/config/color
blue
"""
EXPORT = """\
$ raftctl backup export file:///mnt/backup newest.db 2>/dev/null | grep -e --bump
  raftctl snapshot restore newest.db --bump-revision 1000000000 --mark-compacted \
--initial-cluster-token restored-9b1e44c07d2a6f35
"""
UNAVAILABLE = """\
$ raftctl backup export file:///mnt/backup later.db --rev 100 || echo failed
Error: file:///mnt/backup does not cover revision 100; the nearest restore point is \
revision 4 at 2026-03-01T14:05:07.118342Z (--rev 4 --timeline 5f0c2a9be4d17386)
failed
"""
INTRUDER = "After an intruder has deleted the archive"
RCLONE = shutil.which("rclone", path=CACHE / "rclone-1.73.3/bin") or shutil.which("rclone")


def examples(heading: str) -> list[str]:
    """Return the commands of a section."""
    section = re.split(r"^#+ ", PAGES.split(f"# {heading}\n")[1], flags=re.MULTILINE)[0]
    return [line.strip() for block in BLOCK.findall(section) for line in block.replace("\\\n", "").splitlines()]


class Reader:
    """Follows the page in a directory. A command that starts a server kills the previous one."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.replacements = {"/mnt/backup": str(directory / "archive")}
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self._endpoint = client
        self._server: subprocess.Popen[bytes] | None = None
        self._archiving = False
        self._exported: dict[str, str] = {}
        self._listening = {"ETCD_LISTEN_PEER_URLS": peer} | dict.fromkeys(
            ("ETCD_LISTEN_CLIENT_URLS", "ETCD_ADVERTISE_CLIENT_URLS"), client
        )

    def follow(self, heading: str) -> None:
        assert examples(heading)
        self._type((command, None) for command in examples(heading))

    def replay(self, transcript: str) -> None:
        """Run the commands of a transcript, and compare their output."""
        self._type(part.partition("\n")[::2] for part in f"\n{transcript.rstrip()}".split("\n$ ")[1:])

    def _type(self, steps: Iterable[tuple[str, str | None]]) -> None:
        for documented, printed in steps:
            command = re.sub(
                "|".join(map(re.escape, self.replacements)), lambda old: self.replacements[old[0]], documented
            )
            program, *words = command.split()
            if program == "export":
                self._exported.update(word.split("=", 1) for word in words)
            elif program in ("raftkv", "etcd"):
                self._serve(command)
            else:
                if command.startswith("raftctl backup") and self._archiving:
                    until(lambda url=words[2]: self.is_archived(url), "the archive has every change")
                if command.startswith("raftctl backup verify") and self._server is not None:
                    until(lambda words=words: self._is_verified(words), "the cluster has recorded a hash", pause=0.5)
                output = self.run(command)
                if printed is not None:
                    self._compare(printed, output.rstrip("\n").replace(self.replacements["/mnt/backup"], "/mnt/backup"))

    def _variables(self, **more: str) -> dict[str, str]:
        path = stand_in.search_path(os.path.dirname(find("etcd")), os.environ["PATH"])
        settings = {"ETCDCTL_ENDPOINTS": self._endpoint, "ETCDCTL_COMMAND_TIMEOUT": "60s"}
        return environment(PATH=path, **settings, **self._exported, **more)

    def run(self, command: str) -> str:
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=self.directory,
            env=self._variables(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=BOUND_SECONDS,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}"
        return done.stdout

    def _compare(self, printed: str, output: str) -> None:
        parts = re.split(f"({COPIED}|{COUNTED})", printed)
        pattern = "".join(
            re.escape(part) if place % 2 == 0 else f"({COUNTED})" if " " in part else r"([\w:.-]+)"
            for place, part in enumerate(parts)
        )
        found = re.fullmatch(pattern, output)
        assert found is not None, f"the transcript has\n{printed}\nbut the output is\n{output}"
        self.replacements.update(pair for pair in zip(parts[1::2], found.groups(), strict=True) if " " not in pair[0])

    def _serve(self, command: str) -> None:
        if (restoring := re.search(r"--restore-from (\S+)", command)) and self._server is not None:
            until(lambda: self.is_archived(restoring[1]), "the archive has every change")
        self.close()
        if restoring:
            shorten_silences(restoring[1])
        self._archiving = "--backup-url" in command
        if self._archiving:
            # The next hash could otherwise be minutes away.
            command += " --backup-check-interval 1s"
        command = re.sub("^raftkv", lambda _: f'"{sys.executable}" -m raftkv', command)
        with (self.directory / "server.log").open("ab") as log:
            self._server = subprocess.Popen(
                ["sh", "-c", f"exec {command}"],
                cwd=self.directory,
                env=self._variables(**self._listening),
                stdout=log,
                stderr=log,
            )
        until(self._revision, f"`{command}` is ready")
        if url := re.search(r"--backup-url (\S+)", command):
            until(lambda: self.is_archived(url[1]), "the first base backup is archived")

    def _revision(self) -> int:
        assert self._server is not None
        assert self._server.poll() is None, (self.directory / "server.log").read_text()
        with Client(self._endpoint, timeout=1.0) as client:
            return client.range("any").revision

    def is_archived(self, url: str) -> bool:
        listed = zygote.raftctl("backup", "list", url, "-w", "json", **self._exported)
        return listed.status == 0 and json.loads(listed.stdout)["spans"][-1]["last"]["revision"] == self._revision()

    def _is_verified(self, words: list[str]) -> bool:
        words = [str(self.directory / word) if word.endswith(".key") else word for word in words]
        done = zygote.raftctl(*words, "-w", "json", **self._exported)
        return done.status == 0 and json.loads(done.stdout)["verified"]["revision"] == self._revision()

    def close(self) -> None:
        if self._server is not None:
            self._server.kill()
            self._server.wait(CALL_SECONDS)
        self._server, self._archiving = None, False


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with contextlib.closing(Reader(tmp_path)) as opened:
        yield opened


@required
def test_the_recoveries(reader: Reader) -> None:
    reader.follow("To a directory")
    reader.replay(FIRST_BACKUP)
    reader.follow("Verify the archive")

    assert reader.run("raftctl del /config --prefix") == "2\n"
    until(lambda: reader.is_archived(f"file://{reader.directory}/archive"), "the archive has the mistake")
    reader.close()
    (reader.directory / "default.raftkv/member").rename(reader.directory / "old-member")
    reader.follow("Restore to a point in time")
    assert reader.run("raftctl get /config --prefix --print-value-only") == "blue\nlarge\n"

    reader.run("raftctl put /config/color green")
    reader.follow("Timelines")
    (reader.directory / "old.db").unlink()
    reader.replay(OLD_TIMELINE)

    reader.follow("Recover from a lost site")
    assert reader.run("raftctl get /config/color --print-value-only") == "green\n"

    reader.replay(EXPORT)
    reader.follow("Restore into etcd")
    assert reader.run("etcdctl get /config/color --print-value-only") == "green\n"
    reader.replay(UNAVAILABLE)


def test_encryption(reader: Reader) -> None:
    reader.follow("Encryption")
    assert "is encrypted" in zygote.raftctl("backup", "verify", f"file://{reader.directory}/archive").stderr


def test_no_section_is_left_out() -> None:
    about_the_archive = re.sub(r"^## \w+ a snapshot$.*?(?=^# |\Z)", "", PAGES, flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.*)", about_the_archive, re.MULTILINE)
    followed = set(re.findall(r'reader\.follow\("(.*)"\)', Path(__file__).read_text()))
    # test_revert.py follows the section on undoing.
    assert set(filter(examples, headings)) == {*followed, INTRUDER, "Undo changes of some keys"}


@pytest.mark.soak
@pytest.mark.skipif(RCLONE is None, reason="needs rclone")
def test_a_locked_bucket_is_restored_after_an_attack(reader: Reader, tmp_path: Path) -> None:
    lock = json.loads(re.findall(r'^{"ObjectLockEnabled.*', PAGES, re.MULTILINE)[0])
    with s3_server(tmp_path / "s3") as server:
        with contextlib.closing(botocore.session.Session().create_client("s3", "us-east-1")) as admin:
            admin.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
            admin.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
        reader.replacements |= {
            "https://s3.example.com": server.endpoint,
            "=KEY_ID": f"={CREDENTIALS['AWS_ACCESS_KEY_ID']}",
            "=SECRET": f"={CREDENTIALS['AWS_SECRET_ACCESS_KEY']}",
            "backups/": "locked/",
            "/mnt/rescued": str(tmp_path / "copy"),
            "rclone copy": f"{RCLONE} copy",
        }
        # Only the page's commands may set the variables.
        with pytest.MonkeyPatch.context() as patch:
            for name in ("AWS_ENDPOINT_URL", *CREDENTIALS):
                patch.delenv(name)
            reader.follow("To S3")
        bucket = open_bucket("s3://locked/production")
        reader.run("raftctl put /config/color blue")
        until(lambda: reader.is_archived(bucket.url), "the archive has every change")
        reader.close()

        # The times of versions are whole seconds.
        before = int(time.time()) + 1
        until(lambda: time.time() > before + 1, "the next second has passed")
        reader.replacements["2026-03-02T09:00:00Z"] = format_time(before * 10**6)
        names = [*bucket.list()]
        for name in names[::2]:
            bucket.put(name, b"ransom")
        bucket.delete(names[1:])
        assert zygote.raftctl("backup", "verify", bucket.url).status == 1

        reader.follow(INTRUDER)
        assert reader.run("raftctl get /config/color --print-value-only") == "blue\n"
        # These two are written only once, so their locks end first.
        for path in [tmp_path / "copy" / LABEL, *(tmp_path / "copy").glob("*-manifest")]:
            path.unlink()
        reader.run(f"raftctl backup export file://{tmp_path}/copy unlabelled.db")
