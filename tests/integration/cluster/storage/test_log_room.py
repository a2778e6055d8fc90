"""The log alone raises no NOSPACE on a disk that has room for puts, and does not stop a member whose disk is full.

Guarantees: full-disks.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raftkv.testing import until
from tests.support.faults.small_disk import fill, free, mounted
from tests.support.programs.processes import STABLE_LEADER, cluster

MIB = 1 << 20


def test_the_first_write_after_a_start_takes_no_full_segment(tmp_path: Path) -> None:
    # The first tick comes after a heartbeat interval.
    flags = *STABLE_LEADER, "--heartbeat-interval", "5000"
    with mounted(tmp_path / "m0", 400) as disk, cluster(tmp_path, 1, *flags) as one:
        (member,) = one.members
        with member.client() as client:
            for _ in range(63):
                client.delete(bytes(MIB))
        member.stop()
        fill(disk, 129 * MIB)
        member.start()
        with member.client() as client:
            client.delete(bytes(MIB))
            assert free(disk) > 120 * MIB
            client.put("after", bytes(MIB))


def test_a_disk_that_has_just_filled_up_gets_no_full_segment(tmp_path: Path) -> None:
    # Ticks, which measure the disk, are a heartbeat interval apart.
    flags = *STABLE_LEADER, "--heartbeat-interval", "5000"
    with mounted(tmp_path / "m0", 400) as disk, cluster(tmp_path, 1, *flags) as one, one.client() as client:
        for _ in range(63):
            client.delete(bytes(MIB))
        fill(disk, 129 * MIB)
        client.delete(bytes(MIB))
        assert free(disk) > 120 * MIB
        client.put("after", bytes(MIB))


def test_a_flood_of_deletions_does_not_use_up_the_reserve_of_a_leader(tmp_path: Path) -> None:
    with mounted(tmp_path / "m0") as disk, cluster(tmp_path, 3, *STABLE_LEADER) as three:
        small = three.members[0]
        if (first := three.leader()) is not small:
            with first.client() as client:
                client.admin.move_leader(small.member_id)
        with small.client() as client, ThreadPoolExecutor(8) as threads:
            client.put("key", bytes(MIB))
            fill(disk, 63 * MIB)
            until(client.admin.alarms, "the disk is full")
            # This is half as much again as the disk has room for.
            list(threads.map(client.delete, [bytes(MIB)] * 96))
            assert client.get("key").value == bytes(MIB)
        assert "No space left" not in small.log()


def test_a_backlog_does_not_stop_a_follower_whose_disk_is_full(tmp_path: Path) -> None:
    with mounted(tmp_path / "m0") as disk, cluster(tmp_path, 3, *STABLE_LEADER) as three:
        small, leader, _ = three.members
        if (first := three.leader()) is not leader:
            with first.client() as client:
                client.admin.move_leader(leader.member_id)
        with leader.client() as client, ThreadPoolExecutor(4) as threads:
            client.put("key", bytes(MIB))
            fill(disk, 63 * MIB)
            until(client.admin.alarms, "the disk is full")
            with small.paused():
                list(threads.map(client.delete, [bytes(MIB)] * 60))
            assert min([free(disk) for _ in threads.map(client.delete, [bytes(MIB)] * 40)]) > 16 * MIB
        with small.client() as own:
            assert own.get("key").value == bytes(MIB)
        assert "No space left" not in small.log()
