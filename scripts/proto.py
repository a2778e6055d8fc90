"""Generate raftkv/pb from proto/, or check that it is up to date (--check).

protoc writes the descriptors and the type stubs. Its Python modules would register every message in protobuf's default
pool, so this script writes the modules itself, for the pool in raftkv/pb/descriptors.py.
Editing protoc's modules is not enough: with protobuf in plain Python, they still use the default pool.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ROOT / "proto"
TARGET = ROOT / "raftkv" / "pb"
PROTOC = (sys.executable, "-m", "grpc_tools.protoc")


def generate() -> dict[str, str]:
    """Return the text of all modules and type stubs, by file name."""
    sources = sorted(str(path.relative_to(SOURCES)) for path in SOURCES.rglob("*.proto"))
    with tempfile.TemporaryDirectory() as scratch:
        descriptors = Path(scratch, "descriptors")
        outputs = (f"--descriptor_set_out={descriptors}", f"--pyi_out={scratch}")
        if status := subprocess.run([*PROTOC, f"-I{SOURCES}", *outputs, *sources], check=False).returncode:
            sys.exit(status)
        files = FileDescriptorSet.FromString(descriptors.read_bytes()).file
        stubs = {path.name: path.read_text() for path in Path(scratch).rglob("*.pyi")}
    return stubs | {f"{module_name(file.name)}.py": "".join(f"{line}\n" for line in module(file)) for file in files}


def module_name(source: str) -> str:
    """Return the name in `raftkv.pb` of the module for a .proto file."""
    return f"{Path(source).stem}_pb2"


def module(file: FileDescriptorProto) -> Iterator[str]:
    """Yield the lines of the module for a .proto file. It has the public names that protoc's module would have."""
    yield f'"""Generated from proto/{file.name} by `make generate`. Do not edit."""'
    yield ""
    if file.enum_type:
        yield "from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper as _EnumTypeWrapper"
        yield ""
    for name in map(module_name, file.dependency):
        yield f"import raftkv.pb.{name} as _{name}"
    yield "from raftkv.pb.descriptors import POOL as _POOL"
    yield "from raftkv.pb.descriptors import message_class as _message_class"
    yield ""
    yield f"DESCRIPTOR = _POOL.AddSerializedFile({file.SerializeToString(deterministic=True)!r})"
    yield ""
    for enum in file.enum_type:
        yield f'{enum.name} = _EnumTypeWrapper(DESCRIPTOR.enum_types_by_name["{enum.name}"])'
        yield from (f"{value.name} = {value.number}" for value in enum.value)
        yield ""
    for message in file.message_type:
        if nested := [one.name for one in message.nested_type if not one.options.map_entry]:
            sys.exit(
                f"{file.name}: move {nested[0]} out of {message.name}. "
                "protobuf unpickles a nested message with the default pool, which does not have it."
            )
        yield f'{message.name} = _message_class(DESCRIPTOR.message_types_by_name["{message.name}"], __name__)'


def main() -> None:
    """Update raftkv/pb. With --check, exit with 1 instead if it is out of date."""
    fresh = generate()
    known = {path.name: path.read_text() for path in TARGET.glob("*_pb2.py*")}
    stale = sorted(name for name in fresh | known if fresh.get(name) != known.get(name))
    if "--check" in sys.argv[1:]:
        if stale:
            sys.exit(f"raftkv/pb is out of date ({', '.join(stale)}): run make generate")
        print("raftkv/pb is up to date")
        return
    for name in stale:
        if name in fresh:
            (TARGET / name).write_text(fresh[name])
        else:
            (TARGET / name).unlink()


if __name__ == "__main__":
    main()
