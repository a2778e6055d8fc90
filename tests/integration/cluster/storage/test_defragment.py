"""Reclaiming space while a member serves requests: by itself after a compaction, and by defragmentation.

Guarantees: crash-safety, defrag-erases.
"""

import contextlib
import random
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError
from raftkv.client.rpcs import DEFRAGMENT, DOWNGRADE
from raftkv.pb import rpc_pb2
from raftkv.testing import until
from tests.integration.cluster.agreement import check_agreement, check_writes
from tests.integration.cluster.store_files import (
    Failpoints,
    flush,
    leftovers,
    segments,
    size_of,
    size_of_files,
    wait_tidy,
)
from tests.support.builders.objects import Writers
from tests.support.programs.etcd_programs import missing
from tests.support.programs.processes import Cluster, Process, cluster
from tests.support.programs.raftctl import ETCDCTL
from tests.support.programs.zygote import raftctl
from tests.support.terminal import CURSOR_UP, ERASE_LINE, run_on_terminal

VALUE_BYTES = 20_000


def replace_keys(client: Client, numbers: range) -> None:
    """Replace the values of keys with empty ones, and compact the history."""
    for number in numbers:
        client.put(f"key{number}", "")
    client.admin.compact(client.put("last", ""), physical=True)


def fill(member: Process, client: Client, keys: int) -> None:
    for number in range(keys):
        client.put(f"key{number}", bytes([number]) * VALUE_BYTES)
    flush(member)
    assert size_of_files(member) > keys * VALUE_BYTES


def test_defragmentation_erases_a_compacted_value_from_the_store(tmp_path: Path) -> None:
    """The value is too small a part of its file for the member to rewrite that by itself."""
    value = random.randbytes(32)
    with cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        client.put("erased", value)
        fill(member, client, 10)
        assert any(value in path.read_bytes() for path in segments(member))
        client.put("erased", "")
        # A compaction at the revision that replaced the value would keep it (docs/etcd.md#watches-and-leases).
        client.admin.compact(client.put("later", ""), physical=True)
        client.admin.defragment()
        wait_tidy(member)
        assert not any(value in path.read_bytes() for path in segments(member))


