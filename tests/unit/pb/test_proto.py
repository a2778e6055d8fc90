"""The generated modules have the wire format of etcd and gRPC, and leave protobuf's default pool alone.

Guarantees: installs.
"""

import copy
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf.descriptor import FieldDescriptor

from raftkv.pb import (
    auth_pb2,
    health_pb2,
    kv_pb2,
    log_pb2,
    peer_pb2,
    reflection_pb2,
    rpc_pb2,
    v3election_pb2,
    v3lock_pb2,
)
from raftkv.pb.descriptors import POOL
from tests.support.paths import ROOT

MODULES = (auth_pb2, health_pb2, kv_pb2, log_pb2, peer_pb2, reflection_pb2, rpc_pb2, v3election_pb2, v3lock_pb2)
EXPECTED = (Path(__file__).parent / "data" / "etcd_api.txt").read_text().splitlines()
PROTO = ROOT / "proto"


def describe(field: FieldDescriptor) -> str:
    names = {value: name[5:].lower() for name, value in vars(FieldDescriptor).items() if name.startswith("TYPE_")}
    kind = field.message_type or field.enum_type
    text = kind.full_name if kind else names[field.type]
    text = f"repeated {text}" if field.is_repeated else text
    oneof = f" oneof {field.containing_oneof.name}" if field.containing_oneof else ""
    return f"field {field.full_name} {field.number} {text}{oneof}"


@pytest.mark.slow
@pytest.mark.parametrize("line", EXPECTED, ids=lambda line: line.split()[1])
def test_the_api_matches_etcd(line: str) -> None:
    kind, name, *rest = line.split()
    if kind == "field":
        assert describe(POOL.FindFieldByName(name)) == line
    elif kind == "enum":
        values = POOL.FindEnumTypeByName(name).values
        assert [f"{value.name}={value.number}" for value in values] == rest
    else:
        service, _, method = name.rpartition(".")
        found = POOL.FindServiceByName(service).methods_by_name[method]
        request, response = found.input_type.name, found.output_type.name
        sides = (["stream"] if found.client_streaming else []) + [request]
        assert [*sides, *(["stream"] if found.server_streaming else []), response] == rest


def test_no_field_is_added_to_the_messages_of_etcd() -> None:
    known = {line.split()[1] for line in EXPECTED if line.startswith("field")}
    for module in (auth_pb2, kv_pb2, rpc_pb2, v3election_pb2, v3lock_pb2):
        for message in module.DESCRIPTOR.message_types_by_name.values():
            assert {field.full_name for field in message.fields} <= known


@pytest.mark.parametrize("path", sorted(PROTO.rglob("*.proto")), ids=lambda path: path.stem)
def test_every_field_is_documented(path: Path) -> None:
    lines = path.read_text().splitlines()
    for number, line in enumerate(lines):
        if re.match(r"\s+(repeated )?[\w.]+ \w+ = \d+;", line):
            assert "//" in line or lines[number - 1].strip().startswith("//"), f"{path.name}:{number + 1}: {line}"


def test_every_message_can_be_pickled_and_copied() -> None:
    for module in MODULES:
        for name in module.DESCRIPTOR.message_types_by_name:
            message = getattr(module, name)()
            for same in (pickle.loads(pickle.dumps(message)), copy.deepcopy(message)):
                assert (type(same), same) == (type(message), message)


@pytest.mark.slow
@pytest.mark.parametrize("implementation", ["upb", "python"])
def test_nothing_is_registered_in_the_default_pool(implementation: str) -> None:
    """In plain Python, protobuf's own builder would register the messages there, although their pool is private."""
    program = f"""
import contextlib, importlib
from google.protobuf import descriptor_pool

for module in map(importlib.import_module, {[module.__name__ for module in MODULES]}):
    for message in module.DESCRIPTOR.message_types_by_name.values():
        with contextlib.suppress(KeyError):
            print(descriptor_pool.Default().FindMessageTypeByName(message.full_name).full_name)
"""
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=120) == ""
