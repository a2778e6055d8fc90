"""The protobuf wire format, for messages that are assembled from encoded parts.

A field is a tag followed by a value (https://protobuf.dev/programming-guides/encoding). Modules keep the tags that they
use in constants, which `field_tag` derives from the descriptors.
"""

from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

VARINT: Final = 0
FIXED_64: Final = 1
LENGTH_DELIMITED: Final = 2
"""Wire types, which are the lowest three bits of a tag."""

_WIRE_TYPES: Final[dict[int, int]] = {
    FieldDescriptor.TYPE_BOOL: VARINT,
    FieldDescriptor.TYPE_ENUM: VARINT,
    FieldDescriptor.TYPE_INT64: VARINT,
    FieldDescriptor.TYPE_UINT64: VARINT,
    FieldDescriptor.TYPE_FIXED64: FIXED_64,
    FieldDescriptor.TYPE_BYTES: LENGTH_DELIMITED,
    FieldDescriptor.TYPE_STRING: LENGTH_DELIMITED,
    FieldDescriptor.TYPE_MESSAGE: LENGTH_DELIMITED,
}

_SMALL: Final = [bytes([value]) if value < 128 else bytes([value & 127 | 128, value >> 7]) for value in range(1 << 14)]
"""Precomputed varints of one and two bytes: most lengths and versions."""
_LOW: Final = [bytes([value & 127 | 128, value >> 7 | 128]) for value in range(1 << 14)]
"""Pairs of bytes before the end of longer varints."""


def varint(value: int) -> bytes:
    """Encode an integer as a protobuf varint. Negative int64 values take ten bytes."""
    if 0 <= value < 1 << 14:
        return _SMALL[value]
    if 0 <= value < 1 << 28:
        # The fast path for most revisions.
        return _LOW[value & 0x3FFF] + _SMALL[value >> 14]
    value &= (1 << 64) - 1
    low = b""
    while value >= 1 << 14:
        low += _LOW[value & 0x3FFF]
        value >>= 14
    return low + _SMALL[value]


def decode_varint(data: bytes | memoryview, offset: int) -> tuple[int, int]:
    """Return the integer at `offset`, and the offset after it.

    Raises:
        IndexError: the data ends within the integer.
    """
    byte = data[offset]
    value, shift = byte & 127, 7
    while byte > 127:
        offset += 1
        byte = data[offset]
        value |= (byte & 127) << shift
        shift += 7
    return value, offset + 1


def field_at(message: bytes, offset: int) -> tuple[int, int, int]:
    """Return the number of the field at an offset, and the start and end of its value, which may be cut off.

    Only varints and length-delimited values are handled, because etcd's API has no fixed-size fields.

    >>> field_at(bytes_field(tag(20, LENGTH_DELIMITED), bytes(200)), 0)
    (20, 4, 204)
    """
    decoded, start = _short_varint(message, offset)
    number, wire_type = split_tag(decoded)
    if wire_type != LENGTH_DELIMITED:
        return number, start, varint_end(message, start)
    size, start = _short_varint(message, start)
    return number, start, start + size


def _short_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the same as `decode_varint`. Compiled code indexes `bytes` much faster than any buffer."""
    byte = data[offset]
    return (byte, offset + 1) if byte < 128 else decode_varint(data, offset)


def varint_end(data: bytes, offset: int) -> int:
    """Return the offset after the varint at `offset`."""
    while data[offset] > 127:
        offset += 1
    return offset + 1


def run_end(message: bytes, max_bytes: int) -> int:
    """Return the end of the first field of a message, and of its repetitions as far as they end within `max_bytes`."""
    number, _, end = field_at(message, 0)
    while end < min(len(message), max_bytes):
        following, _, after = field_at(message, end)
        if following != number or after > max_bytes:
            break
        end = after
    return end


def tag(number: int, wire_type: int) -> bytes:
    """Encode the tag of the field with this number. It takes one byte for numbers up to 15."""
    return varint(number << 3 | wire_type)


def split_tag(decoded: int) -> tuple[int, int]:
    """Return the field number and the wire type of a decoded tag."""
    return decoded >> 3, decoded & 7


def field_tag(message: Any, name: str) -> bytes:
    """Encode the tag of a field of a generated message class. Repeated numbers are not packed.

    Raises:
        KeyError: the message has no such field, or its type is missing in `_WIRE_TYPES`.
    """
    field = message.DESCRIPTOR.fields_by_name[name]
    return tag(field.number, _WIRE_TYPES[field.type])


def true_field(message: Any, name: str) -> bytes:
    """Encode a bool field that is true. Errors are those of `field_tag`."""
    return field_tag(message, name) + varint(1)


def int_field(encoded_tag: bytes, value: int) -> bytes:
    """Encode a varint field; 0 is omitted."""
    return encoded_tag + varint(value) if value else b""


def bytes_field(encoded_tag: bytes, value: bytes) -> bytes:
    """Encode a bytes or message field, even if it is empty."""
    return encoded_tag + varint(len(value)) + value
