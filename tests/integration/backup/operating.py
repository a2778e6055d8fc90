"""What an operator does with a continuous backup: configure it, read its reports, and check that it restores."""

import contextlib
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from pyrage.x25519 import Identity

from raftkv.admin.doctor.backup_problems import DIAGNOSES
from raftkv.admin.doctor.pages import MetricsPage
from raftkv.backup.archive import Bucket
from raftkv.backup.archive.errors import ObjectMissing
from raftkv.backup.archiver import Problem
from raftkv.testing import until
from tests.integration.cluster.archives import keys_of_file, metric, put
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process
from tests.support.programs.zygote import raftctl
from tests.support.remedies import finding

KEY = Identity.generate()
"""The private key of most archives. Members cannot replay an encrypted one, which they would do every second."""


class ExportRefused(Exception):
    """`raftctl backup export` has failed. The message is its output."""


def flags(bucket: Bucket, key: Identity | None = KEY) -> tuple[str, ...]:
    """Return the flags of members that archive to a bucket, repeat all checks every second, and keep their leader."""
    paced = ("--backup-check-interval", "1s", "--backup-interval", "100ms")
    return ("--backup-url", bucket.url, "--backup-recipient", recipient(key), *paced, *STABLE_LEADER)


def recipient(key: Identity | None) -> str:
    """Return the value of --backup-recipient for a private key, or for no encryption."""
    return "" if key is None else str(key.to_public())


def restart(member: Process, flag: str = "", value: str = "") -> None:
    """Restart a member, optionally with another value of a flag, and wait until it serves."""
    member.stop()
    if flag:
        member.set_flag(flag, value)
    member.start()
    member.wait_ready()


def elect(running: Cluster, member: Process) -> None:
    """Transfer the leadership to a member."""

    def leads() -> bool:
        if (leader := running.leader()) is not member:
            with leader.client() as client:
                client.admin.move_leader(member.id)
        return leader is member

    until(leads, f"{member} leads")


# Reports


def _samples(member: Process, name: str) -> list[tuple[dict[str, str], float]]:
    return MetricsPage(get(member, "/metrics")[1]).samples(f"raftkv_backup_{name}")


def problems(member: Process) -> set[Problem]:
    """Return the problems in a member's metrics."""
    return {Problem(labels["kind"]) for labels, value in _samples(member, "problem") if value}


def timeline_of(member: Process) -> str:
    """Wait until a member's cluster has a timeline, and return its ID."""
    return until(lambda: _samples(member, "info")[0][0]["timeline"], f"{member} has a timeline")


def logged(member: Process, kind: Problem, words: str = "") -> str:
    """Wait until a member has a problem in its metrics, and with `words` in its log. Return that line."""
    pattern = rf"the backup has a problem \({kind}\): .*{re.escape(words)}.*"
    until(lambda: kind in problems(member), f"the metrics have the problem {kind} (see {member.log_file})", pause=0.2)
    return str(until(lambda: re.findall(pattern, member.log()), f"{pattern} is in {member.log_file}")[-1])


def reported(member: Process, kind: Problem, words: str = "") -> str:
    """Like `logged`, and wait until `raftctl doctor` names the problem too."""
    line = logged(member, kind, words)
    (code,) = (one.code for one in DIAGNOSES if kind in one.sentences)
    finding(member.endpoint, code)
    return line


# Restoring


def objects(bucket: Bucket) -> dict[str, bytes]:
    """Return the contents of all objects, by name. Those that a leader deletes meanwhile are left out."""
    found = {}
    for name in bucket.list():
        with contextlib.suppress(ObjectMissing):
            found[name] = bucket.get(name)
    return found


@contextlib.contextmanager
def key_file(key: Identity = KEY) -> Iterator[Path]:
    """Yield a file for --identity, which is alone in a temporary directory."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "key")
        path.write_text(f"{key}\n")
        yield path


def export(bucket: Bucket, *options: str, key: Identity = KEY) -> dict[bytes, bytes]:
    """Run `raftctl backup export`, and return the keys and values of the snapshot.

    Raises:
        ExportRefused: the command has failed, and has left no file.
    """
    with key_file(key) as identity:
        file = identity.with_name("exported.db")
        done = raftctl("backup", "export", bucket.url, str(file), "--identity", str(identity), *options)
        assert (done.status, file.exists()) in ((0, True), (1, False)), done.stderr
        if done.status:
            raise ExportRefused(done.stderr)
        return keys_of_file(file)


def wait_checked(leader: Process, revision: int, check: str = "intact") -> None:
    """Wait until a leader reports a revision as "intact" or "verified"."""
    what = f"revision {revision} is {check} (see {leader.log_file})"
    until(lambda: metric(leader, f"{check}_revision") >= revision, what, pause=0.2)


def check_backup_works(running: Cluster, bucket: Bucket, key: Identity = KEY) -> None:
    """Check that a new write is archived, that all problems end, and that an export equals the cluster's keys."""
    wait_checked(running.leader(), put(running, "latest"))
    until(lambda: not any(map(problems, running.members)), f"all problems end (see {running.directory})", pause=0.2)
    with running.client() as client:
        assert export(bucket, key=key) == {item.key.encode(): item.value for item in client.scan()}
