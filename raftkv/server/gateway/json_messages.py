"""Conversion between messages and JSON objects, with the mapping of etcd's gateway.

Responses have the field names of the .proto files, 64-bit integers as strings and bytes as base64. Fields with default
values are left out.

Requests may use either spelling of field names, numbers or strings for integers, names or numbers for enums, and either
alphabet of base64, with or without padding. Unknown fields and enum names are ignored, and null means the default
value. protobuf's own parser is not used, because it drops invalid base64 characters, so that a typo could silently
select another key.
"""

import asyncio
import base64
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import cache
from itertools import groupby
from typing import Any, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb.descriptors import MAX_DEPTH
from raftkv.protocol.wire import field_at, run_end
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_text import TOO_DEEP, InvalidJson, JsonNumber, dumps, parse_first_value
from raftkv.server.gateway.rope import Rope

CHUNK_BYTES = 32 << 10
"""Size of the encoded fields that are converted to JSON at once."""
LARGE_BYTES = 4 << 10
"""Size from which a conversion may take milliseconds."""
_FIELD_HEAD_BYTES = 20
"""Maximum size of a tag and the varint after it."""

_INTEGERS = {
    "enum": (-(1 << 31), 1 << 31),
    "int32": (-(1 << 31), 1 << 31),
    "int64": (-(1 << 63), 1 << 63),
    "uint32": (0, 1 << 32),
    "uint64": (0, 1 << 64),
}
_KINDS = {getattr(FieldDescriptor, f"TYPE_{name.upper()}"): name for name in (*_INTEGERS, "bool", "bytes", "string")}
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
_TO_STANDARD = str.maketrans("-_", "+/", "\r\n")


def transcode(kind: type[Message], encoded: bytes | Rope) -> bytes:
    """Convert an encoded response to a JSON object.

    A large one is converted in chunks, because the JSON encoder does not release the interpreter lock. Even in a
    thread, it would stop the event loop for seconds.
    """
    if len(encoded) <= CHUNK_BYTES:
        return encode(kind.FromString(bytes(encoded)))
    return b"".join(json_chunks(kind, encoded if isinstance(encoded, Rope) else Rope([encoded])))


def json_chunks(kind: type[Message], encoded: Rope) -> Iterator[bytes]:
    """Yield the JSON object of a message in which the elements of each field are adjacent, as in all responses."""
    if len(encoded) <= CHUNK_BYTES:
        yield encode(kind.FromString(bytes(encoded)))
        return
    yield b"{"
    separator = b""
    for number, runs in groupby(_runs(encoded), key=lambda run: run[0]):
        field = kind.DESCRIPTOR.fields_by_number[number]
        name = b'"%b":%b' % (field.name.encode(), b"[" if field.is_repeated else b"")
        for index, (_, run) in enumerate(runs):
            if len(run) > CHUNK_BYTES and field.message_type is not None:
                _, start, _ = field_at(run.read(0, _FIELD_HEAD_BYTES), 0)
                value = json_chunks(GetMessageClass(cast(Descriptor, field.message_type)), run[start:])
            elif (whole := encode(kind.FromString(bytes(run)))) != b"{}":
                value = iter([whole[1 + len(name) : -2 if field.is_repeated else -1]])
            else:
                # The field has its default value.
                continue
            yield separator if index else separator + name
            yield from value
            separator = b","
        if field.is_repeated:
            yield b"]"
    yield b"}"


def _runs(encoded: Rope) -> Iterator[tuple[int, Rope]]:
    """Split a message into runs of one field, of up to `CHUNK_BYTES` or one larger element.

    Yield them with the number of the field.
    """
    start = 0
    while start < len(encoded):
        block = encoded.read(start, CHUNK_BYTES + _FIELD_HEAD_BYTES)
        number, _, _ = field_at(block, 0)
        end = start + run_end(block, CHUNK_BYTES)
        yield number, encoded[start:end]
        start = end


def decode[M: Message](kind: type[M], body: bytes) -> M:
    """Decode a message from the first JSON value of a body. An empty body is an empty message.

    Raises:
        InvalidJson: the value is malformed or is not such a message.
    """
    message = kind()
    _fill(message, parse_first_value(body), MAX_DEPTH)
    return message


@cache
def _fields(kind: Descriptor) -> dict[str, FieldDescriptor]:
    return {name: field for field in kind.fields for name in (field.json_name, field.name)}


def _fill(message: Message, value: Any, depth: int) -> None:
    if type(value) is not tuple:
        raise _unexpected(value)
    if not depth:
        raise InvalidJson(TOO_DEEP)
    fields, seen = _fields(message.DESCRIPTOR), set()
    for name, item in value:
        field = fields.get(name)
        if field is None:
            continue
        if field.number in seen:
            raise InvalidJson(f'proto: duplicate field "{name}"')
        seen.add(field.number)
        if item is None:
            continue
        union = field.containing_oneof
        if union is not None and message.WhichOneof(union.name):
            raise InvalidJson(f'proto: error parsing "{name}", oneof {union.full_name} is already set')
        if field.is_repeated and type(item) is not list:
            raise _unexpected(item)
        current = getattr(message, field.name)
        if field.message_type is not None:
            for one in item if field.is_repeated else [item]:
                inner = current.add() if field.is_repeated else current
                inner.SetInParent()
                _fill(inner, one, depth - 1)
        elif field.is_repeated:
            current.extend([known for one in item if (known := _scalar(field, one)) is not None])
        elif (known := _scalar(field, item)) is not None:
            setattr(message, field.name, known)


def _scalar(field: FieldDescriptor, value: Any) -> Any:
    """Return the value of a field, or None for an unknown name in an enum."""
    kind, is_text = _KINDS[field.type], type(value) is str
    # Base64 and lone surrogates, which UTF-8 cannot express, raise ValueError, and huge exponents ArithmeticError.
    with suppress(ValueError, ArithmeticError):
        if kind == "enum" and is_text:
            known = field.enum_type.values_by_name.get(value)  # type: ignore[union-attr]
            return known and known.number
        if kind in _INTEGERS and isinstance(value, str) and _NUMBER.fullmatch(value):
            number, (low, end) = Decimal(value), _INTEGERS[kind]
            if low <= number < end and number == number.to_integral_value():
                return int(number)
        if kind == "bytes" and is_text:
            text = value.translate(_TO_STANDARD)
            return base64.b64decode(text if "=" in text else text + "=" * (-len(text) % 4), validate=True)
        if (kind == "string" and is_text and value.encode() is not None) or (kind == "bool" and type(value) is bool):
            return value
    # Unlike etcd, omit strings and bytes from the error, because they may be passwords or secret values.
    shown = "…" if kind in ("bytes", "string") and isinstance(value, str) else _token(value)
    raise InvalidJson(f"proto: invalid value for {kind} field {field.json_name}: {shown}")


def _unexpected(value: Any) -> InvalidJson:
    return InvalidJson(f"proto: syntax error: unexpected token {'…' if type(value) is str else _token(value)}")


def _token(value: Any) -> str:
    """Return the first token of a value, for errors. etcd also gives its position."""
    if type(value) in (tuple, list):
        return "{" if type(value) is tuple else "["
    return value if type(value) is JsonNumber else dumps(value).decode()


async def convert[T](size: int, conversion: Callable[[], T]) -> T:
    """Run a conversion of `size` bytes from or to JSON; in a thread if it is large."""
    return conversion() if size < LARGE_BYTES else await asyncio.to_thread(conversion)
