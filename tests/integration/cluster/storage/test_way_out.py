"""Whatever has filled the disk or the quota, the runbook leads back to working puts, and loses no other key.

Guarantees: full-disks.
"""

import contextlib
import os
import random
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError, Put
from raftkv.system.files import free_inodes
from raftkv.system.resources import UNLIMITED
from raftkv.testing import until
from tests.support.faults.small_disk import fill, free, mounted
from tests.support.programs.processes import STABLE_LEADER, Cluster, cluster, wait_log
from tests.support.remedies import advised, wait_gone

MIB = 1 << 20
BATCH_BYTES, BATCH_PUTS = MIB, 128
KEY_BYTES = (20, 200, 3500, 100_000)
VALUE_BYTES = (0, 100, 5000, 100_000)
LARGE_FROM = 20_000
"""Number of puts after which all values are large, which bounds the duration of a test."""


@contextlib.contextmanager
def on_small_disks(directory: Path, size: int, disks: int, mib: int, *flags: str) -> Iterator[Cluster]:
    """Run a cluster whose first members each have a file system of their own."""
    with contextlib.ExitStack() as stack:
        for number in range(disks):
            stack.enter_context(mounted(directory / f"m{number}", mib))
        yield stack.enter_context(cluster(directory, size, *flags))


