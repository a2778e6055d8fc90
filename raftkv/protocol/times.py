"""Times as `--time` accepts them: RFC 3339, local time, or a duration before now."""

import json
import re
import time
from datetime import UTC, datetime, timedelta

from raftkv.protocol.duration import parse_duration

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# Stricter than `fromisoformat`, which accepts a bare date, and would mistake a revision such as 20260301 for one.
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d+)?)? ?(Z|[+-]\d\d:?\d\d)?", re.ASCII)
_FORMS = '2026-03-01T14:05:00Z, "2026-03-01 15:05" (local time) or "1h30m ago"'


def parse_time(text: str) -> int:
    """Return a time in microseconds since the Unix epoch. A time without a zone is local time.

    Raises:
        ValueError: the text is not a time, or is a local time that a change of the clocks skips or repeats.

    Example:
        >>> parse_time("1970-01-01T01:00:01.5+01:00")
        1500000
    """
    shown = json.dumps(text, ensure_ascii=False)
    text = text.strip()
    if text.endswith(" ago"):
        return time.time_ns() // 1000 - round(parse_duration(text.removesuffix(" ago").strip()) * 1e6)
    if not _TIME.fullmatch(text.upper()):
        raise ValueError(f"{shown} is not a time such as {_FORMS}")
    try:
        moment = datetime.fromisoformat(text[:10] + "T" + text[11:].upper().replace(" ", ""))
        earlier, later = (moment.replace(fold=fold).astimezone(UTC) for fold in (0, 1))
    except (ValueError, OverflowError, OSError) as error:
        raise ValueError(f"{shown} is not a valid time: {error}") from error
    if earlier != later:
        raise ValueError(f"{shown} is skipped or repeated when the local clocks change: add a zone, such as +01:00")
    return (earlier - _EPOCH) // timedelta(microseconds=1)
