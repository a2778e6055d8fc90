"""Durations as etcd and etcdctl read them: `500ms`, `5s`, `1m30s` (Go's `time.ParseDuration`)."""

import re
lazy import json

_NANOSECONDS = {
    "ns": 1,
    "us": 10**3,
    "\N{MICRO SIGN}s": 10**3,
    "\N{GREEK SMALL LETTER MU}s": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
_PART = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_NANOSECONDS)})")
_DURATION = re.compile(f"[+-]?(?:0|(?:{_PART.pattern})+)")
_MAX_NANOSECONDS = 1 << 63


def parse_duration(text: str, *, signed: bool = False) -> float:
    """Return a duration in seconds. It may be negative only if `signed` is set.

    Raises:
        ValueError: the text is not a duration, is negative, or is longer than Go's maximum of 292 years.

    Example:
        >>> parse_duration("1m30s"), parse_duration("300ms"), parse_duration("0"), parse_duration("-1.5h", signed=True)
        (90.0, 0.3, 0.0, -5400.0)
    """
    if not _DURATION.fullmatch(text):
        raise ValueError(f"{_quoted(text)} is not a duration with units, such as 300ms, 5s or 1m30s")
    nanoseconds = sum(float(number) * _NANOSECONDS[unit] for number, unit in _PART.findall(text))
    if nanoseconds > _MAX_NANOSECONDS:
        raise ValueError(f"{_quoted(text)} is not a duration of at most 292 years")
    if not nanoseconds or not text.startswith("-"):
        return nanoseconds / 1e9
    if not signed:
        raise ValueError(f"{_quoted(text)} is not a duration of 0s or more")
    return -nanoseconds / 1e9


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=not text.isprintable())
