"""Codecs convert between the values of a program and the bytes in the store. `Client.namespace` selects one."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol


class _Text[V](Protocol):
    """What `str` is to a type checker if, and only if, the argument is `bytes`."""

    def encode(self) -> V: ...

    def casefold(self) -> str: ...


type Value[V] = V | _Text[V]
"""What can be written where values have the type `V`: such a value, and also `str` if `V` is `bytes`."""


@dataclass(frozen=True)
class Codec[V]:
    """A pair of functions that convert values of type `V` to bytes and back.

    Example:
        >>> floats = Codec[float](lambda number: b"%r" % number, float)
        >>> floats.decode(floats.encode(0.5))
        0.5
    """

    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]


def _wrong_type(value: object, expected: str) -> TypeError:
    return TypeError(
        f"the value must be {expected}, not {type(value).__name__}: convert it, or use a namespace with another codec"
    )


def _encode_bytes(value: object) -> bytes:
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise _wrong_type(value, "bytes or str")


def _encode_text(value: object) -> bytes:
    if not isinstance(value, str):
        raise _wrong_type(value, "str")
    return value.encode()


def _encode_integer(value: object) -> bytes:
    if not isinstance(value, int):
        raise _wrong_type(value, "int")
    return b"%d" % value


def _encode_json(value: object) -> bytes:
    # Sorted names give equal values equal bytes, which the server can compare in one request.
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False).encode()


BYTES: Codec[bytes] = Codec(_encode_bytes, bytes)
"""Values as they are stored. Text may be written too, and is encoded as UTF-8. This is the default."""
TEXT: Codec[str] = Codec(_encode_text, bytes.decode)
"""Text in UTF-8."""
INTEGER: Codec[int] = Codec(_encode_integer, int)
"""Integers in decimal notation."""
JSON: Codec[Any] = Codec(_encode_json, json.loads)
"""Dictionaries, lists, text, numbers, booleans and None, as JSON."""
