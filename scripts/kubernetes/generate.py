"""Generate cli/raftctl/kubernetes/types.binpb with Go, or check that it is up to date (--check).

The file has the types of the release that go.mod pins, and keeps the types and fields that this release has dropped:
stores still hold objects of earlier releases. This is safe because Kubernetes never reuses the number of a field.

To support a new release of Kubernetes:

1. Update go.mod, and the toolchain in scripts/go.py if necessary. Run `make generate`.
2. Change `RELEASE` in cli/raftctl/kubernetes/schema.py and `VERSION` in tests/support/programs/kubernetes.py. Add the
   previous release to tests/interop/kubernetes/test_samples.py.
3. Run the tests of Kubernetes with `SUITE=real` and with `SUITE=soak`. Only soak tests run the new API server.
"""

import hashlib
import sys
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool

from scripts.go import BUILD_FLAGS, GoError, go

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "cli" / "raftctl" / "kubernetes" / "types.binpb"
CHECKSUM = HERE / "generated.sha256"


def generate() -> bytes:
    """Return the types of the API modules that go.mod pins, with those of the committed file that they lack."""
    with tempfile.NamedTemporaryFile() as file:
        go("run", *BUILD_FLAGS, ".", file.name, cwd=HERE)
        types = FileDescriptorSet.FromString(Path(file.name).read_bytes())
    keep_dropped(types, FileDescriptorSet.FromString(TARGET.read_bytes()))
    # A pool refuses a kept field whose name was reused or whose type has moved.
    pool = DescriptorPool()
    for one in types.file:
        pool.AddSerializedFile(one.SerializeToString())
    return types.SerializeToString(deterministic=True)


def keep_dropped(types: FileDescriptorSet, earlier: FileDescriptorSet) -> None:
    """Add to `types` the API versions, messages and fields that only `earlier` has."""
    files = {file.name: file for file in types.file}
    for old in earlier.file:
        file = files.get(old.name)
        if file is None:
            types.file.append(old)
            continue
        messages = {message.name: message for message in file.message_type}
        for message in old.message_type:
            if message.name in messages:
                _keep_fields(messages[message.name], message)
            else:
                file.message_type.append(message)
        file.message_type.sort(key=lambda message: message.name)


def _keep_fields(message: DescriptorProto, old: DescriptorProto) -> None:
    numbers = {field.number for field in message.field}
    message.field.extend(field for field in old.field if field.number not in numbers)
    message.field.sort(key=lambda field: field.number)
    map_entries = {entry.name for entry in message.nested_type}
    message.nested_type.extend(entry for entry in old.nested_type if entry.name not in map_entries)


def checksum() -> str:
    """Return a hash of the generator's inputs and of its output. They determine it, because go.sum pins all modules."""
    files = [*sorted(HERE.glob("*.go")), HERE / "go.mod", HERE / "go.sum", TARGET]
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest() + "\n"


def main() -> None:
    """Write the types. With --check, exit with 1 instead if they or their inputs have changed since then."""
    if "--check" in sys.argv[1:]:
        # Building the generator takes a minute or more on a fresh machine.
        if checksum() != CHECKSUM.read_text():
            sys.exit(f"{TARGET.name} is out of date: run make generate")
        print(f"{TARGET.name} is up to date")
        return
    try:
        TARGET.write_bytes(generate())
    except GoError as error:
        sys.exit(str(error))
    CHECKSUM.write_text(checksum())


if __name__ == "__main__":
    main()
