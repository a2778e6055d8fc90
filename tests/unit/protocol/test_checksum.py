"""CRC-32C. The library chooses its code by the processor, and by the length and the alignment of the data."""

import random
import sys
import threading

import pytest

from raftkv.protocol.checksum import crc32c


def checksums_of_prefixes(data: bytes) -> list[int]:
    """Compute them from the polynomial, without the library."""
    table = list(range(256))
    for _ in range(8):
        table = [one >> 1 ^ (0x82F63B78 if one & 1 else 0) for one in table]
    state, found = 0xFFFFFFFF, [0]
    for byte in data:
        state = state >> 8 ^ table[state & 255 ^ byte]
        found.append(state ^ 0xFFFFFFFF)
    return found


@pytest.mark.slow
def test_any_part_continues_the_checksum_of_the_bytes_before_it() -> None:
    data = random.Random(0).randbytes((1 << 20) + 100)
    expected, view = checksums_of_prefixes(data), memoryview(data)
    for start in range(17):
        for size in (*range(1100), *range(16_000, 16_400), 32_256, 100_000, (1 << 20) - 1, 1 << 20):
            assert crc32c(view[start : start + size], expected[start]) == expected[start + size], (start, size)


def test_the_checksum_of_a_value_does_not_yield_to_another_thread() -> None:
    """During a flush, the event loop would wait for a switch interval with each value."""
    value, begun, ran = bytes(1_000_000), threading.Event(), threading.Event()
    other = threading.Thread(target=lambda: begun.wait() and ran.set())
    interval = sys.getswitchinterval()
    sys.setswitchinterval(60)
    try:
        other.start()
        begun.set()
        for _ in range(500):
            crc32c(value)
        assert not ran.is_set()
    finally:
        sys.setswitchinterval(interval)
        other.join()
