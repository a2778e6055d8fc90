"""All members are killed under large writes. Any two of them serve again, and have every acknowledged write.

Guarantees: durable-writes.
"""

import random
from pathlib import Path

import pytest

from tests.support.faults.crashes import SHORT_LOG, check_and_compact, crash_under_load
from tests.support.programs.processes import Cluster


@pytest.mark.parametrize("rounds", [1, pytest.param(200, marks=(pytest.mark.soak, pytest.mark.timeout(7200)))])
def test_any_two_of_three_killed_members_serve(tmp_path: Path, rounds: int) -> None:
    rng = random.Random(rounds)
    with Cluster(tmp_path, 3, *SHORT_LOG) as cluster:
        cluster.start()
        for _ in range(rounds):
            acknowledged = crash_under_load(cluster, 500_000, rng)
            *two, third = rng.sample(cluster.members, 3)
            for member in two:
                member.start()
            for member in two:
                member.wait_ready()
            check_and_compact(cluster, acknowledged)
            third.start()
            third.wait_ready()
            assert not any("is recovering" in member.log() for member in cluster.members)
        cut = sum(member.log().count("which was never acknowledged") for member in cluster.members)
        print(f"{cut} writes were cut short in {rounds} rounds")
