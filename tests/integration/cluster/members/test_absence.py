"""A member that has missed more than fits into memory needs no snapshot."""

import os
from pathlib import Path

from raftkv.testing import until
from tests.integration.cluster.agreement import check_agreement
from tests.support.programs.processes import START_SECONDS, Process, cluster


def write(member: Process, mebibytes: int) -> None:
    with member.client() as client:
        for _ in range(mebibytes):
            client.put("key", os.urandom(1 << 20))


def retired(member: Process) -> list[Path]:
    return list(member.data.glob("member/wal/*.retired"))


def test_a_restarted_successor_sends_the_missed_entries(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--election-timeout", "4000") as three:
        leader = three.leader()
        absent, successor = (member for member in three.members if member is not leader)
        write(leader, 50)
        check_agreement(three)
        absent.kill()
        write(leader, 70)

        def kept() -> list[Path]:
            # If the flushes have lagged behind, the log must grow again before it is compacted far enough.
            write(leader, 1)
            return retired(successor)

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
