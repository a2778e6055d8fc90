"""The generated modules agree with those of gRPC's own packages, and with those that the newest protoc writes."""

import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_health.v1 import health_pb2 as standard_health_pb2
from grpc_reflection.v1alpha import reflection_pb2 as standard_reflection_pb2

from raftkv.pb import health_pb2, reflection_pb2
from tests.support.paths import ROOT

PROTO = ROOT / "proto"


def definitions(module: ModuleType) -> tuple[object, ...]:
    """Return the package, messages and methods of a module, without what does not affect the wire format."""
    file = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    for message in file.message_type:
        message.ClearField("options")
        for field in (*message.field, *(field for nested in message.nested_type for field in nested.field)):
            field.ClearField("json_name")
    for method in file.service[0].method:
        method.ClearField("options")
    return file.package, list(file.message_type), list(file.service)


@pytest.mark.parametrize(
    ("ours", "standard"), [(health_pb2, standard_health_pb2), (reflection_pb2, standard_reflection_pb2)]
)
def test_the_standard_services_match_those_of_grpc(ours: ModuleType, standard: ModuleType) -> None:
    assert definitions(ours) == definitions(standard)


@pytest.mark.slow
def test_the_modules_have_the_names_that_protoc_would_give_them(tmp_path: Path) -> None:
    sources = sorted(PROTO.rglob("*.proto"))
    protoc = (sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO}", f"--python_out={tmp_path}")
    subprocess.run([*protoc, *sources], check=True, timeout=120)
    (tmp_path / "raftkv" / "__init__.py").touch()
    program = f"""
import importlib, types

for stem in {[source.stem for source in sources]}:
    for name, value in sorted(vars(importlib.import_module(f"raftkv.pb.{{stem}}_pb2")).items()):
        if not name.startswith("_") and not isinstance(value, types.ModuleType):
            print(stem, name, value if isinstance(value, int | type) else type(value))
"""
    ours, standard = (
        subprocess.check_output([sys.executable, "-E", "-c", program], cwd=tree, text=True, timeout=120)
        for tree in (PROTO.parent, tmp_path)
    )
    assert "rpc NOSPACE 1\n" in ours
    assert ours == standard
