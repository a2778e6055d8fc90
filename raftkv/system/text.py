"""Reading what people type and save: at most a stated size, as UTF-8, with or without a BOM and CRLF.

In each function, `source` names the input in errors, such as a path or "standard input".
"""

import codecs
from typing import IO


class InputError(ValueError):
    """An input is too large, or in another encoding. The message names the input and the remedy."""


def read_bytes(file: IO[bytes], source: str, limit: int) -> bytes:
    """Return the rest of a file.

    Raises:
        InputError: it has more than `limit` bytes. The others are not read.
    """
    return _within(file.read(limit + 1), source, limit)


def read_line(file: IO[bytes], source: str, limit: int) -> bytes:
    """Return the next line with its end, or nothing at the end of the file.

    Raises:
        InputError: it has more than `limit` bytes. The others are not read.
    """
    return _within(file.readline(limit + 1), source, limit)


def _within(data: bytes, source: str, limit: int) -> bytes:
    if len(data) > limit:
        raise InputError(f"{source} is longer than the limit of {limit:,} bytes: check that it is the right input")
    return data


def decode(data: bytes, source: str, *, any_bytes: bool = False) -> str:
    r"""Return text without a BOM, and with LF in place of CRLF.

    With `any_bytes`, bytes that are not UTF-8 become surrogate escapes. That is for keys, values and passwords.

    >>> decode(b"\xef\xbb\xbfa\r\nb", "f"), decode(b"\xe9", "f", any_bytes=True)
    ('a\nb', '\udce9')

    Raises:
        InputError: the text is in another encoding.
    """
    is_lenient = any_bytes and not data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return data.decode("utf-8-sig", "surrogateescape" if is_lenient else "strict").replace("\r\n", "\n")
    except UnicodeDecodeError:
        raise InputError(f"{source} is not in the encoding UTF-8: save it as UTF-8") from None
