"""Encodes messages as JSON objects, exactly as protobuf's `MessageToDict` and `dumps` would, but several times faster.

It has only the field types of etcd's API: no maps, floats or well-known types.
"""

from binascii import b2a_base64
from collections.abc import Callable
from functools import cache
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.pb import kv_pb2
from raftkv.server.gateway.json_text import dumps

type _Encoder = Callable[[Any], bytes]


def encode(message: Message) -> bytes:
    """Encode a message as a JSON object."""
    return b"{%b}" % b",".join([_field_encoder(field)(value) for field, value in message.ListFields()])


@cache
def _field_encoder(field: FieldDescriptor) -> _Encoder:
    """Return the function that encodes a field with its name."""
    name, element = b'"%b":' % field.name.encode(), _element_encoder(field)
    if field.is_repeated:
        return lambda values: b"%b[%b]" % (name, b",".join(map(element, values[:])))
    return lambda value: name + element(value)


def _element_encoder(field: FieldDescriptor) -> _Encoder:
    if field.message_type is not None:
        return _key_value if field.message_type is kv_pb2.KeyValue.DESCRIPTOR else encode
    if field.enum_type is not None:
        names = {value.number: dumps(value.name) for value in field.enum_type.values}
        return lambda number: names.get(number) or b"%d" % number
    return _SCALARS[field.type]


def _key_value(kv: kv_pb2.KeyValue) -> bytes:
    """Return the same as `encode`, in a third of the time. Large responses consist of these."""
    key, create, mod, version = kv.key, kv.create_revision, kv.mod_revision, kv.version
    if not (key and create and mod and version):
        return encode(kv)
    value, lease = kv.value, kv.lease
    return b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d"%b%b}' % (
        b2a_base64(key, newline=False),
        create,
        mod,
        version,
        b',"value":"%b"' % b2a_base64(value, newline=False) if value else b"",
        b',"lease":"%d"' % lease if lease else b"",
    )


_SCALARS: dict[int, _Encoder] = {
    FieldDescriptor.TYPE_BOOL: lambda value: b"true" if value else b"false",
    FieldDescriptor.TYPE_BYTES: lambda value: b'"%b"' % b2a_base64(value, newline=False),
    FieldDescriptor.TYPE_STRING: dumps,
    FieldDescriptor.TYPE_INT32: b"%d".__mod__,
    FieldDescriptor.TYPE_UINT32: b"%d".__mod__,
    FieldDescriptor.TYPE_INT64: b'"%d"'.__mod__,
    FieldDescriptor.TYPE_UINT64: b'"%d"'.__mod__,
}
