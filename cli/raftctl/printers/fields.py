"""-w fields: a quoted field name and its value on each line."""

import functools
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from raftctl import golang
from raftctl.printers import Printer, event_type, write_all, write_line, write_lines
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.enum_names import enum_name

_ORDER = {
    "DowngradeInfo": "targetVersion enabled",
    "Event": "type prev_kv kv",
    "HashKVResponse": "header endpoint hash hash_revision",
    "LeaseGrantResponse": "header ID TTL",
    "StatusResponse": "header version storageVersion dbSize dbSizeInUse dbSizeQuota leader isLearner raftIndex "
    "raftAppliedIndex errors endpoint downgradeInfo",
    "WatchResponse": "header events",
}
"""Fields to print, for messages that are printed only in part, or not in the order of the .proto files."""
_NAMES = {
    "alarm": "AlarmType",
    "clientURLs": "ClientURL",
    "cluster_id": "ClusterID",
    "compactRevision": "Compact revision",
    "dbSize": "DBSize",
    "dbSizeInUse": "DBSizeInUse",
    "dbSizeQuota": "DBSizeQuota",
    "hashRevision": "Hash revision",
    "keys": "Key",
    "member_id": "MemberID",
    "peerURLs": "PeerURL",
    "totalKey": "Keys",
    "totalSize": "Size",
}
"""Printed names that are not the .proto name in CamelCase."""
_UNQUOTED = ("error", "took", "version")
"""Texts of health checks and snapshots that etcdctl and etcdutl print without quotes."""
_PREFIXES = {"downgradeInfo": "Downgrade", "prev_kv": "Prev", "prev_kvs": "Prev"}
"""Prefixes for the fields of some nested messages."""


class FieldsPrinter(Printer):
    """Prints fields with their names in Go."""

    def __init__(self, *, hexadecimal: bool, value_only: bool = False) -> None:
        super().__init__(hexadecimal=hexadecimal, value_only=value_only)
        self.shortcuts: dict[str, Callable[[Any, str], str]] = {"Event": self._event, "KeyValue": self._key_value}
        """Functions that return the joined `_lines` of the frequent messages many times faster, by message type."""

    def answer(self, response: Message, *lines: str) -> None:
        write_all(f"{lines}\n".encode() for lines in self._lines(response))

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        self.answer(summary.header)
        write_all(f"{self._key_value(kv)}\n".encode() for page in pages for kv in page.kvs)
        write_lines((f'"More" : {_text(summary.more)}', f'"Count" : {summary.count}'))

    def table(self, headings: object, rows: object, records: Any) -> None:
        if isinstance(records, Message):
            self.answer(records)
            return
        for record in [records] if isinstance(records, dict) else records:
            if response := record.get("Status", record.get("HashKV")):
                write_lines(self._lines(response, endpoint=record["Endpoint"]))
            else:
                for name, value in record.items():
                    write_line(f'"{_label(name)}" : {value if name in _UNQUOTED else _text(value)}')
            if record is not records:
                write_line("")

    def _key_value(self, kv: kv_pb2.KeyValue, prefix: str = "") -> str:
        return (
            f'"{prefix}Key" : {golang.quote(kv.key)}\n"{prefix}CreateRevision" : {kv.create_revision}\n'
            f'"{prefix}ModRevision" : {kv.mod_revision}\n"{prefix}Version" : {kv.version}\n'
            f'"{prefix}Value" : {golang.quote(kv.value)}\n'
            f'"{prefix}Lease" : {kv.lease:{"016x" if self.hexadecimal else ""}}'
        )

    def _event(self, event: kv_pb2.Event, prefix: str) -> str:
        previous = self._key_value(event.prev_kv, "Prev") + "\n" if event.HasField("prev_kv") else ""
        return f'"{prefix}Type" : {event_type(event.type)}\n{previous}{self._key_value(event.kv, prefix)}'

    def _lines(self, message: Message, prefix: str = "", endpoint: str = "") -> Iterator[str]:
        for name in _names(message.DESCRIPTOR):
            if name == "endpoint":
                yield f'"Endpoint" : {_text(endpoint)}'
                continue
            field = message.DESCRIPTOR.fields_by_name[name]
            values = getattr(message, name) if field.is_repeated else [getattr(message, name)]
            if field.message_type is not None:
                if (name == "prev_kv" or field.containing_oneof) and not message.HasField(name):
                    continue
                if shortcut := self.shortcuts.get(field.message_type.name):
                    yield from map(shortcut, values, repeat(_PREFIXES.get(name, prefix)))
                    continue
                for value in values:
                    yield from self._lines(value, _PREFIXES.get(name, prefix))
                    if name in ("alarms", "members"):
                        yield ""
            elif name == "errors":
                yield f'"Errors" : [{" ".join(values)}]'
            elif name == "roles":
                yield " ".join(['"Roles" :', *map(_text, values)])
            # Omit a revision of 0, as in the header of a response about members.
            elif name != "revision" or values[0]:
                label = f'"{prefix}{_label(name)}" : '
                yield from (label + self._value(field, value) for value in values)

    def _value(self, field: Any, value: Any) -> str:
        if field.enum_type is not None:
            # etcdctl prints two spaces before the type of a permission.
            return (" " if field.name == "permType" else "") + enum_name(field.enum_type, value)
        if self.hexadecimal and field.name.lower().endswith(("id", "lease")):
            return f"{value:016x}" if field.type == FieldDescriptor.TYPE_INT64 else f"{value:x}"
        return _text(value)


@functools.cache
def _names(message: Descriptor) -> list[str]:
    return _ORDER.get(message.name, " ".join(message.fields_by_name)).split()


@functools.cache
def _label(name: str) -> str:
    return _NAMES.get(name) or "".join(part[0].upper() + part[1:] for part in name.split("_"))


def _text(value: str | bytes | int | bool) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int) else golang.quote(value.encode() if isinstance(value, str) else value)
