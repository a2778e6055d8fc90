"""Writes to a cluster, and reads what its continuous backup holds."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.backup.archive import ArchiveError, BlockDecoder, Bucket, Catalog, Span, Target, export
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.client import ClientError
from raftkv.pb import rpc_pb2
from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.support.builders.etcd_files import range_of_file
from tests.support.programs.processes import Cluster, Process

NORMAL_WRITE_SECONDS = 0.05
"""Time between two writes of `writing` above which the machine or its disk counts as stalled."""


class Write(NamedTuple):
    """An acknowledged write of a new key, whose value is the key."""

    key: bytes
    revision: int
    time: float
    """Monotonic time of the response."""


def put(running: Cluster, key: str, value: str | bytes = "1") -> int:
    """Write a key, and return the revision."""
    with running.client() as client:
        return client.put(key, value)


@contextlib.contextmanager
def writing(running: Cluster) -> Iterator[list[Write]]:
    """Write up to 100 keys per second in a thread, and yield the growing list of those that were acknowledged."""
    writes: list[Write] = []
    stop = threading.Event()

    def write() -> None:
        for number in itertools.count():
            if stop.wait(0.01):
                return
            key = b"/written/%06d" % number
            with contextlib.suppress(ClientError):
                writes.append(Write(key, client.put(key, key), time.monotonic()))

    with running.client(timeout=2.0) as client:
        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield writes
        finally:
            stop.set()
            thread.join()


def wait_for_more(writes: list[Write], count: int = 20) -> None:
    """Wait until `count` more writes have been acknowledged."""
    wanted = len(writes) + count
    until(lambda: len(writes) >= wanted, f"{count} more writes are acknowledged", pause=0.01)


def point(link: Path, target: Path) -> None:
    """Let a symbolic link point elsewhere, atomically. Permissions would not stop a member that runs as root."""
    link.with_name("new link").symlink_to(target)
    link.with_name("new link").replace(link)


def metric(member: Process, name: str) -> float:
    """Return the value of `raftkv_backup_NAME`."""
    ((_, value),) = MetricsPage(get(member, "/metrics")[1]).samples(f"raftkv_backup_{name}")
    return value


def wait_archived(bucket: Bucket, revision: int, *, other_than: str = "") -> Span:
    """Wait until a revision can be restored, from another timeline than `other_than`. Return its span."""

    def found() -> Span | None:
        with contextlib.suppress(ArchiveError):
            for span in Catalog.read(bucket).spans:
                if span.timeline != other_than and span.last.revision >= revision:
                    return span
        return None

    return until(found, f"revision {revision} is archived in {bucket.url}")


def exported_keys(bucket: Bucket, target: Target, directory: Path) -> dict[bytes, bytes]:
    """Export a restore point of an unencrypted archive to `directory`/exported.db, and return its keys and values."""
    path = str(directory / "exported.db")
    export(bucket, BlockDecoder(), target, path)
    return keys_of_file(path)


def keys_of_file(path: Path | str) -> dict[bytes, bytes]:
    """Return the keys and values of a snapshot."""
    with EtcdFile(str(path)) as file:
        return {kv.key: kv.value for kv in range_of_file(file, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")).kvs}


def lost_seconds(writes: list[Write], revision: int) -> float:
    """Return for how long the cluster acknowledged writes after a revision.

    The promise holds while the archive keeps up. A stall of this machine holds up the archive together with the writes,
    so it does not count.
    """
    times = [one.time for one in writes if one.revision >= revision]
    return sum(min(later - earlier, NORMAL_WRITE_SECONDS) for earlier, later in itertools.pairwise(times))


def seconds_not_exported(bucket: Bucket, writes: list[Write], directory: Path) -> float:
    """Check that the archive holds the writes up to some point, and return the `lost_seconds` after it."""
    kept = exported_keys(bucket, Target(), directory)
    count = sum(one.key in kept for one in writes)
    assert count
    assert all(kept[one.key] == one.key for one in writes[:count])
    return lost_seconds(writes, writes[count - 1].revision)
