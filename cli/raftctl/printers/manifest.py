"""-w manifest: Kubernetes objects in a form that `kubectl apply` accepts."""

import sys

from google.protobuf.message import Message

from raftctl.failure import warn
from raftctl.golang import name
from raftctl.kubernetes.documents import UNKNOWN_FIELDS
from raftctl.kubernetes.manifest import Skipped, manifest
from raftctl.kubernetes.objects import NotAnObject, decode, has_unknown_fields
from raftctl.kubernetes.yaml import dump
from raftctl.printers import write
from raftctl.printers.view import ViewPrinter
from raftkv.pb import rpc_pb2


class ManifestPrinter(ViewPrinter):
    """Prints one YAML document for each object, and on stderr one line for each key that it skips."""

    def keys(self, response: Message) -> None:
        assert isinstance(response, rpc_pb2.RangeResponse)
        for kv in map(self.view.plain, response.kvs):
            try:
                write(b"---\n" + dump(manifest(decode(kv.value))).encode())
            except (NotAnObject, Skipped, RecursionError) as reason:
                print(f"skipped {name(kv.key)}: {name(str(reason).encode())}", file=sys.stderr)
                continue
            if has_unknown_fields(kv.value):
                warn(f"{name(kv.key)}: {UNKNOWN_FIELDS}")
