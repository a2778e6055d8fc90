"""The limit on bytes per second."""

import pytest

from raftkv.system.byte_rate import ByteRate


@pytest.mark.parametrize(("burst_seconds", "overdue", "pauses"), [(0, 0, [3, 6]), (4, 400, [0, 2]), (9, 500, [0, 1])])
def test_a_delay_allows_only_a_limited_burst(burst_seconds: int, overdue: int, pauses: list[int]) -> None:
    now = 0.0
    rate = ByteRate(100, lambda: now, burst_seconds=burst_seconds)
    now = 5.0
    assert rate.overdue_bytes() == overdue
    assert [rate.pause_after(300), rate.pause_after(300)] == pauses
