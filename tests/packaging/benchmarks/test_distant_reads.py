"""The benchmark of distant reads delays the links that a read needs."""

from pathlib import Path

from benchmarks.commands.distant_reads import measure
from benchmarks.servers.contenders import PLAIN


def test_a_read_takes_a_round_trip_on_the_leader_and_two_on_a_follower(tmp_path: Path) -> None:
    figures = measure(PLAIN, 40.0, [4], 5, 1, tmp_path)
    assert figures["leader, 4 in flight"].mean_ms >= 40
    assert figures["follower, 4 in flight"].mean_ms >= 80
    assert all(one.round_trip_ms > 40 for one in figures.values())
