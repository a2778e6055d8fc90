"""Parsing of request bodies, which may contain several JSON values, and encoding of responses as Go does."""

import json
import re
from collections.abc import Iterator
from typing import Any, NoReturn

from raftkv.pb.descriptors import NESTING_REMEDY

TOO_DEEP = f"exceeded max depth: {NESTING_REMEDY}"
_DELIMITERS = re.compile(rb'["\\{}\[\]]')
_PARTIAL_ESCAPE = re.compile(r"u[0-9A-Fa-f]{0,4}")
_PARTIAL_NUMBER = re.compile(r"[-+.0-9eE]+\Z")
_MAX_CHECKED_BYTES = 4 << 10
"""Maximum size of an incomplete value that is checked for syntax errors."""
_ESCAPES = {ord(char): f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"}
_VALUE_BYTES = 160
_OBJECT_BYTES = 640
_LITERALS = ("true", "false", "null")


class InvalidJson(ValueError):
    """A request body is not a valid message in JSON. The message is sent to the client."""


def _no_constant(name: str) -> NoReturn:
    # Python's parser accepts NaN and Infinity, which are not JSON.
    raise InvalidJson(f"invalid JSON: {name} is not a value")


class JsonNumber(str):
    """The text of a JSON number."""

    __slots__ = ()


_decoder = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=JsonNumber, parse_float=JsonNumber, parse_constant=_no_constant
)


def dumps(value: object) -> bytes:
    """Encode a value without spaces and with HTML characters escaped, as Go does."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).translate(_ESCAPES).encode("utf-8", "replace")


def parsing_bytes(text: bytes | bytearray) -> int:
    """Return an upper estimate of the memory that parsing a text and filling its messages takes."""
    # One character outside ASCII makes Python use up to four bytes for each of the others too.
    copies = 5 if text.isascii() and b"\\u" not in text else 12
    values = text.count(b",") + text.count(b":") + text.count(b"[")
    return copies * len(text) + _VALUE_BYTES * values + _OBJECT_BYTES * text.count(b"{")


def parse_first_value(body: bytes) -> Any:
    """Parse the first JSON value of a body. Ignore the rest. A blank body counts as an empty object.

    Objects are tuples of their names and values, because a name may occur twice.

    Raises:
        InvalidJson: the value is malformed.
    """
    text = body.decode("utf-8", "replace")
    start = _skip_space(text)
    if start == len(text):
        return ()
    try:
        return _decoder.raw_decode(text, start)[0]
    except json.JSONDecodeError as error:
        raise InvalidJson(f"invalid JSON: {error}") from error
    except RecursionError as error:
        raise InvalidJson(TOO_DEEP) from error


def _may_become_valid(text: str) -> bool:
    """Return whether a non-empty text is valid JSON, or could become valid when more text follows."""
    try:
        _decoder.raw_decode(text, _skip_space(text))
    except json.JSONDecodeError as error:
        return _ends_too_early(error)
    except ValueError, RecursionError:
        return False
    return True


def _skip_space(text: str) -> int:
    return len(text) - len(text.lstrip(" \t\r\n"))


def _ends_too_early(error: json.JSONDecodeError) -> bool:
    """Return whether a syntax error is only the end of the text, between two tokens or within one."""
    rest = error.doc[error.pos :]
    if not rest or error.msg.startswith("Unterminated string"):
        return True
    if error.msg.startswith("Invalid \\u"):
        return _PARTIAL_ESCAPE.fullmatch(rest) is not None
    if error.msg == "Expecting value" and any(literal.startswith(rest) for literal in _LITERALS):
        return True
    number = _PARTIAL_NUMBER.search(error.doc)
    return number is not None and number.start() <= error.pos and not error.msg.startswith("Expecting property name")


class JsonSplitter:
    """Splits a sequence of JSON values as its bytes arrive. Each byte is scanned once."""

    def __init__(self, max_bytes: int) -> None:
        """`max_bytes` is the maximum size of a value."""
        self._max_bytes = max_bytes
        self._buffer = bytearray()
        self._scanned = 0
        self._depth = 0
        self._in_string = False
        self._parsing_bytes = 0

    @property
    def waiting_bytes(self) -> int:
        """Size of the incomplete value."""
        return len(self._buffer)

    def parsing_bytes(self, data: bytes) -> int:
        """Return the memory that parsing takes if `data` completes the waiting value."""
        return self._parsing_bytes + parsing_bytes(data)

    def feed(self, data: bytes, *, last: bool = False) -> Iterator[bytes]:
        """Add bytes and yield the values that are now complete; after the last bytes, also the rest.

        Text that can never become a valid value is also yielded, so that parsing it reports the error.

        Raises:
            InvalidJson: a value is too large.
        """
        self._buffer += data
        size = len(self._buffer)
        yield from self._complete()
        self._parsing_bytes = self.parsing_bytes(data) if len(self._buffer) == size else parsing_bytes(self._buffer)
        if len(self._buffer) > self._max_bytes:
            raise InvalidJson(f"a request is larger than {self._max_bytes} bytes")
        if not self._buffer.isspace() and self._buffer and (last or self._never_valid()):
            rest = bytes(self._buffer)
            self._buffer.clear()
            self._scanned = 0
            yield rest

    def _never_valid(self) -> bool:
        """Return whether more bytes cannot make the buffer a valid value.

        This includes literals followed by whitespace.
        """
        if len(self._buffer) > _MAX_CHECKED_BYTES:
            return False
        ended = not self._depth and not self._in_string and self._buffer[-1:].isspace()
        return ended or not _may_become_valid(self._buffer.decode("utf-8", "replace"))

    def _complete(self) -> Iterator[bytes]:
        while (match := _DELIMITERS.search(self._buffer, self._scanned)) is not None:
            char = match.group()
            if char == b"\\" and match.end() == len(self._buffer):
                # The escaped character has not arrived yet.
                self._scanned = match.start()
                return
            self._scanned = match.end() + (char == b"\\")
            if char == b'"':
                self._in_string = not self._in_string
            elif self._in_string or char == b"\\":
                continue
            elif char in b"{[":
                self._depth += 1
            elif self._depth:
                self._depth -= 1
                if not self._depth:
                    yield bytes(self._buffer[: self._scanned])
                    del self._buffer[: self._scanned]
                    self._scanned = 0
        self._scanned = len(self._buffer)
