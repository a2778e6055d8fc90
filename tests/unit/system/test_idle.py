"""The record of the periods in which no process was attached."""

import random

from raftkv.system import idle
from raftkv.system.clocks import BootTime


def at(seconds: float, boot: bytes = b"1") -> BootTime:
    return BootTime(boot * 16, seconds)


def test_periods_add_up_across_a_failed_start_but_attached_time_does_not() -> None:
    record = idle.end_period(idle.header(at(10)), at(30))
    header = idle.header(at(50))
    record = idle.end_period(header + record[len(header) :], at(57))
    assert [idle.seconds_between(record, at(since), at(60)) for since in (0, 20, 40, 58)] == [27, 17, 7, 0]


def test_nothing_counts_under_another_or_an_unknown_boot_id() -> None:
    assert not idle.seconds_between(idle.end_period(idle.header(at(0)), at(9)), at(0, b"2"), at(9))
    assert not idle.seconds_between(idle.end_period(idle.header(at(0, b"2")), at(9)), at(0), at(9))
    began, now = at(0, b"\0"), at(9, b"\0")
    assert not idle.seconds_between(idle.end_period(idle.header(began), now), began, now)


def test_a_damaged_record_never_gives_more_time_than_has_passed() -> None:
    rng = random.Random(1)
    for length in range(300):
        record = idle.end_period(at(0).boot + rng.randbytes(length), at(9))
        assert 0 <= idle.seconds_between(record + record[-16:], at(2), at(9)) <= 7
