"""A member that has missed more than fits into memory needs no snapshot."""

import os
from pathlib import Path

from raftkv.testing import until
from tests.integration.cluster.agreement import check_agreement
from tests.integration.damage.campaign import ShortSegments
from tests.support.programs.processes import START_SECONDS, Cluster, Process, first_index

VALUE_BYTES = 30_000
"""Size of a value that a member accepts even while its log fills the memory budget."""
FLAGS = ("--election-timeout", "4000", "--memory-limit-bytes", str(8 << 20))
"""With this limit, a member keeps at most 1 MiB of entries for its followers in memory."""


class ShortSegmentCluster(Cluster):
    member_class = ShortSegments


def write(member: Process, values: int) -> None:
    with member.client() as client:
        for _ in range(values):
            client.put("key", os.urandom(VALUE_BYTES))


def retired(member: Process) -> list[Path]:
    return list(member.data.glob("member/wal/*.retired"))


def test_a_restarted_successor_sends_the_missed_entries(tmp_path: Path) -> None:
    with ShortSegmentCluster(tmp_path, 3, *FLAGS) as three:
        three.start()
        leader = three.leader()
        absent, successor = (member for member in three.members if member is not leader)
        write(leader, 50)
        check_agreement(three)
        absent.kill()
        missed_from = leader.status().raft_index
        write(leader, 50)

        def kept() -> list[Path]:
            # If the flushes have lagged behind, the log must grow again before it is compacted far enough.
            write(leader, 5)
            return retired(successor) if first_index(successor) > missed_from else []

        until(kept, "a segment is kept", START_SECONDS, pause=0.25)
        leader.kill()
        successor.kill()
        for member in (successor, absent):
            member.start()
        until(lambda: "bytes of the log on disk" in successor.log(), "the log is sent", START_SECONDS)
        leader.start()
        check_agreement(three)
        assert "receiving a snapshot" not in absent.log()
        until(lambda: not any(map(retired, three.members)), "nothing is kept any more", START_SECONDS)
