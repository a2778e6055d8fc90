"""-w decoded: one line of JSON for each key or event, with values that jq can look into."""

import base64
import json
from collections.abc import Callable, Iterable
from typing import Any

from google.protobuf.message import Message

from raftctl.kubernetes.documents import UNKNOWN_FIELDS, text_or_bytes
from raftctl.kubernetes.encryption import ENCRYPTED
from raftctl.kubernetes.numbers import to_exact_json
from raftctl.kubernetes.objects import PROTOBUF, NotAnObject, decode, has_unknown_fields
from raftctl.printers import event_type, write, write_all
from raftctl.printers.view import ViewPrinter
from raftkv.pb import kv_pb2, rpc_pb2

type Record = dict[str, Any]
_ENCODER = json.JSONEncoder(separators=(",", ":"), allow_nan=False)
"""Escapes all but ASCII, which keeps control characters and halves of surrogate pairs out of the output."""


class DecodedPrinter(ViewPrinter):
    """Prints Kubernetes objects and other JSON as JSON, text as a string, and only the remaining bytes as base64."""

    def keys(self, response: Message) -> None:
        if isinstance(response, rpc_pb2.RangeResponse):
            write_all(_safe_line(_record, self.view.plain(kv)) for kv in response.kvs)
        elif isinstance(response, rpc_pb2.WatchResponse):
            write_all(_safe_line(_event, self._plain(event)) for event in response.events)

    def _plain(self, event: kv_pb2.Event) -> kv_pb2.Event:
        if not self.view.keyring.path:
            return event
        previous = self.view.plain(event.prev_kv) if event.HasField("prev_kv") else None
        return kv_pb2.Event(type=event.type, kv=self.view.plain(event.kv), prev_kv=previous)

    def key_pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse]) -> None:
        write_all(_line(_key(kv)) for page in pages for kv in page.kvs)

    def progress(self, revision: int) -> None:
        write(_line({"type": "PROGRESS", "revision": revision}))


def _line(record: Record) -> bytes:
    return to_exact_json(record, _ENCODER).encode() + b"\n"


def _safe_line[T](describe: Callable[[T, bool], Record], item: T) -> bytes:
    try:
        return _line(describe(item, True))
    except ValueError, RecursionError:
        # JSON can hold what Python reads but does not write, such as 1e999. It is then printed as text.
        return _line(describe(item, False))


def _event(event: kv_pb2.Event, decodes: bool) -> Record:
    record = {"type": event_type(event.type)}
    record |= _record(event.kv, decodes) if event.type == kv_pb2.Event.PUT else _key(event.kv)
    return {**record, "prev_kv": _record(event.prev_kv, decodes)} if event.HasField("prev_kv") else record


def _key(kv: kv_pb2.KeyValue) -> Record:
    record = _field("key", kv.key)
    record.update(create_revision=kv.create_revision, mod_revision=kv.mod_revision, version=kv.version)
    if kv.lease:
        # jq would round a number of 64 bits, and the lease commands take this form.
        record["lease"] = f"{kv.lease:016x}"
    return record


def _record(kv: kv_pb2.KeyValue, decodes: bool) -> Record:
    if not decodes:
        return _key(kv) | _field("value", kv.value)
    try:
        record = {"value": decode(kv.value, kv.mod_revision)}
        note = UNKNOWN_FIELDS if has_unknown_fields(kv.value) else ""
    except NotAnObject as error:
        record = _field("value", kv.value)
        note = str(error) if "value" not in record or kv.value.startswith((ENCRYPTED, PROTOBUF)) else ""
    return _key(kv) | record | ({"note": note} if note else {})


def _field(name: str, data: bytes) -> Record:
    shown = text_or_bytes(data)
    return {name: shown} if isinstance(shown, str) else {f"{name}_base64": base64.b64encode(data).decode()}
