"""-w manifest: Kubernetes objects in a form that `kubectl apply` accepts."""

import sys
from collections.abc import Iterable

from raftctl.failure import warn
from raftctl.golang import name
from raftctl.kubernetes.documents import UNKNOWN_FIELDS
from raftctl.kubernetes.manifest import Skipped, manifest
from raftctl.kubernetes.objects import NotAnObject, decode, has_invalid_text, has_unknown_fields, outline
from raftctl.kubernetes.places import is_prerelease
from raftctl.kubernetes.yaml import dump
from raftctl.printers import write
from raftctl.printers.view import ViewPrinter
from raftkv.pb import rpc_pb2


class ManifestPrinter(ViewPrinter):
    """Prints one YAML document for each object, and on stderr one line for each key that it skips."""

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        # Without their namespaces, objects of the same name would overwrite each other.
        found = filter(None, (outline(self.view.plain(kv).value) for page in pages for kv in page.kvs))
        namespaces = filter(None, (shown["metadata"].get("namespace") for shown in found))
        first = next(namespaces, None)
        has_several = any(one != first for one in namespaces)
        for kv in (self.view.plain(kv) for page in pages for kv in page.kvs):
            try:
                write(b"---\n" + dump(shown := manifest(decode(kv.value), keep_namespace=has_several)).encode())
            except (NotAnObject, Skipped, RecursionError) as reason:
                print(f"skipped {name(kv.key)}: {name(str(reason).encode())}", file=sys.stderr)
                continue
            if has_unknown_fields(kv.value):
                warn(f"{name(kv.key)}: {UNKNOWN_FIELDS}")
            if "\ufffd" in str(shown) and has_invalid_text(kv.value):
                warn(f"{name(kv.key)}: text that is not UTF-8 is replaced with U+FFFD")
            if is_prerelease(shown):
                remedy = "pass this object through `kubectl convert -f -`, or change the apiVersion"
                warn(f"{name(kv.key)}: API servers may not serve {name(shown['apiVersion'].encode())}: {remedy}")
