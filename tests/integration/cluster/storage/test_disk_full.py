"""A member on a small file system that becomes full rejects writes, keeps its data, and recovers.

Guarantees: durable-writes.
"""

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Alarm, Client, ClientError
from raftkv.client.rpcs import ALARM
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.testing import until
from tests.support.faults.small_disk import fill, mounted
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster, wait_log

NO_SPACE = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
VALUE = b"v" * 100_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A small file system, mounted for the test."""
    with mounted(tmp_path / "disk") as directory:
        yield directory


def put_until_refused(client: Client, prefix: str) -> dict[str, int]:
    """Return the revisions of the puts that were acknowledged before one was rejected for lack of space."""
    written = {}
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        key = f"{prefix}{len(written):04}"
        try:
            written[key] = client.put(key, VALUE)
        except ClientError as error:
            assert (error.code, error.message) == NO_SPACE
            return written
    raise AssertionError("no put was rejected")


def check(client: Client, written: dict[str, int]) -> None:
    """Check that acknowledged puts are present with their revisions and values."""
    for prefix in {key[0] for key in written}:
        found = {item.key: item for item in client.range(prefix=prefix).items}
        for key, revision in written.items():
            if key[0] == prefix:
                assert (found[key].revision, found[key].value) == (revision, VALUE)


def disarm(client: Client, member_id: int) -> None:
    action = rpc_pb2.AlarmRequest.DEACTIVATE
    client.call(ALARM, rpc_pb2.AlarmRequest(action=action, memberID=member_id, alarm=rpc_pb2.NOSPACE))


def wait_cleared(client: Client) -> None:
    until(lambda: not client.admin.alarms(), "the member clears its alarm")


def restart(running: Cluster, member: Process) -> None:
    member.kill()
    member.start()
    running.wait_ready(member)


def test_a_nearly_full_disk_raises_the_alarm_and_space_can_be_freed(disk: Path) -> None:
    with cluster(disk, 1) as one, one.client() as client:
        (member,) = one.members
        member_id = client.admin.status().member_id
        fill(disk, 80 << 20)
        written = put_until_refused(client, "k")
        assert len(written) > 20
        assert client.admin.alarms() == [Alarm(member_id, "NOSPACE")]
        # Reads, deletions and compaction are served, also after a crash.
        restart(one, member)
        check(client, written)
        deleted, _ = sorted(written.popitem() for _ in range(2))
        assert client.delete(deleted[0]) == 1
        client.admin.compact(client.admin.status().revision, physical=True)
        with pytest.raises(ClientError) as refused:
            client.put("k", "more")
        assert (refused.value.code, refused.value.message) == NO_SPACE
        # The alarm is raised again while there is no space. The last put may have left slightly more than the reserve.
        fill(disk, 48 << 20)
        disarm(client, member_id)
        deadline = time.monotonic() + START_SECONDS
        while not client.admin.alarms():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        (disk / "ballast").unlink()
        wait_cleared(client)
        client.admin.defragment()
        written["more"] = client.put("more", VALUE)
        check(client, written)
        before = client.admin.hash_keys()
        restart(one, member)
        after = client.admin.hash_keys()
        assert (after.hash, after.revision) == (before.hash, before.revision)


def test_no_acknowledged_write_is_lost_if_the_disk_becomes_completely_full_during_writes(
    disk: Path, tmp_path: Path
) -> None:
    with cluster(disk, 1) as one, one.client() as client:
        (member,) = one.members
        member_id = client.admin.status().member_id
        written = {key: client.put(key, VALUE) for key in (f"a{number:04}" for number in range(50))}
        # During the puts, changes that are not flushed to the store yet will find no space. The space for the log is
        # already allocated.
        with ThreadPoolExecutor(1) as pool:
            putting = pool.submit(put_until_refused, client, "b")
            while client.count("b") < 5:
                assert not putting.done()
            member.pause()
            fill(disk, 0)
            member.signal(signal.SIGCONT)
            written |= putting.result()
        wait_log(member, "cannot write the store")
        assert client.admin.alarms() == [Alarm(member_id, "NOSPACE")]
        check(client, written)
        with pytest.raises(ClientError) as refused:
            client.admin.defragment()
        assert (refused.value.code, refused.value.message) == NO_SPACE
        restart(one, member)
        check(client, written)
        # A backup needs no space on the member.
        assert client.admin.save_snapshot(tmp_path / "s.db").size > 50 * len(VALUE)
        assert sorted(os.listdir(member.data / "member")) == ["known-peers", "lock", "store", "wal"]
        (disk / "ballast").unlink()
        wait_cleared(client)
        written["c"] = client.put("c", VALUE)
        client.admin.defragment()
        restart(one, member)
        check(client, written)
