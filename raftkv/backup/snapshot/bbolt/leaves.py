"""Divides sorted keys into the leaves of a bbolt tree.

This module is compiled, unlike `writer`, which lets the event loop's thread run between two pages.
"""

import struct
from collections.abc import Iterable, Iterator, Sized
from typing import Any, Final

from raftkv.backup.snapshot.bbolt import pages

LEAF_ITEMS: Final = 8
LEAF_BYTES: Final = 32 << 10
"""Limits of a leaf, which grows into overflow pages until it reaches either one. If each leaf held only one value of a
few kilobytes, a third of the file would be padding."""
ELEMENT_BYTES: Final = pages.LEAF_ELEMENT.size
"""Size of an element without its key and value, in leaf and branch pages alike."""

type Leaf = tuple[bytes, int, list[Any]]
"""The first key, the number of elements, and the parts of the page after its header."""


def leaves(items: Iterable[tuple[bytes, Sized]], flags: int, room_bytes: int) -> Iterator[Leaf]:
    """Divide items into at least one leaf. Each element has these `flags`, and a page has `room_bytes` for elements.

    Raises:
        ValueError: a key is empty, or not greater than the one before it.
    """
    # The four header fields of each element, and its key and value.
    numbers: list[int] = []
    data: list[Any] = []
    used, distance, last = 0, 0, b""
    for key, value in items:
        if key <= last:
            raise ValueError(f"key {key!r} comes after {last!r}")
        last = key
        key_size, value_size = len(key), len(value)
        size = key_size + value_size
        if used + size + ELEMENT_BYTES > room_bytes and (len(data) >= 2 * LEAF_ITEMS or used >= LEAF_BYTES):
            yield _leaf(numbers, data)
            numbers, data, used, distance = [], [], 0, 0
        numbers += (flags, distance, key_size, value_size)
        data += (key, value)
        distance += size - ELEMENT_BYTES
        used += size + ELEMENT_BYTES
    yield _leaf(numbers, data)


def _leaf(numbers: list[int], data: list[Any]) -> Leaf:
    count = len(data) // 2
    # Complete `pos`, the distance from an element to its key, by adding the size of all element headers.
    for place in range(1, len(numbers), 4):
        numbers[place] += count * ELEMENT_BYTES
    return data[0] if data else b"", count, [struct.pack(f"<{len(numbers)}I", *numbers), *data]
