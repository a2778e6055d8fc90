"""Snapshots, rewrites, defragmentations and open readers share one disk, and none of them leaves it jammed.

Guarantees: full-disks.
"""

import contextlib
import random
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError, Put
from raftkv.pb import rpc_pb2
from raftkv.testing import until
from tests.integration.cluster.store_files import flush
from tests.support.faults.small_disk import fill, free, mounted
from tests.support.programs.processes import STABLE_LEADER, Process, cluster, first_index, wait_log
from tests.support.remedies import advised, wait_gone

MIB = 1 << 20
VALUE = random.Random(1).randbytes(MIB // 10)
RAISED = "alarm NOSPACE of member"


def write(client: Client, mib: int) -> None:
    """Write ten interleaved prefixes, so that each segment holds all of them."""
    for number in range(mib):
        client.txn(then=[Put(f"{prefix}/{number}", VALUE) for prefix in range(10)])


def clean_up(client: Client, prefixes: int) -> None:
    for prefix in range(prefixes):
        client.delete(prefix=f"{prefix}/")
    client.admin.compact(client.admin.status().revision, physical=True)


@contextlib.contextmanager
def stalled(member: Process, path: str, request: bytes = b"") -> Iterator[Iterator[bytes]]:
    """Open a stream of responses, and read only the first one."""
    with grpc.insecure_channel(member.endpoint.removeprefix("http://"), [("grpc.http2.bdp_probe", 0)]) as channel:
        responses = channel.unary_stream(f"/etcdserverpb.{path}")(request)
        next(responses)
        yield responses


@pytest.mark.parametrize(("prefixes", "free_mib"), [(4, 63), pytest.param(10, 30, marks=pytest.mark.soak)])
def test_a_member_that_missed_the_clean_up_returns(tmp_path: Path, prefixes: int, free_mib: int) -> None:
    """After four prefixes, no segment of the leader is dead enough for an ordinary rewrite."""
    flags = *STABLE_LEADER, "--snapshot-count", "20", "--snapshot-catchup-entries", "5"
    with mounted(tmp_path / "m1") as disk, cluster(tmp_path, 3, *flags) as three:
        small = three.members[1]
        with three.client(small) as client:
            write(client, 50)
            flush(small)
            fill(disk, free_mib * MIB)
            until(client.admin.alarms, "the disk is full")
            small.stop()
            last = client.admin.status().raft_index
            clean_up(client, prefixes)

            def needs_snapshot() -> bool:
                client.delete("nothing")
                return all(first_index(member) > last for member in three.serving_members())

            until(needs_snapshot, "the log is compacted", pause=0.02)
            until(lambda: not client.admin.alarms(), "the leader clears the alarm")
            fill(disk, free_mib * MIB)
            small.start()
            wait_log(small, "continues from a snapshot")
        with small.client() as own:
            until(partial(own.put, "after", "the clean-up"), "the member accepts a put")
            assert own.count("9/") == (0 if prefixes == 10 else 50)
            assert not own.admin.alarms()
        assert small.log().count(RAISED) == 1


@pytest.mark.parametrize(
    ("mib", "prefixes"),
    [(100, 6), pytest.param(100, 10, marks=pytest.mark.soak), pytest.param(260, 4, marks=pytest.mark.soak)],
)
def test_a_stalled_backup_is_named_and_ended_and_nothing_is_copied(tmp_path: Path, mib: int, prefixes: int) -> None:
    with mounted(tmp_path / "m0", 400 + mib) as disk, cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        write(client, mib)
        flush(member)
        everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
        # A RangeStream holds no file between two responses.
        with stalled(member, "KV/RangeStream", everything), stalled(member, "Maintenance/Snapshot") as backup:
            fill(disk, 63 * MIB)
            until(client.admin.alarms, "the disk is full")
            before = free(disk)
            clean_up(client, prefixes)
            found = advised(one.endpoints, "full", Remedy.END_READER)
            assert free(disk) > before - MIB
            assert "A client's snapshot holds" in " ".join(found["evidence"])
            wait_log(member, "has read nothing for 30 s")
            until(lambda: free(disk) > before + 35 * MIB, "the dead records are reclaimed")
            with pytest.raises(grpc.RpcError, match="has read nothing for 30 s"):
                list(backup)
            wait_gone(one.endpoints, "full")
            client.put("after", "the backup")
        assert "cannot write" not in member.log()


@pytest.mark.soak
def test_a_slow_backup_is_not_ended(tmp_path: Path) -> None:
    with mounted(tmp_path / "m0") as disk, cluster(tmp_path, 1) as one, one.client() as client:
        write(client, 50)
        flush(one.members[0])
        with stalled(one.members[0], "Maintenance/Snapshot") as backup:
            clean_up(client, 10)
            fill(disk, 60 * MIB)
            # About 1 Mbit/s, for longer than a stall may last.
            for _ in range(160):
                next(backup)
                time.sleep(0.25)
            assert client.admin.alarms()
            assert list(backup)
        until(partial(client.put, "after", "the backup"), "the member accepts a put")


@pytest.mark.parametrize("free_mib", [(66, 72), pytest.param((100,), marks=pytest.mark.soak)], ids=str)
def test_a_defragmentation_does_what_fits_and_raises_no_alarm(tmp_path: Path, free_mib: tuple[int, ...]) -> None:
    with mounted(tmp_path / "m0", 400) as disk, cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        write(client, 100)
        for number in range(0, 100, 3):
            client.delete(f"0/{number}")
        flush(member)
        client.admin.compact(client.admin.status().revision, physical=True)
        for mib in free_mib:
            (disk / "ballast").unlink(missing_ok=True)
            fill(disk, mib * MIB)
            try:
                client.admin.defragment()
            except ClientError as error:
                assert "the disk has no room for a copy" in error.message
            else:
                status = client.admin.status()
                assert status.db_size == status.db_size_in_use
            client.put("after", "the defragmentation")
            assert RAISED not in member.log()
            assert free(disk) >= (mib - 1) * MIB
