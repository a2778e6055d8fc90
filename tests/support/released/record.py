"""`python -m tests.support.released.record [COMMIT]` records what a commit writes, by default HEAD.

The commit's own programs write every file. The checkout only sends requests, and notes what it sees. The parts are:

    stopped/          a data directory after a clean stop
    killed/           one after SIGKILL: the log has entries that the store lacks
    forced/           that of one of three members, after --force-new-cluster, more writes and a clean stop
    forced-killed/    the same before any flush, so that only the log has the forced start
    restored/         one from `snapshot restore --bump-revision N --mark-compacted`, which has never been started
    bumped/           the same after more writes
    embedded/         that of an embedded member
    folder/           the directory of `raftctl cluster` with a revoked user, in `cluster`, and its member's `data`
    snapshot.db       a snapshot of `stopped`
    export.jsonl      an export of `stopped`
    plain/            the archive of `stopped`
    encrypted/        the archive of `killed`, with its private key in `key`, which protects nothing else
    timelines/        the archive of `forced`, with a timeline before the forced start and one after it
"""

import json
import shutil
import signal
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

from pyrage.x25519 import Identity

from raftkv.backup.archive import Catalog, open_bucket
from raftkv.client import Client, ClientError
from raftkv.supervision.process import ServerProcess
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.support.builders.restoring import restore_flags, start_with_auth
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.released.builds import Build, git
from tests.support.released.samples import DIRECTORY, EXPECTED, ROOT_LOGIN, SUFFIX, observe
from tests.support.released.writes import enable_auth, write_first, write_last, write_second

_FOLDER_MEMBER = "a=127.0.0.1:12946"
"""`raftctl cluster` will always ask at this address too, so it has a port that no test chooses."""


