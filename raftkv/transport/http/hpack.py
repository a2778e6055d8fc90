"""An HPACK decoder (RFC 7541), for requests whose headers differ each time, for example in a timeout or a token.

It is several times as fast as the hpack library, which provides the static table. The tests compare both.
"""

from functools import lru_cache
from typing import Final

import hpack

from raftkv.transport.http.frames import DEFAULT_TABLE_BYTES, ErrorCode, ProtocolError

type Header = tuple[bytes, bytes]

ENTRY_BYTES: Final = 32
"""Overhead of a table entry, in addition to its name and value (RFC 7541, section 4.1)."""
_EACH_STATIC_ENTRY: Final = bytes(0x80 | index for index in range(1, 62))
"""A header block that refers to all entries of the static table (appendix A), in order."""
_STATIC: tuple[Header, ...] = (
    (b"", b""),
    *((name, value) for name, value in hpack.Decoder().decode(_EACH_STATIC_ENTRY, raw=True)),
)
_FIRST_DYNAMIC: Final = len(_STATIC)
_MAX_SIZE_UPDATES: Final = 64
"""Maximum table size updates in a block. An encoder needs at most two, and an endless series would take long to
read."""
_MAX_NUMBER: Final = 1 << 28
_MAX_SHIFT: Final = 28
_CACHED_STRING_BYTES: Final = 40


class Decoder:
    """Decodes the header blocks of one connection, in order."""

    __slots__ = ("_entries", "_limit", "_max_list_bytes", "_size", "version")

    def __init__(self, max_list_bytes: int) -> None:
        """Limit the decoded headers of a block to `max_list_bytes`, counting `ENTRY_BYTES` extra for each header."""
        self._max_list_bytes = max_list_bytes
        self._entries: list[Header] = []
        self._size = 0
        self._limit = DEFAULT_TABLE_BYTES
        self.version = 0
        """Increases whenever the dynamic table may have changed."""

    def decode(self, block: bytes) -> list[Header]:
        """Return the headers in a block.

        Raises:
            ProtocolError: the block is invalid, and the connection must end.
        """
        try:
            return self._decode(block)
        except IndexError as error:
            raise _invalid("the block is truncated or refers to an unknown table entry") from error

    def _decode(self, block: bytes) -> list[Header]:
        headers: list[Header] = []
        at, end, room = 0, len(block), self._max_list_bytes
        size_updates = 0
        while at < end:
            byte = block[at]
            if byte & 0x80:
                index, at = (byte & 0x7F, at + 1) if byte < 0xFF else _number(block, at, 0x7F)
                header = self._entry(index)
            elif byte & 0xE0 == 0x20:
                if headers:
                    raise _invalid("a table size update follows a header")
                size, at = _number(block, at, 0x1F)
                self._resize(size)
                size_updates += 1
                if size_updates > _MAX_SIZE_UPDATES:
                    raise _invalid("too many table size updates")
                continue
            else:
                indexed = byte & 0x40
                index, at = _number(block, at, 0x3F if indexed else 0x0F)
                if index:
                    name, _ = self._entry(index)
                else:
                    name, at = _string(block, at)
                value, at = _string(block, at)
                header = (name, value)
                if indexed:
                    self._insert(header)
            room -= len(header[0]) + len(header[1]) + ENTRY_BYTES
            headers.append(header)
            if room < 0:
                raise _invalid("the headers are too large")
        return headers

    def _entry(self, index: int) -> Header:
        if index >= _FIRST_DYNAMIC:
            return self._entries[index - _FIRST_DYNAMIC]
        if not index:
            raise _invalid("table entries start at 1")
        return _STATIC[index]

    def _insert(self, header: Header) -> None:
        self.version += 1
        self._size += len(header[0]) + len(header[1]) + ENTRY_BYTES
        self._entries.insert(0, header)
        self._shrink()

    def _resize(self, size: int) -> None:
        if size > DEFAULT_TABLE_BYTES:
            raise _invalid(f"a table of {size} bytes is larger than {DEFAULT_TABLE_BYTES}")
        self.version += 1
        self._limit = size
        self._shrink()

    def _shrink(self) -> None:
        while self._size > self._limit:
            name, value = self._entries.pop()
            self._size -= len(name) + len(value) + ENTRY_BYTES


def _invalid(problem: str) -> ProtocolError:
    return ProtocolError(ErrorCode.COMPRESSION_ERROR, f"cannot decode headers: {problem}")


def _number(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Decode an integer whose prefix has the bits of the mask. Return it and the position after it."""
    value = block[at] & mask
    at += 1
    if value < mask:
        return value, at
    shift = 0
    while True:
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        if value > _MAX_NUMBER or shift > _MAX_SHIFT:
            raise _invalid("an integer is too large")
        if byte < 0x80:
            return value, at
        shift += 7


def _string(block: bytes, at: int) -> tuple[bytes, int]:
    huffman = block[at] & 0x80
    size, at = _number(block, at, 0x7F)
    end = at + size
    data = block[at:end]
    if len(data) < size:
        raise _invalid("a string is truncated")
    if huffman:
        data = _decode_short(data) if size <= _CACHED_STRING_BYTES else _decode_huffman(data)
    return data, end


@lru_cache(maxsize=1024)
def _decode_short(data: bytes) -> bytes:
    """Decode a string once for all connections: clients of one kind send the same names, paths and user agent."""
    return _decode_huffman(data)


def _decode_huffman(data: bytes) -> bytes:
    chunks = []
    state, complete = _NO_BITS, True
    for byte in data:
        step = _STEPS.get(state << 8 | byte)
        state, complete, chunk = _step(state, byte) if step is None else step
        chunks.append(chunk)
    if not complete:
        raise _invalid("a string ends within a symbol")
    return b"".join(chunks)


_STEPS: dict[int, tuple[int, bool, bytes]] = {}
"""Cache of transitions, by state << 8 | byte: the next state, whether the string may end there, and the symbols decoded
on the way."""


def _step(state: int, byte: int) -> tuple[int, bool, bytes]:
    """Compute and cache the Huffman decoder's transition for one byte.

    A state holds the bits read so far of the current code, prefixed with a 1 bit that preserves leading zeros.
    """
    symbols, start = bytearray(), state
    for shift in range(7, -1, -1):
        state = state << 1 | byte >> shift & 1
        symbol = _SYMBOLS.get(state)
        if symbol == _END_OF_STRING:
            raise _invalid("a string contains the end-of-string symbol")
        if symbol is not None:
            symbols.append(symbol)
            state = _NO_BITS
    # Padding is up to seven bits, all of them ones (section 5.2).
    padding = state <= 0xFF and not state & (state + 1)
    found = _STEPS[start << 8 | byte] = (state, padding, bytes(symbols))
    return found


_NO_BITS: Final = 1
_END_OF_STRING: Final = 256
_CODE_BITS: Final[tuple[int, ...]] = (
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
)  # fmt: skip
"""Length of the Huffman code of each symbol, in bits (appendix B)."""


def _symbols_by_code() -> dict[int, int]:
    """Return the symbols by Huffman code. Each code is prefixed with a 1 bit, like the states of `_step`.

    The lengths determine the codes, because these are canonical: they count up by length and then by symbol.
    """
    symbols = {}
    code, previous_bits = _NO_BITS, 0
    for bits, symbol in sorted((bits, symbol) for symbol, bits in enumerate(_CODE_BITS)):
        code <<= bits - previous_bits
        symbols[code] = symbol
        code, previous_bits = code + 1, bits
    return symbols


_SYMBOLS: Final = _symbols_by_code()
