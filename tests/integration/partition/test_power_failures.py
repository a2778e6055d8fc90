"""Measures how often a power failure under load leaves members recovering (docs/guarantees.md).

Each member has an ext4 of its own, which is shut down in the middle of its work. All acknowledged writes must survive.
"""

import contextlib
import random
from pathlib import Path

import pytest

from raftkv.store.wal import Wal, votes
from raftkv.system.disk import OsDisk
from raftkv.testing import until
from tests.integration.partition.disks import Ext4
from tests.support.faults.crashes import SHORT_LOG, check_and_compact, crash_under_load, reboot
from tests.support.faults.syncs import NotPermitted
from tests.support.programs.processes import Cluster, Process, wait_log

ROUNDS = 30
WAITS = "is still recovering, and there is no leader"


def will_recover(member: Process) -> bool:
    wal, contents = Wal.open(OsDisk(), str(member.data / "member/wal"))
    wal.close()
    return contents.recovering


def has_recovered(member: Process) -> bool:
    copies = votes.read_copies(OsDisk(), str(member.data / "member/wal"))
    return all(copy.vote is not None and not copy.vote.recovering for copy in copies)


def fail_and_return(cluster: Cluster, disks: list[Ext4], value_bytes: int, rng: random.Random) -> tuple[int, bool]:
    """Return the number of recovering members, and whether the two that came back first had to wait for the third."""

    def cut_power() -> None:
        for disk in disks:
            disk.shut_down()

    acknowledged = crash_under_load(cluster, value_bytes, rng, cut_power)
    for member, disk in zip(cluster.members, disks, strict=True):
        disk.remount()
        reboot(member)
    recovering = list(filter(will_recover, cluster.members))
    *two, third = rng.sample(cluster.members, 3)
    waiting = {member: member.log().count(WAITS) for member in two if member in recovering}
    for member in two:
        member.start()
    for member in two:
        if member in waiting:
            wait_log(member, WAITS, waiting[member] + 1)
        elif not waiting:
            member.wait_ready()
    third.start()
    for member in cluster.members:
        member.wait_ready()
    check_and_compact(cluster, acknowledged)
    until(lambda: all(map(has_recovered, cluster.members)), "all members have recovered")
    return len(recovering), bool(waiting)


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("value_bytes", [100, 500_000])
def test_a_cluster_survives_power_failures_under_load(
    tmp_path: Path, value_bytes: int, capsys: pytest.CaptureFixture[str]
) -> None:
    rng, disks = random.Random(value_bytes), []
    with contextlib.ExitStack() as stack:
        try:
            for number in range(3):
                (directory := tmp_path / f"disk{number}").mkdir()
                disks.append(stack.enter_context(contextlib.closing(Ext4(directory))))
        except NotPermitted as error:
            pytest.skip(f"not permitted here: {error}")
        cluster = Cluster(tmp_path, 3, *SHORT_LOG)
        stack.enter_context(cluster)
        for member, disk in zip(cluster.members, disks, strict=True):
            member.set_flag("--data-dir", str(disk.place / member.name))
        cluster.start()
        recovering, waits = zip(
            *(fail_and_return(cluster, disks, value_bytes, rng) for _ in range(ROUNDS)), strict=True
        )
    with capsys.disabled():
        print(
            f"\nvalues of {value_bytes} bytes: {sum(recovering)} of {3 * ROUNDS} members were recovering, and two "
            f"members had to wait for the third in {sum(waits)} of {ROUNDS} rounds"
        )