class _Recorder:
    """Runs a build in `scratch`, and collects the parts in `sample`."""

    def __init__(self, build: Build, scratch: Path, sample: Path) -> None:
        self._build = build
        self._scratch = scratch
        self._sample = sample
        self.parts: dict[str, Any] = {}

    def _raftctl(self, *arguments: str) -> bytes:
        done = self._build.raftctl(*arguments, *LONG_TIMEOUTS)
        assert done.status == 0, done.stderr
        return done.stdout

    def _cluster(self, name: str, size: int, *flags: str) -> Cluster:
        return Cluster(self._scratch / name, size, "--bcrypt-cost", "4", *flags, program=self._build.program)

    def _url(self, archive: str) -> str:
        return f"file://{self._sample / archive}"

    def _wait_archived(self, client: Client, archive: str) -> None:
        revision, bucket = client.range(prefix="").revision, open_bucket(self._url(archive))
        until(lambda: any(span.last.revision == revision for span in Catalog.read(bucket).spans), "archived")

    def _state(self, data: Path) -> Any:
        done = self._build.python("-m", "tests.support.released.replay", str(data))
        assert done.status == 0, done.stderr
        return json.loads(done.stdout)

    def _keep(self, name: str, data: Path, seen: Any, kind: str = "directory") -> None:
        shutil.copytree(data, self._sample / name, ignore=shutil.ignore_patterns("*.sock"))
        self.parts[name] = {"kind": kind, "seen": seen, "state": self._state(data)}

    def _fill(self, running: Cluster, archive: str) -> None:
        """Write the first two rounds and enable authentication. Each round ends with a stop, which flushes."""
        running.start()
        with running.client() as client:
            self._wait_archived(client, archive)
            write_first(client)
        running.stop()
        running.start()
        with running.client() as client:
            write_second(client)
            enable_auth(client)
        with running.client(**ROOT_LOGIN) as client:
            self._wait_archived(client, archive)
        for member in running.members:
            with member.client(**ROOT_LOGIN) as client:
                # A linearizable read waits until this member has all writes.
                client.count()
        running.stop()

    def _finish(self, member: Process, archive: str = "", *, flush: bool = True) -> Any:
        """Start a member that has been filled, write the last round, and return what clients see."""
        member.set_variable("RAFTKV_FAILPOINTS", "" if flush else "store-flush=delay(3600)")
        member.start()
        member.wait_ready(**ROOT_LOGIN)
        with member.client(**ROOT_LOGIN) as client:
            write_last(client)
            seen = observe(client)
            if archive:
                self._wait_archived(client, archive)
                self.parts[archive] = {"kind": "archive", "seen": seen}
        return seen

    def stopped(self) -> None:
        with self._cluster("stopped", 1, "--backup-url", self._url("plain")) as running:
            self._fill(running, "plain")
            (member,) = running.members
            seen = self._finish(member, "plain")
            root = "--endpoints", member.endpoint, "--user", "{user}:{password}".format(**ROOT_LOGIN)
            self._raftctl("snapshot", "save", str(self._sample / "snapshot.db"), *root)
            (self._sample / "export.jsonl").write_bytes(self._raftctl("export", "", *root))
            member.stop()
        self._keep("stopped", member.data, seen)
        self.parts["snapshot.db"] = {"kind": "snapshot", "seen": seen}
        self.parts["export.jsonl"] = {"kind": "export", "seen": seen}

    def killed(self) -> None:
        identity = Identity.generate()
        (self._sample / "key").write_text(f"{identity}\n")
        flags = "--backup-url", self._url("encrypted"), "--backup-recipient", str(identity.to_public())
        with self._cluster("killed", 1, *flags) as running:
            self._fill(running, "encrypted")
            seen = self._finish(running.members[0], "encrypted", flush=False)
        self._keep("killed", running.members[0].data, seen)

    def forced(self) -> None:
        with self._cluster("forced", 3, "--backup-url", self._url("timelines")) as running:
            self._fill(running, "timelines")
            member = running.members[0]
            member.arguments.append("--force-new-cluster")
            seen = self._finish(member, flush=False)
            member.kill()
            self._keep("forced-killed", member.data, seen)
            member.arguments.remove("--force-new-cluster")
            member.set_variable("RAFTKV_FAILPOINTS", "")
            member.start()
            member.wait_ready(**ROOT_LOGIN)
            with member.client(**ROOT_LOGIN) as client:
                client.put("/after", "the restart")
                self._wait_archived(client, "timelines")
                seen = observe(client)
            member.stop()
        self._keep("forced", member.data, seen)
        self.parts["timelines"] = {"kind": "archive", "seen": seen}

    def restored(self) -> None:
        with self._cluster("restored", 1) as running:
            (member,), unused = running.members, self._scratch / "unused"
            flags = *restore_flags(running, 0), "--bump-revision", "1000000", "--mark-compacted"
            self._raftctl("snapshot", "restore", str(self._sample / "snapshot.db"), *flags)
            shutil.copytree(member.data, unused)
            start_with_auth(running)
            with member.client(**ROOT_LOGIN) as client:
                self._keep("restored", unused, observe(client))
                client.put("/config/size", "5")
                client.delete("/binary")
                seen = observe(client)
            member.stop()
        self._keep("bumped", member.data, seen)

    def embedded(self) -> None:
        data = self._scratch / "embedded"
        run, program = RunDirectory.of(data), self._build.module("tests.support.released.embedding")
        application = ServerProcess("application", [str(data)], self._scratch / "application.log", program=program)
        application.start()
        try:
            until(run.working.exists, "the embedded member is ready")
            with Client(f"unix://{run.socket}", timeout=CALL_SECONDS) as client:
                for write in (write_first, write_second, write_last):
                    write(client)
                seen = observe(client)
            application.signal(signal.SIGTERM)
            assert application.wait() == 0, application.log()
        finally:
            application.kill()
            until(lambda: not run.is_supervised(), "the embedded member has stopped")
        self._keep("embedded", data, seen, "embedded")

    def folder(self) -> None:
        folder, data = self._sample / "folder/cluster", self._sample / "folder/data"

        def manage(*arguments: str) -> None:
            self._raftctl("cluster", *arguments, f"--dir={folder}")

        def is_refused() -> bool:
            with Client(credentials=folder.with_name("revoked")) as client:
                try:
                    client.count("/config/")
                except ClientError:
                    return True
            return False

        manage("init", _FOLDER_MEMBER)
        flags = [f"--config-file={folder}/members/a/raftkv.yaml", f"--data-dir={data}"]
        member = ServerProcess("a", flags, self._scratch / "a.log", program=self._build.program)
        member.start()
        try:
            with Client(credentials=folder / "users/root", timeout=CALL_SECONDS) as client:
                until(lambda: client.count() == 0, "the member serves")
                for user in ("shop", "former"):
                    manage("grant", user, "--prefix", "/config/", "--read-only")
                shutil.copytree(folder / "users/former", folder.with_name("revoked"))
                manage("revoke", "former")
                until(is_refused, "the member has read the revocation")
                for write in (write_first, write_second, write_last):
                    write(client)
                seen = observe(client)
            member.signal(signal.SIGTERM)
            assert member.wait() == 0, member.log()
        finally:
            member.kill()
        self.parts["folder"] = {"kind": "folder", "seen": seen, "time": int(time.time())}


def _without_owner(file: tarfile.TarInfo) -> tarfile.TarInfo:
    return file.replace(uid=0, gid=0, uname="", gname="", deep=False)


def record(commit: str, directory: Path) -> Path:
    """Write the sample of a commit to a new file in `directory`, and return its path."""
    commit = git("rev-parse", f"{commit}^{{commit}}").decode()[:8]
    with tempfile.TemporaryDirectory() as name:
        scratch, sample = Path(name), Path(name, "sample")
        build = Build(scratch / "build", commit)
        file = directory / f"{build.version}+{commit}{SUFFIX}"
        assert not file.exists(), f"{file} exists: delete it first, unless this commit has been released"
        sample.mkdir()
        recorder = _Recorder(build, scratch, sample)
        recorder.stopped()
        recorder.killed()
        recorder.forced()
        recorder.restored()
        recorder.embedded()
        recorder.folder()
        (sample / EXPECTED).write_text(json.dumps(recorder.parts))
        with tarfile.open(file, "x:xz") as packed:
            # Collecting the tests reads only the first file.
            for path in sorted(sample.iterdir(), key=lambda one: (one.name != EXPECTED, one.name)):
                packed.add(path, path.name, filter=_without_owner)
    return file


if __name__ == "__main__":
    print(record(sys.argv[1] if sys.argv[1:] else "HEAD", DIRECTORY))
