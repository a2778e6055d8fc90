"""`raftctl check rollout` against real members.

Guarantees: safe-rollouts.
"""

from pathlib import Path

from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import cluster
from tests.support.programs.raftctl import Result


def check(*arguments: str) -> Result:
    return raftctl("check", "rollout", *arguments)


def test_a_rollout_may_only_begin_with_the_unready_member(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        down, second, third = (member.endpoint for member in three.members)
        assert check("--command-timeout=60s", "--watch=1s", down, second, third).status == 0

        three.members[0].stop()
        refused = check("--command-timeout=1s", down, second, third)
        assert refused.status == 1
        assert f"{down} is not ready: no response" in refused.stdout.decode()
        assert f"first repair {down}" in refused.stderr
        assert check("--command-timeout=60s", "--allow-unready=1", down, second, third).status == 0
        assert check("--command-timeout=1s", "--allow-unready=1", second, down).status == 1

        # The last member still responds, but has no quorum.
        three.members[1].stop()
        assert check("--command-timeout=1s", third).status == 1
