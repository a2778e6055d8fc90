"""Fills protobuf messages with values that tests can find again in logs."""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

SECRETS = {"value", "password", "hashedPassword", "token", "prev_value", "blob"}


def fill(message: Message, secret: str = "s3cret", depth: int = 0) -> None:
    """Set every field: secret ones to `secret`, others to their names."""
    for field in message.DESCRIPTOR.fields:
        text = secret if field.name in SECRETS else f"<{field.name}>"
        values: dict[int, Any] = {
            FieldDescriptor.CPPTYPE_STRING: text.encode() if field.type == FieldDescriptor.TYPE_BYTES else text,
            FieldDescriptor.CPPTYPE_BOOL: True,
            FieldDescriptor.CPPTYPE_ENUM: 1,
        }
        inner = field.message_type
        if inner is None:
            value = values.get(field.cpp_type, 7)
            if isinstance(getattr(message, field.name), (str, bytes, int, float)):
                setattr(message, field.name, value)
            else:
                getattr(message, field.name).append(value)
        elif depth < 4:
            target = getattr(message, field.name)
            for one in [target] if isinstance(target, Message) else [target.add() for _ in inner.fields or [None]]:
                one.SetInParent()
                fill(one, secret, depth + 1)
