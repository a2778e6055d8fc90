"""The limit on bytes per second."""

import pytest

from raftkv.system.byte_rate import ByteRate


@pytest.mark.parametrize(("catches_up", "pauses"), [(False, [3, 3]), (True, [0, 1])])
def test_only_work_that_catches_up_may_burst_after_a_delay(catches_up: bool, pauses: list[int]) -> None:
    now = 0.0
    rate = ByteRate(100, lambda: now, catches_up=catches_up)
    now = 5.0
    assert rate.overdue_bytes() == 500
    assert [rate.pause_after(300), rate.pause_after(300)] == pauses
