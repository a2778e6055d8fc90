"""A restarted member with a million keys serves them soon, and needs little more memory than etcd."""

import statistics
from pathlib import Path

import pytest

from tests.support.benchmark_command import bench, needs_h2load

MAX_SECONDS = 10.0
MAX_MEMORY_RATIO = 1.5


@pytest.mark.soak
@pytest.mark.timeout(3600)
@needs_h2load
@pytest.mark.etcd
def test_a_restarted_member_serves_a_million_keys_within_10_seconds_with_at_most_150_percent_of_etcds_memory(
    tmp_path: Path,
) -> None:
    status, cells = bench(tmp_path, "restart", "--rounds=3")
    assert status == 0
    seconds, memory = (cell["figures"] for cell in cells)
    ratio = statistics.median(memory["plain"]) / statistics.median(memory["etcd"])
    print(f"served after {seconds['plain']} s, etcd after {seconds['etcd']} s; {ratio:.2f} times etcd's memory")
    assert max(seconds["plain"]) < MAX_SECONDS
    assert ratio <= MAX_MEMORY_RATIO
