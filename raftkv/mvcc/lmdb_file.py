"""Checks the length of an LMDB file before LMDB maps it.

Reading a mapped page beyond the end of a file kills the process with a SIGBUS.

An intact file may end before its last allocated page, because LMDB does not write pages that were allocated and freed
in the same transaction. The missing pages are then on the free list, which is read here without mapping the file. The
layout is that of LMDB 0.9 on 64-bit little-endian machines.
"""

import os
import struct
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

import lmdb

_META = struct.Struct("<16x II 16x I 36x Q 48x QQ")
"""Start of a meta page: magic, version, page size, root of the free list, last page, transaction."""
_MAGIC = (0xBEEFC0DE, 1)
_PAGE_BYTES_MIN = 512
_PAGE = struct.Struct("<10x HH 2x")
"""Page header: flags, and the end of the array of node offsets."""
_BRANCH = 1
_NODE = struct.Struct("<IHH")
"""Node header: size of the data (in a branch: low bits of the child page), flags (high bits), size of the key."""
_OVERFLOW = 1
_NUMBER = struct.Struct("<Q")


class _Meta(NamedTuple):
    page_bytes: int
    free_root: int
    last_page: int
    transaction: int


def check_length(path: str) -> bool:
    """Check that no used page is missing, and return whether the file exists and belongs to LMDB.

    Raises:
        lmdb.CorruptedError: the file is truncated.
        OSError: the file cannot be read.
    """
    if not os.path.exists(path):
        return False
    with open(path, "rb") as file:
        size = os.fstat(file.fileno()).st_size
        meta = _newest_meta(file)
        if meta is None:
            return False
        if meta.page_bytes < _PAGE_BYTES_MIN:
            raise lmdb.CorruptedError(f"{path} is damaged: its page size is {meta.page_bytes} bytes")
        first_missing = size // meta.page_bytes
        if first_missing <= meta.last_page:
            try:
                free = set(_free_pages(file, meta, first_missing))
            except struct.error:
                free = set()
            if any(page not in free for page in range(first_missing, meta.last_page + 1)):
                allocated = (meta.last_page + 1) * meta.page_bytes
                raise lmdb.CorruptedError(f"{path} is truncated: it has {size} of {allocated} bytes")
    return True


def _newest_meta(file: BinaryIO) -> _Meta | None:
    """Return the newer of the two meta pages; None if the file does not belong to LMDB."""
    newest = None
    offset = 0
    for _ in range(2):
        file.seek(offset)
        head = file.read(_META.size)
        if len(head) < _META.size:
            return None
        magic, version, *fields = _META.unpack(head)
        if (magic, version) != _MAGIC:
            return None
        meta = _Meta(*fields)
        offset = meta.page_bytes
        if newest is None or meta.transaction > newest.transaction:
            newest = meta
    return newest


def _free_pages(file: BinaryIO, meta: _Meta, end: int) -> Iterator[int]:
    """Iterate over the numbers of the free pages that are listed in pages before `end`."""
    left = [meta.free_root]
    seen = set()
    while left:
        number = left.pop()
        if number >= end or number in seen:
            continue
        seen.add(number)
        file.seek(number * meta.page_bytes)
        page = file.read(meta.page_bytes)
        flags, lower = _PAGE.unpack_from(page)
        for (at,) in struct.iter_unpack("<H", page[_PAGE.size : lower]):
            size, high, key_size = _NODE.unpack_from(page, at)
            if flags & _BRANCH:
                left.append(size | high << 32)
                continue
            data = page[at + _NODE.size + key_size :]
            if high & _OVERFLOW:
                (first,) = _NUMBER.unpack_from(data)
                if first >= end:
                    continue
                file.seek(first * meta.page_bytes + _PAGE.size)
                data = file.read(size)
            # The first number is the length of the list.
            for offset in range(_NUMBER.size, min(size, len(data)), _NUMBER.size):
                yield _NUMBER.unpack_from(data, offset)[0]
