"""A real member serves writes that its stalled log lacks, and then crashes (docs/design.md#slow-disks).

Guarantees: slow-disks.
"""

import contextlib
import resource
import shutil
import time
from pathlib import Path

import pytest

from raftkv.backup.archive import BlockDecoder, Target, open_bucket, verify
from raftkv.replica.persistence.flush import DEFER_BYTES, FLUSH_SECONDS
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.testing import Cluster, MemberProcess, until
from tests.integration.cluster.archives import exported_keys, wait_archived
from tests.integration.partition.disks import Ext4
from tests.support.faults.crashes import reboot
from tests.support.faults.syncs import NotPermitted
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import STABLE_LEADER

KEYS = [b"/early/%d" % number for number in range(5)]


def serve_and_crash(cluster: Cluster, victim: MemberProcess, disk: Ext4 | None = None) -> None:
    """Write and watch through a member whose log is stalled, crash it, and check that its clients miss nothing."""
    with victim.client(timeout=60.0) as client, client.watch(prefix="/early/") as watch:
        client.put("before", "the stall")
        with cluster.failpoint(victim, "wal-sync", "delay(600)"):
            for key in KEYS:
                client.put(key, key)
                assert next(watch).value == key
            # Let a flush become due. If it were written, the member would refuse to start with its shorter log.
            client.put("too large to be deferred", bytes(DEFER_BYTES))
            time.sleep(1.25 * FLUSH_SECONDS)
            if disk is not None:
                disk.shut_down()
            victim.kill()
            if disk is not None:
                disk.remount()
                reboot(victim)
            wal, found = Wal.open(OsDisk(), str(victim.data / "member/wal"))
            wal.close()
            assert not any(KEYS[-1] in data for *_, data in found.entries)
        until(lambda: client.put("/early/last", "after"), "the member serves again")
        assert next(watch).value == b"after"
        assert all(client.get(key) for key in KEYS)


def test_a_follower_that_loses_power_repeats_no_event_and_loses_no_write(tmp_path: Path) -> None:
    try:
        disk = Ext4(tmp_path)
    except NotPermitted as error:
        pytest.skip(f"not permitted here: {error}")
    with contextlib.closing(disk), ForkingCluster(3, flags=STABLE_LEADER) as cluster:
        victim = cluster.followers()[0]
        victim.kill()
        victim.set_flag("--data-dir", str(shutil.move(victim.data, disk.place / "data")))
        disk.sync()
        victim.start()
        victim.wait_ready()
        serve_and_crash(cluster, victim, disk)


def test_the_archive_continues_after_the_crash_of_a_leader_whose_log_was_behind(tmp_path: Path) -> None:
    bucket = open_bucket(f"file://{tmp_path}/archive")
    with ForkingCluster(3, flags=[*STABLE_LEADER, "--backup-url", bucket.url]) as cluster:
        first = wait_archived(bucket, 1)
        serve_and_crash(cluster, cluster.leader())
        with cluster.client() as client:
            span = wait_archived(bucket, client.put("after", "the crash"))
    assert (span.timeline, span.first) == (first.timeline, first.first)
    assert len(verify(bucket, BlockDecoder()).spans) == 1
    assert exported_keys(bucket, Target(), tmp_path).keys() >= {*KEYS}


@pytest.mark.soak
def test_reads_take_no_memory_while_the_log_is_stalled() -> None:
    with ForkingCluster(3, flags=STABLE_LEADER) as cluster:
        victim = cluster.followers()[0]
        with victim.client(timeout=5.0) as client, cluster.failpoint(victim, "wal-sync", "delay(600)"):
            client.put("key", "value")
            sizes = []
            for reads in (2_000, 20_000):
                for _ in range(reads):
                    client.get("key")
                sizes.append(int(Path(f"/proc/{victim.pid}/statm").read_text().split()[1]) * resource.getpagesize())
            victim.kill()
    print(f"20,000 reads took {sizes[1] - sizes[0]:,} bytes")
    assert sizes[1] - sizes[0] < 1 << 20
