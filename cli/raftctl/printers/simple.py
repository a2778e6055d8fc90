"""-w simple: plain text."""

from collections.abc import Iterable, Sequence

from google.protobuf.message import Message

from raftctl import golang
from raftctl.printers import Printer, Row, in_line, write, write_line, write_lines
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.enum_names import enum_name


class SimplePrinter(Printer):
    """Prints keys and values on separate lines."""

    def answer(self, response: Message, *lines: str) -> None:
        write_lines(lines)

    def table(self, headings: Row, rows: Sequence[Row], records: object) -> None:
        write_lines(map(", ".join, rows))

    def keys(self, response: Message) -> None:
        if isinstance(response, rpc_pb2.PutResponse):
            write_line("OK")
            self._kvs([response.prev_kv] if response.HasField("prev_kv") else [])
        elif isinstance(response, rpc_pb2.RangeResponse):
            self._kvs(response.kvs)
        elif isinstance(response, rpc_pb2.DeleteRangeResponse):
            write_line(str(response.deleted))
            self._kvs(response.prev_kvs)
        elif isinstance(response, rpc_pb2.TxnResponse):
            write_line("SUCCESS" if response.succeeded else "FAILURE")
            for op in response.responses:
                write_line("")
                self.keys(getattr(op, op.WhichOneof("response") or ""))
        elif isinstance(response, rpc_pb2.WatchResponse):
            for event in response.events:
                write_line(enum_name(kv_pb2.Event.EventType.DESCRIPTOR, event.type))
                self._kvs([*([event.prev_kv] if event.HasField("prev_kv") else []), event.kv])

    def _kvs(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        encode = golang.hexadecimal if self.hexadecimal else bytes
        encode_key = encode if self.hexadecimal else in_line()
        lines = []
        for kv in kvs:
            if not self.value_only:
                lines += [encode_key(kv.key), b"\n"]
            lines += [encode(kv.value), b"\n"]
        write(b"".join(lines))
