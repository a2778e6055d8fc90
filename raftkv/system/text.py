"""Reading what people type and save: at most a stated size, as UTF-8, with or without a BOM and CRLF.

In each function, `source` names the input in errors, such as a path or "standard input".
"""

import codecs
import contextlib
import io
from collections.abc import Callable
from typing import IO

_PIECE_BYTES = 1 << 20
_WIDE_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)
"""The BOMs of UTF-16 and UTF-32. That of UTF-32LE begins like that of UTF-16LE."""


class InputError(ValueError):
    """An input is too large, or in another encoding. The message names the input and the remedy."""


class TooLong(InputError):
    """An input is longer than its limit."""

    def __init__(self, source: str, limit: int) -> None:
        super().__init__(f"{source} is longer than the limit of {limit:,} bytes: check that it is the right input")


def read_bytes(file: IO[bytes], source: str, limit: int) -> bytes:
    """Return the rest of a file.

    Raises:
        InputError: it has more than `limit` bytes. The others are not read.
    """
    return _collect(file.read, source, limit, ())


def read_line(file: IO[bytes], source: str, limit: int) -> bytes:
    """Return the next line with its end, or nothing at the end of the file.

    Raises:
        InputError: it has more than `limit` bytes. The others are not read.
    """
    return _collect(file.readline, source, limit, (b"\n",))


def _collect(read: Callable[[int], bytes], source: str, limit: int, ends: tuple[bytes, ...]) -> bytes:
    # One large read would reserve the whole limit for a short input, and hold a long line twice.
    data, left = io.BytesIO(), limit + 1
    while left:
        wanted = min(left, _PIECE_BYTES)
        data.write(piece := read(wanted))
        if len(piece) < wanted or (piece.endswith(ends) and wanted < left):
            return data.getvalue()
        left -= wanted
    raise TooLong(source, limit)


def decode(data: bytes, source: str, *, any_bytes: bool = False) -> str:
    r"""Return text without a BOM, and with LF in place of CRLF.

    With `any_bytes`, bytes that are not UTF-8 become surrogate escapes. That is for keys, values and passwords.

    >>> decode(b"\xef\xbb\xbfa\r\nb", "f"), decode(b"\xe9", "f", any_bytes=True)
    ('a\nb', '\udce9')

    Raises:
        InputError: the text is in another encoding.
    """
    # Without a BOM, UTF-16 and UTF-32 would pass for UTF-8 with a NUL in every second byte.
    if not data.startswith(_WIDE_MARKS) and b"\0\0" not in (data[0:4:2], data[1:4:2]):
        with contextlib.suppress(UnicodeDecodeError):
            return data.decode("utf-8-sig", "surrogateescape" if any_bytes else "strict").replace("\r\n", "\n")
    raise InputError(f"{source} is not in the encoding UTF-8: save it as UTF-8")