def put_until_full(client: Client, rng: random.Random, leases: list[int], large_from: int) -> dict[bytes, bytes]:
    """Write keys of random sizes until NOSPACE. Return the few that have the prefix `kept`."""
    key_bytes, value_bytes, updates = rng.choice(KEY_BYTES), rng.choice(VALUE_BYTES), rng.choice((0.0, 0.4, 0.9))
    print(f"{key_bytes=} {value_bytes=} {updates=} leases={len(leases)}")
    kept: dict[bytes, bytes] = {}
    count, keys, batch_bytes = 0, 0, BATCH_BYTES
    while True:
        size = value_bytes if count < large_from else max(VALUE_BYTES)
        puts = {}
        for _ in range(min(BATCH_PUTS - 1, batch_bytes // (key_bytes + size))):
            count += 1
            number = rng.randrange(keys) if keys and rng.random() < updates else (keys := keys + 1)
            key = (b"gone%d" % number).ljust(key_bytes)
            puts[key] = Put(key, bytes(size), lease=rng.choice(leases) if leases else None)
        # Most segments get a key that stays, so they cannot simply be dropped.
        key, value = b"kept%d" % count, rng.randbytes(50)
        try:
            client.txn(then=[*puts.values(), Put(key, value)])
        except ClientError as error:
            assert error.message == "etcdserver: mvcc: database space exceeded"
            if client.admin.alarms():
                return kept
            # A request that is too large for the remaining room raises no alarm.
            batch_bytes = max(batch_bytes // 2, key_bytes + size)
        else:
            kept[key] = value


def check_way_out(directory: Path, seed: int, size: int, disks: int, large_from: int = LARGE_FROM) -> None:
    """Fill this many disks, or the quota if there are none. Then delete, compact, and check all members."""
    rng = random.Random(seed)
    flags = [*STABLE_LEADER, "--quota-backend-bytes", str(0 if disks else 8 * MIB)]
    mib = rng.choice((110, 140, 200, 400) if size == 1 else (110, 140, 200))
    print(f"{seed=} {mib=}")
    with on_small_disks(directory, size, disks, mib, *flags) as running, running.client() as client:
        leases = [client.lease(3600).id for _ in range(rng.choice((0, 1, 200)))]
        kept = put_until_full(client, rng, leases, large_from)
        assert running.members[0].responds("/readyz/store_writable")
        for lease in leases:
            client.revoke_lease(lease)
        client.delete(prefix="gone")
        client.admin.compact(client.admin.status().revision, physical=True)
        until(lambda: not client.admin.alarms(), "the members clear their alarms")
        for member in running.members:
            with member.client() as own:
                until(partial(own.put, "after", "the remedy"), f"{member} accepts a put")
                assert {item.key.encode(): item.value for item in own.range(prefix="kept").items} == kept
                assert own.count("gone") == 0
            assert "cannot write" not in member.log()


@pytest.mark.parametrize(
    ("size", "disks", "seed"), [(1, 1, 64), (1, 0, 146), pytest.param(3, 1, 741, marks=pytest.mark.soak)]
)
def test_the_runbook_ends_nospace(tmp_path: Path, size: int, disks: int, seed: int) -> None:
    """The first two seeds draw large keys with small values. The third draws many leases and updates."""
    check_way_out(tmp_path, seed, size, disks)


@pytest.mark.soak
@pytest.mark.parametrize(("size", "disks"), [(1, 1), (1, 0), (3, 1), (3, 3)])
@pytest.mark.parametrize("attempt", range(8))
def test_the_runbook_ends_nospace_with_new_seeds(tmp_path: Path, size: int, disks: int, attempt: int) -> None:
    check_way_out(tmp_path, random.getrandbits(32), size, disks, 10 * LARGE_FROM)


def put_large_keys(client: Client, count: int, lease: int | None = None) -> None:
    for number in range(count):
        client.put(b"gone%d" % number + bytes(MIB), "", lease=lease)


@pytest.mark.soak
def test_expiry_and_automatic_compaction_end_nospace(tmp_path: Path) -> None:
    flags = "--auto-compaction-retention", "1s"
    with on_small_disks(tmp_path, 1, 1, 190, *flags) as one, one.client() as client:
        lease = client.lease(5)
        with pytest.raises(ClientError, match="database space exceeded"):
            put_large_keys(client, 200, lease.id)
        lease.abandon()
        until(lambda: client.put("after", "the expiry"), "the member accepts a put")


@pytest.mark.soak
@pytest.mark.parametrize("size", [1, 3])
def test_a_log_that_fills_a_tiny_disk_is_shortened(tmp_path: Path, size: int) -> None:
    with on_small_disks(tmp_path, size, size, 80, *STABLE_LEADER) as running, running.client() as client:
        for _ in range(20):
            revision = until(partial(client.put, "key", bytes(MIB)), "the put is accepted")
            client.admin.compact(revision)


def test_a_jammed_store_recovers_with_the_space_that_the_doctor_asks_for(tmp_path: Path) -> None:
    disk = tmp_path / "m0"
    with on_small_disks(tmp_path, 1, 1, 400) as one, one.client() as client:
        put_large_keys(client, 40)
        client.admin.defragment()
        fill(disk, 10 * MIB)
        client.delete(prefix="gone")
        wait_log(one.members[0], "cannot write the store")
        client.admin.compact(client.admin.status().revision, physical=True)
        found = advised(one.endpoints, "full", Remedy.FREE_DISK)
        mib = int(re.findall(r"written until (\d+) MiB", found["evidence"][0])[0])
        assert mib <= 40
        member = one.members[0]
        assert (member.responds("/readyz"), member.responds("/readyz?exclude=store_writable")) == (False, True)
        client.delete("other")
        assert client.count("gone") == 0
        os.truncate(disk / "ballast", (disk / "ballast").stat().st_size - mib * MIB)
        until(lambda: client.put("after", "the remedy"), "the member accepts a put")
        assert free(disk) > 64 * MIB
        assert member.responds("/readyz")
        assert client.admin.status().db_size_in_use < MIB


def test_a_file_system_that_counts_no_inodes_has_enough(tmp_path: Path) -> None:
    with mounted(tmp_path / "disk", inodes=0) as disk:
        assert free_inodes(str(disk)) == UNLIMITED


def test_a_store_without_inodes_refuses_puts_until_some_are_freed(tmp_path: Path) -> None:
    with mounted(tmp_path / "m0", inodes=200) as disk, cluster(tmp_path, 1) as one, one.client() as client:
        # The flush of this put follows up to 2 s later, so it usually finds no inode.
        client.put("acknowledged", bytes(MIB))
        with one.members[0].paused(), contextlib.suppress(OSError):
            for number in range(200):
                (disk / f"other{number}").touch()
        found = advised(one.endpoints, "full", Remedy.FREE_INODES)
        assert found["summary"] == "The disk of m0 is out of inodes, so the whole cluster refuses puts."
        with pytest.raises(ClientError, match="database space exceeded"):
            client.put("refused", "")
        for path in disk.glob("other*"):
            path.unlink()
        wait_gone(one.endpoints, "full")
        client.put("after", "the remedy")
        assert client.count("acknowledged") == 1
