"""-w protobuf: the encoded response."""

from collections.abc import Iterable

from google.protobuf.message import Message

from raftctl.printers import Printer, in_line, write
from raftkv.pb import rpc_pb2

_ONLY_HEADER = (
    rpc_pb2.LeaseGrantResponse,
    rpc_pb2.LeaseKeepAliveResponse,
    rpc_pb2.LeaseLeasesResponse,
    rpc_pb2.LeaseTimeToLiveResponse,
)
"""Responses of which etcdctl prints only the header."""


class ProtobufPrinter(Printer):
    """Prints messages in their encoded form. Lists of several endpoints are not messages, and are not supported."""

    def answer(self, response: Message, *lines: str) -> None:
        if isinstance(response, _ONLY_HEADER):
            response = response.header
        elif isinstance(response, rpc_pb2.WatchResponse):
            # etcdctl's client does not return the watch ID.
            response.ClearField("watch_id")
        write(in_line()(response.SerializeToString()))

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        # protobuf merges concatenated messages, so writing the parts in field order gives the bytes of one response.
        if summary.HasField("header"):
            self.answer(rpc_pb2.RangeResponse(header=summary.header))
        for page in pages:
            self.answer(rpc_pb2.RangeResponse(kvs=page.kvs))
        self.answer(rpc_pb2.RangeResponse(more=summary.more, count=summary.count))

    def table(self, headings: object, rows: object, records: object) -> None:
        assert isinstance(records, Message)
        self.answer(records)
