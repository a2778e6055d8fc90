"""The bytes of pages (bbolt's file format, version 2).

    page     id u64 · flags u16 · count u16 · overflow u32, then `count` elements, then keys and values
    meta     magic u32 · version u32 · page size u32 · flags u32 · root bucket (page u64, sequence u64) ·
             free list u64 · high water u64 · transaction u64 · FNV-1a of the preceding fields u64
    branch   element: pos u32 · key size u32 · page u64
    leaf     element: flags u32 · pos u32 · key size u32 · value size u32; flag 1: the value is a bucket
    bucket   root page u64 · sequence u64; root page 0: its only page follows, inline

Everything is little endian. `pos` counts from the element itself. A page with overflow N occupies N more pages.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

BRANCH, LEAF, META, FREE_LIST = 0x01, 0x02, 0x04, 0x10
BUCKET: Final = 0x01
"""Flag of an element that is a bucket."""

HEADER: Final[struct.Struct] = struct.Struct("<QHHI")
BUCKET_HEADER: Final[struct.Struct] = struct.Struct("<QQ")
BRANCH_ELEMENT: Final[struct.Struct] = struct.Struct("<IIQ")
LEAF_ELEMENT: Final[struct.Struct] = struct.Struct("<IIII")
META_BYTES = 64
PAGE_BYTES_MIN, PAGE_BYTES_MAX = 512, 1 << 24

_META = struct.Struct("<IIIIQQQQQQ")
_MAGIC = 0xED0CDAED
_VERSION = 2
_FNV_OFFSET, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


class DamagedFile(Exception):
    """The file does not have bbolt's format: for example, an element extends beyond its page or overlaps another one.
    The message says what is wrong and where."""


class Meta(NamedTuple):
    """Contents of a meta page: the state of the file after one transaction."""

    page_bytes: int
    root: int
    high_water: int
    """Number of allocated pages."""
    transaction: int


type Element = tuple[bool, bytes, bytes]
"""An element of a leaf page: whether it is a bucket, its key and its value."""


def fnv1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash.

    >>> f"{fnv1a(b'foobar'):x}"
    '85944171f73967e8'
    """
    found = _FNV_OFFSET
    for byte in data:
        found = (found ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return found


def decode_meta(page: bytes) -> Meta | None:
    """Decode a meta page. Return None if it is damaged or another page."""
    if len(page) < HEADER.size + META_BYTES or not HEADER.unpack_from(page)[1] & META:
        return None
    magic, version, page_bytes, _, root, _, _, high_water, transaction, checksum = _META.unpack_from(page, HEADER.size)
    if (magic, version) != (_MAGIC, _VERSION) or checksum != fnv1a(page[HEADER.size : HEADER.size + META_BYTES - 8]):
        return None
    if not PAGE_BYTES_MIN <= page_bytes <= PAGE_BYTES_MAX or page_bytes & (page_bytes - 1):
        return None
    return Meta(page_bytes, root, high_water, transaction)


def encode_meta(page_id: int, meta: Meta, *, free_list: int) -> bytes:
    """Return a meta page without the zeros at its end."""
    body = _META.pack(
        _MAGIC, _VERSION, meta.page_bytes, 0, meta.root, 0, free_list, meta.high_water, meta.transaction, 0
    )[:-8]
    return HEADER.pack(page_id, META, 0, 0) + body + fnv1a(body).to_bytes(8, "little")


def branch(page: bytes, count: int, where: str) -> Iterator[tuple[bytes, int]]:
    """Iterate over the first key and the page of each child of a branch page.

    Raises:
        DamagedFile: an element is out of bounds. The message calls the page `where`.
    """
    free = _elements_end(page, count, BRANCH_ELEMENT.size, where)
    for place in range(HEADER.size, HEADER.size + count * BRANCH_ELEMENT.size, BRANCH_ELEMENT.size):
        pos, key_size, child = BRANCH_ELEMENT.unpack_from(page, place)
        start, free = place + pos, _within(page, place + pos, key_size, free, where)
        yield page[start : start + key_size], child


def leaf(page: bytes, count: int, where: str) -> Iterator[Element]:
    """Iterate over the elements of a leaf page.

    Raises:
        DamagedFile: an element is out of bounds, or of an unknown kind. The message calls the page `where`.
    """
    free = _elements_end(page, count, LEAF_ELEMENT.size, where)
    for place in range(HEADER.size, HEADER.size + count * LEAF_ELEMENT.size, LEAF_ELEMENT.size):
        flags, pos, key_size, value_size = LEAF_ELEMENT.unpack_from(page, place)
        if flags not in (0, BUCKET):
            raise DamagedFile(f"{where} has an element of unknown kind {flags:#x}")
        start, free = place + pos, _within(page, place + pos, key_size + value_size, free, where)
        yield bool(flags), page[start : start + key_size], page[start + key_size : free]


def _elements_end(page: bytes, count: int, size: int, where: str) -> int:
    end = HEADER.size + count * size
    if end > len(page):
        raise DamagedFile(f"{where} is too small for its {count} elements")
    return end


def _within(page: bytes, start: int, size: int, free: int, where: str) -> int:
    """Check the bounds of an element's data, and return its end.

    The data must not begin before `free`, the end of the previous element, so that no byte is read twice.
    """
    if start < free or start + size > len(page):
        raise DamagedFile(f"{where} has an element with invalid bounds")
    return start + size
