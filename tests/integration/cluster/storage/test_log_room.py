"""The log alone raises no NOSPACE on a disk that has room for puts, and does not stop a member whose disk is full.

Guarantees: full-disks.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.integration.cluster.store_files import flush
from tests.support.faults.small_disk import fill, free, mounted
from tests.support.programs.processes import STABLE_LEADER, cluster, first_index

MIB = 1 << 20
RAISED = "alarm NOSPACE of member"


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


def test_the_entries_for_followers_leave_room_for_puts(tmp_path: Path) -> None:
    with mounted(tmp_path / "m0") as disk, cluster(tmp_path, 3, *STABLE_LEADER) as three:
        small = three.members[0]
        with small.client() as client:
            # Deleting a missing key adds to the log, but not to the store. This nearly fills the first segment.
            for _ in range(60):
                client.delete(bytes(MIB))
            flush(small)
            fill(disk, 90 * MIB)
            for _ in range(12):
                for _ in range(4):
                    client.delete(bytes(MIB))
                flush(small)
            until(lambda: first_index(small) > 60, "the log is compacted")
            client.put("after", "the deletions")
        assert RAISED not in small.log()


@pytest.mark.parametrize("role", ["alone", "leader", "follower"])
def test_a_flood_of_deletions_does_not_use_up_the_reserve(tmp_path: Path, role: str) -> None:
    size = 1 if role == "alone" else 3
    with mounted(tmp_path / "m0") as disk, cluster(tmp_path, size, *STABLE_LEADER) as members:
        small = members.members[0]
        leader = members.members[1] if role == "follower" else small
        if (first := members.leader()) is not leader:
            with first.client() as client:
                client.admin.move_leader(leader.member_id)
        with leader.client() as client, ThreadPoolExecutor(8) as threads:
            client.put("key", bytes(MIB))
            fill(disk, 63 * MIB)
            until(client.admin.alarms, "the disk is full")
            list(threads.map(client.delete, [bytes(MIB)] * 300))
        with small.client() as own:
            assert own.get("key").value == bytes(MIB)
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
            for _ in range(3):
                with small.paused():
                    list(threads.map(client.delete, [bytes(MIB)] * 60))
                assert min([free(disk) for _ in threads.map(client.delete, [bytes(MIB)] * 80)]) > 16 * MIB
        with small.client() as own:
            assert own.get("key").value == bytes(MIB)
        assert "No space left" not in small.log()
