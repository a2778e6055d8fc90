"""The record of the periods in which no process was attached to an embedded member (docs/design.md#leases).

Attached processes write it, and the member reads it when it starts. It is never synced, because it is void after a
reboot. It holds the ID of the boot clock, the last time at which a process was attached, and the newest periods.
"""

import struct
from typing import Final

from raftkv.system.clocks import BootTime

FILE: Final = "embed/idle"
"""Path of the record in the data directory."""
MAX_PERIODS: Final = 32
"""Number of periods that are kept. Older ones matter only if the member has failed to start since."""

_HEADER = struct.Struct(">16sd")
_PERIOD = struct.Struct(">dd")


def header(attached_at: BootTime) -> bytes:
    """Return the bytes with which an attached process overwrites the beginning of the record."""
    return _HEADER.pack(attached_at.boot, attached_at.seconds)


def end_period(record: bytes, now: BootTime) -> bytes:
    """Return the record after a process has attached as the only one."""
    if not _is_valid(record, now):
        return header(now)
    periods = record[_HEADER.size :] + _PERIOD.pack(_HEADER.unpack_from(record)[1], now.seconds)
    return header(now) + periods[-MAX_PERIODS * _PERIOD.size :]


def seconds_between(record: bytes, since: BootTime, now: BootTime) -> float:
    """Return the idle seconds between two times. Even with a damaged record, they are at most all that have passed."""
    if since.boot != now.boot or not _is_valid(record, now):
        return 0.0
    seconds, counted_until = 0.0, since.seconds
    for began, ended in _PERIOD.iter_unpack(record[_HEADER.size :]):
        start = max(counted_until, began)
        if start < ended <= now.seconds:
            seconds += ended - start
            counted_until = ended
    return seconds


def _is_valid(record: bytes, now: BootTime) -> bool:
    is_whole = len(record) >= _HEADER.size and (len(record) - _HEADER.size) % _PERIOD.size == 0
    return is_whole and any(now.boot) and record.startswith(now.boot)
