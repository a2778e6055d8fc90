"""CRC-32C (RFC 3720), the checksum of raftkv's files and of etcd's hashes."""

from typing import Final

from fastcrc import crc32

_compute: Final = crc32.iscsi
_PIECE_BYTES: Final = (16 << 10) - 256
"""Maximum bytes per call that keeps the interpreter lock. fastcrc releases it from 16 KiB on."""
_UNLOCKED_BYTES: Final = 1 << 20
"""Minimum size of the data for which other threads may run meanwhile."""


def crc32c(data: bytes | bytearray | memoryview, previous: int = 0) -> int:
    """Return the checksum of `data`, continued from the checksum `previous` of the bytes before it.

    >>> hex(crc32c(b"6789", crc32c(b"12345")))
    '0xe3069283'
    """
    if not _PIECE_BYTES < len(data) < _UNLOCKED_BYTES:
        return _compute(data, previous) if previous else _compute(data)
    # The work takes microseconds, but getting the lock back from a busy thread would take a whole switch interval.
    view = memoryview(data)
    for start in range(0, len(data), _PIECE_BYTES):
        previous = _compute(view[start : start + _PIECE_BYTES], previous)
    return previous
