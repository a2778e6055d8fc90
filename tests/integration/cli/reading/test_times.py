"""The forms of `--time`."""

import time
from collections.abc import Iterator

import pytest

from raftkv.protocol.times import parse_time

NOON = 1_772_366_400_000_000
"""2026-03-01T12:00:00Z, in microseconds."""


@pytest.fixture(autouse=True)
def central_european_time() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "microseconds"),
    [
        ("2026-03-01T12:00:00Z", 0),
        ("2026-03-01t12:00:00z", 0),
        ("2026-03-01T12:00:00.000001Z", 1),
        ("2026-03-01T12:00:00.123456999Z", 123_456),
        ("2026-03-01T07:00:00-05:00", 0),
        ("2026-03-01 14:00:00 +0200", 0),
        ("2026-03-01 13:00", 0),
        ("2026-03-01T13:00:01.5", 1_500_000),
        ("0s ago", 0),
        ("1h30m ago", -5_400_000_000),
    ],
)
def test_times(text: str, microseconds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: NOON * 1000)
    assert parse_time(text) == NOON + microseconds


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is not a time such as"),
        ("10m", '"10m" is not a time such as .* "1h30m ago"'),
        ("20260301", "is not a time such as"),
        ("2026-03-01", "is not a time such as"),
        ("2 days ago", '"2 days" is not a duration with units'),
        ("-5m ago", "is not a duration of 0s or more"),
        ("2026-02-30T12:00:00Z", "is not a valid time: day"),
        ("0001-01-01T00:00:00+01:00", "is not a valid time"),
        ("2026-03-29 02:30", "skipped or repeated .* add a zone"),
        ("2026-10-25 02:30", "skipped or repeated .* add a zone"),
    ],
)
def test_mistakes(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_time(text)
