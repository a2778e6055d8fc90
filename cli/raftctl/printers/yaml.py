"""-w yaml: Kubernetes objects, as `kubectl get -o yaml` prints them."""

from collections.abc import Iterable

from google.protobuf.message import Message

from raftctl.kubernetes.documents import document, text_or_bytes
from raftctl.kubernetes.yaml import dump
from raftctl.printers import write, write_all
from raftctl.printers.view import ViewPrinter
from raftkv.pb import kv_pb2, rpc_pb2


class YamlPrinter(ViewPrinter):
    """Prints values as YAML, and changes as diffs.

    Keys are omitted, because a Kubernetes object contains its name. Other values follow a comment with their key.
    """

    compares = True

    def keys(self, response: Message) -> None:
        if isinstance(response, rpc_pb2.RangeResponse):
            write_all(document(self.view.plain(kv)).encode() for kv in response.kvs)
        elif isinstance(response, rpc_pb2.WatchResponse):
            write_all(f"{line}\n".encode() for event in response.events for line in self.view.change(event, _lines))

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        if one_key:
            super().pages(summary, pages, one_key=True)
            return
        items = (document(self.view.plain(kv), item=True).encode() for page in pages for kv in page.kvs)
        first = next(items, None)
        write(b"apiVersion: v1\nitems: []\n" if first is None else b"apiVersion: v1\nitems:\n" + first)
        write_all(items)
        write(b'kind: List\nmetadata:\n  resourceVersion: ""\n')

    def key_pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse]) -> None:
        lists = (dump([text_or_bytes(kv.key) for kv in page.kvs]).encode() for page in pages if page.kvs)
        write(next(lists, b"[]\n"))
        write_all(lists)


def _lines(kv: kv_pb2.KeyValue) -> list[str]:
    return document(kv, compared=True).split("\n")[:-1]
