"""-w yaml: Kubernetes objects, as `kubectl get -o yaml` prints them."""

import difflib
from collections.abc import Iterable

from google.protobuf.message import Message

from raftctl import golang
from raftctl.kubernetes.objects import NotAnObject, decode, has_unknown_fields
from raftctl.kubernetes.schema import RELEASE
from raftctl.kubernetes.yaml import dump
from raftctl.printers import Printer, write, write_line
from raftkv.pb import kv_pb2, rpc_pb2


class YamlPrinter(Printer):
    """Prints values as YAML, and changes as diffs.

    Keys are omitted, because a Kubernetes object contains its name. Other values follow a comment with their key.
    """

    compares = True

    def keys(self, response: Message) -> None:
        if isinstance(response, rpc_pb2.RangeResponse):
            write(b"".join(map(_document, response.kvs)))
        elif isinstance(response, rpc_pb2.WatchResponse):
            for event in response.events:
                _print_change(event)

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        if one_key:
            super().pages(summary, pages, one_key=True)
            return
        lead = b"apiVersion: v1\nitems:\n"
        for page in pages:
            for kv in page.kvs:
                write(lead + _document(kv, item=True))
                lead = b""
        if lead:
            write(b"apiVersion: v1\nitems: []\n")
        write(b'kind: List\nmetadata:\n  resourceVersion: ""\n')


def _document(kv: kv_pb2.KeyValue, *, item: bool = False, revision: bool = True) -> bytes:
    """Return a value as a document, or as an item of a list. `revision`: include metadata.resourceVersion."""
    try:
        shown = decode(kv.value, kv.mod_revision if revision else 0)
        text = dump([shown] if item else shown).encode()
        reason = f"fields that {RELEASE} does not know are left out" if has_unknown_fields(kv.value) else ""
    except (NotAnObject, RecursionError) as error:
        reason = str(error) if isinstance(error, NotAnObject) else "not a Kubernetes object"
        text = _unchanged(kv.value, item=item)
    return f"# {_shown(kv.key + b': ' + reason.encode())}\n".encode() + text if reason else text


def _unchanged(value: bytes, *, item: bool) -> bytes:
    try:
        shown: str | bytes = value.decode()
    except UnicodeDecodeError:
        shown = value
    return dump([shown] if item else shown).encode()


def _shown(name: bytes) -> str:
    """Return a name without characters that would end the line."""
    return golang.quote(name)[1:-1]


def _print_change(event: kv_pb2.Event) -> None:
    """Print an event as a unified diff. The revision changes every time, so it appears only in the heading."""
    name, revision = _shown(event.kv.key), event.kv.mod_revision
    before = _document(event.prev_kv, revision=False) if event.HasField("prev_kv") else b""
    after = _document(event.kv, revision=False) if event.type == kv_pb2.Event.PUT else b""
    if event.type == kv_pb2.Event.PUT and event.kv.create_revision == revision:
        write_line("--- /dev/null")
    else:
        write_line(f"--- {name}\t{f'revision {event.prev_kv.mod_revision}' if before else 'compacted'}")
    write_line(f"+++ {name}\trevision {revision}" if after else f"+++ /dev/null\trevision {revision}")
    lines = difflib.unified_diff(before.decode().splitlines(), after.decode().splitlines(), lineterm="")
    for line in list(lines)[2:]:
        write_line(line)
