"""-w simple: plain text."""

from collections.abc import Callable, Iterator, Sequence

from google.protobuf.message import Message

from raftctl import golang
from raftctl.printers import Printer, Row, event_type, in_line, write_all, write_lines
from raftkv.pb import kv_pb2, rpc_pb2

type Encode = Callable[[kv_pb2.KeyValue], bytes]


class SimplePrinter(Printer):
    """Prints keys and values on separate lines."""

    def answer(self, response: Message, *lines: str) -> None:
        write_lines(lines)

    def table(self, headings: Row, rows: Sequence[Row], records: object) -> None:
        write_lines(map(", ".join, rows))

    def keys(self, response: Message) -> None:
        write_all(self._pieces(response, self._encoder()))

    def _pieces(self, response: Message, encode: Encode) -> Iterator[bytes]:
        if isinstance(response, rpc_pb2.PutResponse):
            yield b"OK\n"
            if response.HasField("prev_kv"):
                yield encode(response.prev_kv)
        elif isinstance(response, rpc_pb2.RangeResponse):
            yield from map(encode, response.kvs)
        elif isinstance(response, rpc_pb2.DeleteRangeResponse):
            yield b"%d\n" % response.deleted
            yield from map(encode, response.prev_kvs)
        elif isinstance(response, rpc_pb2.TxnResponse):
            yield b"SUCCESS\n" if response.succeeded else b"FAILURE\n"
            for op in response.responses:
                yield b"\n"
                yield from self._pieces(getattr(op, op.WhichOneof("response") or ""), encode)
        elif isinstance(response, rpc_pb2.WatchResponse):
            for event in response.events:
                yield f"{event_type(event.type)}\n".encode()
                if event.HasField("prev_kv"):
                    yield encode(event.prev_kv)
                yield encode(event.kv)

    def _encoder(self) -> Encode:
        """Return the function that gives the lines of a key and its value."""
        encode = golang.hexadecimal if self.hexadecimal else bytes
        if self.value_only:
            return lambda kv: encode(kv.value) + b"\n"
        encode_key = encode if self.hexadecimal else in_line()
        if encode_key is bytes:
            return lambda kv: b"%b\n%b\n" % (kv.key, kv.value)
        return lambda kv: b"%b\n%b\n" % (encode_key(kv.key), encode(kv.value))
