"""-w json: one line of JSON, as Go's encoding/json prints etcd's messages.

Names are those of the .proto files, bytes are base64, and zero values are omitted.
"""

import json
from binascii import b2a_base64
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

from google.protobuf.message import Message

from raftctl.golang import JSON_ESCAPES
from raftctl.printers import Printer, write, write_all, write_line
from raftkv.pb import kv_pb2, rpc_pb2

_ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False)


def _format_page(page: rpc_pb2.RangeResponse) -> bytes:
    return b",".join(map(_key_value, page.kvs))


class JsonPrinter(Printer):
    """Prints messages as JSON. --hex applies to the IDs of members, when these are listed or changed."""

    format_page = staticmethod(_format_page)

    def answer(self, response: Message, *lines: str) -> None:
        rendered = render(response)
        if self.hexadecimal and type(response).__name__.startswith("Member"):
            rendered = _with_hexadecimal_ids(rendered)
        _print(rendered)

    def keys(self, response: Message) -> None:
        if not isinstance(response, rpc_pb2.WatchResponse):
            write_all(chain(_pieces(response), [b"\n"]))
        elif response.events and not (response.compact_revision or response.canceled or response.created):
            write_all(_watch_pieces(response))
        else:
            self.answer(response)

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        self.formatted_pages(summary, map(_format_page, pages))

    def formatted_pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[bytes]) -> None:
        header = summary.header if summary.HasField("header") else None
        before = _text(render(rpc_pb2.RangeResponse(header=header, kvs=[{}]))).partition("[{}]")[0]
        started = False
        for page in pages:
            if page:
                write(b"," if started else f"{before}[".encode())
                write(page)
                started = True
        # A search counts its keys while the pages are read.
        outline = render(rpc_pb2.RangeResponse(header=header, kvs=[{}], more=summary.more, count=summary.count))
        if started:
            write_line("]" + _text(outline).partition("[{}]")[2])
        else:
            del outline["kvs"]
            _print(outline)

    def table(self, headings: object, rows: object, records: Any) -> None:
        if isinstance(records, Message):
            self.answer(records)
        else:
            _print(render(records))


def _pieces(message: Message) -> Iterator[bytes]:
    """Yield the JSON of a response to a put, get, del or txn. `render` gives the same, many times slower."""
    is_operation = isinstance(message, rpc_pb2.ResponseOp)
    yield b'{"Response":{' if is_operation else b"{"
    for place, (field, item) in enumerate(message.ListFields()):
        yield b'%b"%b":' % (b"," if place else b"", field.name.encode())
        if field.name in ("kvs", "prev_kvs"):
            yield from _array(map(_key_value, item))
        elif field.name == "responses":
            yield from _array(b"".join(_pieces(op)) for op in item)
        elif field.name == "header":
            yield _header(item)
        elif is_operation:
            yield from _pieces(item)
        else:
            yield _text(render(item)).encode()
    yield b"}}" if is_operation else b"}"


def _watch_pieces(response: rpc_pb2.WatchResponse) -> Iterator[bytes]:
    yield b'{"Header":%b,"Events":' % _header(response.header)
    yield from _array(map(_event, response.events))
    yield b',"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}\n'


def _array(items: Iterator[bytes]) -> Iterator[bytes]:
    yield b"[" + next(items, b"")
    yield from map(b",".__add__, items)
    yield b"]"


def _header(header: rpc_pb2.ResponseHeader) -> bytes:
    return ("{" + ",".join([f'"{field.name}":{number}' for field, number in header.ListFields()]) + "}").encode()


def _event(event: kv_pb2.Event) -> bytes:
    kind = b'"type":%d,' % event.type if event.type else b""
    previous = b',"prev_kv":' + _key_value(event.prev_kv) if event.HasField("prev_kv") else b""
    return b'{%b"kv":%b%b}' % (kind, _key_value(event.kv), previous)


def _key_value(kv: kv_pb2.KeyValue) -> bytes:
    """Return the JSON of a key. Its usual forms bypass `render`, which is many times slower."""
    key, created, modified, version, value, lease = (
        kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.value, kv.lease
    )  # fmt: skip
    if not (key and created and modified and version):
        if key and modified and not (created or version or value or lease):
            return b'{"key":"%b","mod_revision":%d}' % (b2a_base64(key, newline=False), modified)
        return _text(render(kv)).encode()
    return b'{"key":"%b","create_revision":%d,"mod_revision":%d,"version":%d%b%b}' % (
        b2a_base64(key, newline=False),
        created,
        modified,
        version,
        b',"value":"%b"' % b2a_base64(value, newline=False) if value else b"",
        b',"lease":%d' % lease if lease else b"",
    )


def _print(value: object) -> None:
    write_line(_text(value))


def _text(value: object) -> str:
    return _ENCODER.encode(value).translate(JSON_ESCAPES)


def render(value: Any) -> Any:
    """Convert a message, or a list or dictionary with messages, for the JSON encoder."""
    if isinstance(value, Message):
        fields = {field.name: render(item) for field, item in value.ListFields()}
        # For some responses, etcdctl prints a struct of its Go client, which has other names or keeps zero values.
        struct = _STRUCTS.get(type(value))
        return struct(value, fields) if struct else fields
    if isinstance(value, bytes):
        return b2a_base64(value, newline=False).decode()
    if isinstance(value, dict):
        return {name: render(item) for name, item in value.items() if (name, item) != ("error", "")}
    return value if isinstance(value, str | int | None) else [render(item) for item in value]


_STRUCTS: dict[type, Callable[[Any, dict[str, Any]], dict[str, Any]]] = {
    rpc_pb2.ResponseOp: lambda _, fields: {"Response": fields},
    rpc_pb2.WatchResponse: lambda watch, fields: {
        "Header": fields["header"],
        "Events": fields.get("events"),
        "CompactRevision": watch.compact_revision,
        "Canceled": watch.canceled,
        "Created": watch.created,
        "CancelReason": watch.cancel_reason,
    },
    rpc_pb2.LeaseGrantResponse: lambda lease, fields: (
        fields["header"] | {"ID": lease.ID, "TTL": lease.TTL, "Error": lease.error}
    ),
    rpc_pb2.LeaseKeepAliveResponse: lambda lease, fields: fields["header"] | {"ID": lease.ID, "TTL": lease.TTL},
    rpc_pb2.LeaseTimeToLiveResponse: lambda lease, fields: (
        fields["header"]
        | {"id": lease.ID, "ttl": lease.TTL, "granted-ttl": lease.grantedTTL, "keys": fields.get("keys")}
    ),
    rpc_pb2.LeaseLeasesResponse: lambda leases, fields: (
        fields["header"] | {"leases": [{"id": lease.ID} for lease in leases.leases]}
    ),
}


def _with_hexadecimal_ids(value: Any) -> Any:
    if isinstance(value, list):
        return [_with_hexadecimal_ids(item) for item in value]
    if not isinstance(value, dict):
        return value
    ids = ("cluster_id", "member_id", "ID")
    return {name: f"{item:x}" if name in ids else _with_hexadecimal_ids(item) for name, item in value.items()}