def test_files_shrink_after_a_compaction_without_any_command(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        fill(member, client, 200)
        # Every tenth value stays, so the segments must be rewritten.
        for first in range(1, 10):
            replace_keys(client, range(first, 200, 10))
        until(lambda: size_of_files(member) < 2 * 21 * VALUE_BYTES, "the files are at most twice the data in use")
        status = client.admin.status()
        assert 20 * VALUE_BYTES < status.db_size_in_use <= status.db_size < 2 * 21 * VALUE_BYTES
        kept = {item.key: item.value for item in client.range(prefix="key").items if item.value}
        assert kept == {f"key{number}": bytes([number]) * VALUE_BYTES for number in range(0, 200, 10)}


def test_defragmentation_frees_space_and_keeps_writes_made_during_it(new_one: Cluster) -> None:
    one, (member,) = new_one, new_one.members
    failpoints = Failpoints(member)
    one.start()
    with one.client() as client, ThreadPoolExecutor(1) as pool:
        fill(member, client, 100)
        # Too few for the member to reclaim their space by itself.
        replace_keys(client, range(0, 100, 5))
        original = set(segments(member))
        failpoints.set("segment-written=delay(0.5)")
        defragmenting = pool.submit(client.admin.defragment)
        until(
            lambda: any(size_of(path) > VALUE_BYTES for path in leftovers(member)), "a segment is copied", pause=0.005
        )
        written = client.put("key1", "during")
        assert not defragmenting.done()
        failpoints.set("")
        defragmenting.result()
        assert original - set(segments(member))
        assert size_of_files(member) < 82 * VALUE_BYTES
        wait_tidy(member)
        finished = rf"Finished defragmenting etcd member\[{one.endpoints}\]\. took \d[\d.]*m?s\n".encode()
        arguments = ["--command-timeout", "60s", "--endpoints", one.endpoints, "defrag"]
        done = raftctl(*arguments)
        assert re.fullmatch(finished, done.stdout), done.stderr
        assert " before, " in done.stderr
        if not missing():
            assert re.fullmatch(finished, subprocess.run([ETCDCTL, *arguments], capture_output=True, timeout=60).stdout)
        before = client.admin.hash_keys()
        member.kill()
        one.start()
        after = client.admin.hash_keys()
        assert (after.hash, after.compact_revision) == (before.hash, before.compact_revision)
        found = client.get("key1")
        assert found is not None
        assert (found.value, found.revision) == (b"during", written)


@pytest.mark.parametrize("step", ["segment-written", "manifest-committed"])
def test_a_member_killed_at_each_step_of_a_rewrite_restarts_with_the_same_state(new_one: Cluster, step: str) -> None:
    one, (member,) = new_one, new_one.members
    failpoints = Failpoints(member)
    one.start()
    with one.client() as client:
        lease = client.lease(600).id
        client.put("leased", "x", lease=lease)
        fill(member, client, 30)
        client.put("key1", "")
        revision = client.put("key2", "")
        flush(member)
        # A compaction adds no record, so the next segment that is written is a rewrite.
        client.admin.compact(revision, physical=True)
        before, keys, applied = client.admin.hash_keys(), list(client.scan()), client.admin.status().raft_applied_index
    # The first flush of a defragmentation precedes the rewrite, so the failpoint is armed after that has begun.
    failpoints.set("store-sync=delay(0.3)")
    defragmenting = threading.Thread(target=defragment_repeatedly, args=(member,))
    defragmenting.start()
    until(lambda: any(path.suffix == ".seg" for path in leftovers(member)), "a segment is copied", pause=0.005)
    failpoints.set(f"{step}=exit")
    assert member.wait() == -signal.SIGKILL
    defragmenting.join()
    # Either the copy or its original.
    assert leftovers(member)
    failpoints.set("")
    one.start()
    wait_tidy(member)
    with one.client() as client:
        after = client.admin.hash_keys()
        assert (after.hash, after.compact_revision) == (before.hash, before.compact_revision)
        # Entries that were applied before are not applied again: the revision is unchanged.
        assert after.revision == before.revision
        assert client.admin.status().raft_applied_index >= applied
        assert list(client.scan()) == keys
        client.admin.defragment()
        client.revoke_lease(lease)
        assert client.put("more", "x") == before.revision + 2


@pytest.mark.parametrize("step", ["segment-written", "manifest-committed"])
def test_a_member_killed_at_each_step_of_a_flush_loses_nothing(new_one: Cluster, step: str) -> None:
    (member,) = new_one.members
    failpoints = Failpoints(member)
    new_one.start()
    writers = Writers([member.endpoint], 100_000, pause_at=100)
    writers.wait(100)
    failpoints.set(f"{step}=exit")
    while member.running():
        writers.pause_at = len(writers.written) + 10
        time.sleep(0.05)
    assert member.wait() == -signal.SIGKILL
    failpoints.set("")
    new_one.start()
    writers.write(20)
    writers.end()
    wait_tidy(member)
    check_writes(check_agreement(new_one), writers)


def defragment_repeatedly(member: Process) -> None:
    with Client(member.endpoint, timeout=20.0, dial_timeout=2.0) as client, contextlib.suppress(ClientError):
        while True:
            client.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())


@pytest.fixture(scope="module")
def unchanged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """A client of a member that only gets requests that it rejects."""
    with cluster(tmp_path_factory.mktemp("unchanged"), 1) as one, one.client() as client:
        yield client


@pytest.mark.parametrize(
    ("action", "version", "message"),
    [
        ("VALIDATE", "3.5.0", "etcdserver: invalid downgrade target version"),
        ("ENABLE", "3.4", "etcdserver: invalid downgrade target version"),
        ("VALIDATE", "3.5.0-rc.1", "etcdserver: invalid downgrade target version"),
        ("ENABLE", "3.5.0+x", "etcdserver: invalid downgrade target version"),
        ("VALIDATE", "v3.5.0", "etcdserver: wrong downgrade target version format"),
        ("VALIDATE", "three", "etcdserver: wrong downgrade target version format"),
        ("CANCEL", "", "etcdserver: no inflight downgrade job"),
    ],
)
def test_downgrades_are_rejected_like_in_etcd(unchanged: Client, action: str, version: str, message: str) -> None:
    with pytest.raises(ClientError) as refused:
        unchanged.call(DOWNGRADE, rpc_pb2.DowngradeRequest(action=action, version=version))
    assert refused.value.message == message


def test_a_terminal_shows_which_member_is_being_hashed_or_defragmented(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        endpoints = [member.endpoint for member in three.members]
        for doing, arguments in (("hashing", ("endpoint", "hashkv")), ("defragmenting", ("defrag",))):
            command = ("--endpoints", ",".join(endpoints), *arguments)
            status, shown, _ = run_on_terminal(*command)
            assert status == 0
            for done, one in enumerate(endpoints):
                assert re.search(rf"{doing} [━╸ ]+ {done / 3:.0%} {done + 1} of 3: {one} 0:0", shown), shown
            # Each progress bar is erased before a result is printed.
            assert shown.count(f"{CURSOR_UP}{ERASE_LINE}") == len(endpoints), shown
            quiet = raftctl(*command)
            assert (quiet.status, doing in quiet.stderr) == (0, False)
