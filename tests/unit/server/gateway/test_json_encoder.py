"""Every response is encoded byte for byte as protobuf's own mapping to JSON would encode it."""

import random
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.server.gateway import json_messages
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_messages import transcode
from raftkv.server.gateway.json_paths import json_routes
from raftkv.server.gateway.json_text import dumps

RESPONSES = {route.response.DESCRIPTOR.name: route.response for route in json_routes().values()}


def scalar(rng: random.Random, field: FieldDescriptor) -> Any:
    choices: dict[int, list[Any]] = {
        field.TYPE_BOOL: [False, True],
        field.TYPE_BYTES: [b"", rng.randbytes(rng.randrange(9)), rng.randbytes(rng.randrange(300))],
        field.TYPE_STRING: ["", "text", '<a href="%d">&\\\n\0é\u2028😀'],
        field.TYPE_ENUM: [0, 1, 2, 99],
        field.TYPE_INT32: [0, -(1 << 31), 7],
        field.TYPE_UINT32: [0, (1 << 32) - 1],
        field.TYPE_INT64: [0, 1, 300, -(1 << 63), (1 << 63) - 1],
        field.TYPE_UINT64: [0, 1, (1 << 64) - 1],
    }
    return rng.choice(choices[field.type])


def fill(rng: random.Random, message: Message, depth: int = 0) -> Message:
    for field in message.DESCRIPTOR.fields:
        current = getattr(message, field.name)
        for _ in range(rng.randrange(4) if field.is_repeated else rng.random() < 0.9):
            if field.message_type is None and field.is_repeated:
                current.append(scalar(rng, field))
            elif field.message_type is None:
                setattr(message, field.name, scalar(rng, field))
            elif depth < 5 and (field.containing_oneof is None or rng.random() < 0.4):
                inner = current.add() if field.is_repeated else current
                inner.SetInParent()
                fill(rng, inner, depth + 1)
    return message


@pytest.mark.parametrize("name", RESPONSES)
def test_random_responses(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(name)
    for _ in range(40):
        response = fill(rng, RESPONSES[name]())
        expected = dumps(json_format.MessageToDict(response, preserving_proto_field_name=True))
        assert encode(response) == expected
        monkeypatch.setattr(json_messages, "CHUNK_BYTES", rng.randrange(30, 400))
        assert transcode(type(response), response.SerializeToString()) == expected
