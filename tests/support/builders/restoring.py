"""Data directories created by `raftctl snapshot restore`, and members that run on them."""

import contextlib
import itertools
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.client import Client, Event, Item
from raftkv.store.engine import Backend
from raftkv.store.mvcc import hash_as_etcd
from raftkv.testing import until
from tests.support.programs import zygote
from tests.support.programs.processes import CALL_SECONDS, Cluster


def raftctl(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    done = zygote.raftctl(*arguments)
    return subprocess.CompletedProcess(arguments, done.status, done.stdout, done.stderr.encode())


def restore_flags(running: Cluster, place: int, token: str = "restored") -> list[str]:
    """Return the restore flags for one member of a cluster."""
    settings = dict(itertools.pairwise(running.members[place].arguments))
    names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    return [word for name in names for word in (name, settings[name])] + ["--initial-cluster-token", token]


def history_of(file: Path) -> tuple[int, int]:
    """Return the hash and the revision that HashKV reports for a snapshot in etcd's format."""
    backend = Backend()
    with EtcdFile(str(file)) as opened:
        convert(opened, backend)
    hashed = hash_as_etcd(backend.view())
    return hashed.crc, hashed.revision


@contextlib.contextmanager
def restored(directory: Path, size: int, file: Path, *flags: str, auth: bool = False) -> Iterator[Cluster]:
    """Run a cluster whose members are restored from one file. `auth` says whether it has authentication enabled."""
    running = Cluster(directory, size)
    for place in range(size):
        done = raftctl("snapshot", "restore", str(file), *restore_flags(running, place), *flags)
        assert done.returncode == 0, done.stderr
    try:
        if auth:
            start_with_auth(running)
        else:
            running.start()
        yield running
    finally:
        running.close()


def start_with_auth(running: Cluster) -> None:
    """Start the members of a cluster with authentication, and wait until they are ready."""
    for member in running.members:
        member.start()
    for member in running.members:
        until(partial(member.responds, "/readyz"), f"{member} is ready (see {member.log_file})")


def all_keys(client: Client, revision: int = 0) -> list[Item[bytes]]:
    """Return all keys at a revision, with all fields."""
    return list(client.scan(revision=revision))


def changes(client: Client, first: int, last: int) -> list[Event[bytes]]:
    """Return the events between two revisions as a watcher receives them, with previous values."""
    found: list[Event[bytes]] = []
    with client.watch(prefix="", start_revision=first, previous=True) as watch:
        while not found or found[-1].revision < last:
            found += watch.next_batch(CALL_SECONDS).events
    return found
