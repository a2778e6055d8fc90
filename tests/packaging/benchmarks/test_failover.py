"""The failover benchmark leaves a complete cluster for its next round."""

from pathlib import Path

from benchmarks.commands.failover import fail_over
from benchmarks.servers.contenders import PLAIN
from benchmarks.servers.engines import running


def test_a_new_leader_accepts_a_write_and_the_killed_member_returns(tmp_path: Path) -> None:
    with running(PLAIN, 3, tmp_path) as engine:
        term = engine.term()
        assert fail_over(engine) > 0
        assert engine.term() > term
        assert [member.channel.count(b"failover") for member in engine.members] == [1, 1, 1]
