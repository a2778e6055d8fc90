"""Durations have the grammar of Go."""

import json
import re

import pytest

from raftkv.protocol.duration import parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("5s", 5.0),
        ("1m30s", 90.0),
        ("300ms", 0.3),
        ("1.5h", 5400.0),
        (".5s", 0.5),
        ("5.s", 5.0),
        ("2h3m4.5s", 7384.5),
        ("100us", 1e-4),
        ("100µs", 1e-4),
        ("100\u03bcs", 1e-4),
        ("1m1ms", 60.001),
        ("-0", 0.0),
        ("7ns", 7e-9),
        ("0", 0.0),
        ("0s", 0.0),
        ("-2s", -2.0),
        ("+2s", 2.0),
    ],
)
def test_durations(text: str, seconds: float) -> None:
    assert parse_duration(text, signed=True) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "x", ".", ".s", "5", "1s5", "5d", "5 s", "-", "1s-1s", "00", "1s\n", "\u0661s"])
def test_invalid_durations(text: str) -> None:
    with pytest.raises(
        ValueError, match=f"^{re.escape(json.dumps(text, ensure_ascii=False))} is not a duration with units, such as"
    ):
        parse_duration(text)


def test_a_negative_duration_is_refused_by_default() -> None:
    with pytest.raises(ValueError, match='"-2s" is not a duration of 0s or more'):
        parse_duration("-2s")


def test_a_duration_fits_into_64_bits_of_nanoseconds() -> None:
    assert parse_duration("2562047h") == pytest.approx(2562047 * 3600)
    with pytest.raises(ValueError, match="at most 292 years"):
        parse_duration("2562048h")
