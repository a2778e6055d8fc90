"""A future version of raftkv: `python -m tests.integration.upgrade.newer FLAGS`, in plain Python.

It supports the next cluster version, with the log operation `append`. A put of the key `appended` uses it, and adds to
the value instead of replacing it. It also publishes an attribute that this version does not know.

With `raftctl` as its first argument, it is the raftctl of that version.
"""

import sys
from collections.abc import Awaitable
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

import raftkv
from raftkv.load.tasks import Task
from raftkv.pb import descriptors, rpc_pb2
from raftkv.protocol import cluster_version

KEY = "appended"
VERSION = "99.0.0"


def _add_log_file(encoded: bytes) -> Any:
    file = FileDescriptorProto.FromString(encoded)
    fields = {message.name: message.field for message in file.message_type}
    kind = FieldDescriptorProto
    fields["Proposal"].add(
        name="append", number=9999, type=kind.TYPE_MESSAGE, type_name=".etcdserverpb.PutRequest", oneof_index=0
    )
    fields["MemberAttributes"].add(name="zone", number=9999, type=kind.TYPE_STRING)
    return _POOL.AddSerializedFile(file.SerializeToString())


_POOL = descriptors.POOL


def main() -> int:
    """Change raftkv while it is imported, and run it."""
    raftkv.__version__ = VERSION
    cluster_version.SUPPORTED_VERSION += 1
    cluster_version.OPERATION_VERSIONS["append"] = cluster_version.SUPPORTED_VERSION
    with patch.object(descriptors, "POOL", Mock(AddSerializedFile=_add_log_file)):
        from raftkv.pb import log_pb2

    from raftkv.main import main as run
    from raftkv.replica.state.state_machine import ReplicatedState
    from raftkv.server.api.kv import KVService

    plain_init, plain_put = ReplicatedState.__init__, KVService.put

    def init(self: ReplicatedState, *arguments: Any, **options: Any) -> None:
        def append(request: rpc_pb2.PutRequest) -> Task[Any]:
            found = rpc_pb2.RangeResponse.FromString(b"".join(self.store.range(rpc_pb2.RangeRequest(key=request.key))))
            value = b"".join(kv.value for kv in found.kvs) + request.value
            return self.store.write_put(rpc_pb2.PutRequest(key=request.key, value=value))

        plain_init(self, *arguments, **options)
        self._operations["append"] = lambda proposal: append(proposal.request)

    def put(self: KVService, request: bytes, context: Any) -> Awaitable[list[bytes]]:
        if rpc_pb2.PutRequest.FromString(request).key == KEY.encode():
            return self._consensus.propose("append", request, context.caller)
        return plain_put(self, request, context)

    with (
        patch.object(ReplicatedState, "__init__", init),
        patch.object(KVService, "put", put),
        patch.object(log_pb2, "MemberAttributes", partial(log_pb2.MemberAttributes, zone="north")),  # type: ignore[call-arg]
    ):
        if sys.argv[1:2] == ["raftctl"]:
            from raftctl.main import main as raftctl

            del sys.argv[1]
            raftctl()
            return 0
        return run()


if __name__ == "__main__":
    sys.exit(main())
