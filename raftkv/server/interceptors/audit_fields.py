"""The fields of requests that the audit log records: keys, names and numbers, but no values, passwords or tokens.

Only the fields listed here are recorded, so new fields are left out by default.
"""

import base64
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import chain, islice
from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb import rpc_pb2
from raftkv.pb.descriptors import POOL
from raftkv.protocol.enum_names import enum_name

_RECORDED = frozenset(
    (
        *("key", "range_end", "keys", "limit", "count_only", "keys_only", "serializable", "revision", "start_revision"),
        *("lease", "ID", "TTL", "watch_id", "physical", "prev_kv", "ignore_value", "ignore_lease"),
        *("name", "role", "user", "permType", "no_password"),
        *("peerURLs", "isLearner", "linearizable", "memberID", "targetID", "action", "alarm"),
        *("allow_removal", "remove_only", "dry_run", "peer_urls", "former_id", "member_id", "path"),
    )
)
_NESTED = frozenset(
    (
        *("compare", "success", "failure", "request_range", "request_put", "request_delete_range", "request_txn"),
        *("create_request", "cancel_request", "progress_request", "leader", "perm", "options", "members"),
        *("add", "remove", "update", "promote"),
    )
)
MAX_TEXT_BYTES = 1024
"""Maximum bytes recorded of a key or a name. A longer one is truncated, and its length is recorded too."""
MAX_MESSAGES = 4096
"""Maximum number of operations and compares in one line. `all_writes` has the writes of a larger transaction."""
MAX_LIST_ITEMS = 16
"""Maximum number of recorded URLs of a member."""

Fields = dict[str, object]


@cache
def request_type(path: str) -> type[Message]:
    """Return the class of an RPC's request, by its path `/SERVICE/METHOD`."""
    service, method = path[1:].split("/")
    found = POOL.FindServiceByName(service).FindMethodByName(method)
    return GetMessageClass(found.input_type)


def request_fields(kind: type[Message], request: bytes) -> Fields:
    """Return the recorded fields of an encoded request."""
    try:
        return message_fields(kind.FromString(request))
    except DecodeError:
        return {"malformed_bytes": len(request)}


def message_fields(message: Message) -> Fields:
    """Return the recorded fields of a request."""
    recorder = _Recorder()
    fields = recorder.fields(message)
    return {**fields, "truncated": True} if recorder.truncated else fields


def all_writes(request: bytes) -> Iterator[Fields]:
    """Yield the puts and deletions in each branch of an encoded transaction, at any depth, in parts that fit a line."""
    txn = rpc_pb2.TxnRequest.FromString(request)
    for branch in ("success", "failure"):
        writes = map(message_fields, _writes(getattr(txn, branch)))
        while some := list(islice(writes, MAX_MESSAGES)):
            yield {branch: some}


def _writes(operations: Iterable[rpc_pb2.RequestOp]) -> Iterator[rpc_pb2.RequestOp]:
    for operation in operations:
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            yield from _writes(chain(operation.request_txn.success, operation.request_txn.failure))
        elif kind in ("request_put", "request_delete_range"):
            yield operation


class _Recorder:
    def __init__(self) -> None:
        self._left = MAX_MESSAGES
        self.truncated = False

    def fields(self, message: Message) -> Fields:
        self._left -= 1
        fields: Fields = {}
        for field, value in message.ListFields():
            name = field.name
            if name in _NESTED and field.message_type is not None:
                self._add_nested(fields, name, value)
            elif name not in _RECORDED or field.message_type is not None:
                continue
            elif field.enum_type is not None:
                fields[name] = enum_name(field.enum_type, value)
            elif isinstance(value, bytes):
                _add_bytes(fields, name, value)
            elif isinstance(value, str):
                _add_bytes(fields, name, value.encode())
            elif isinstance(value, int):
                fields[name] = value
            else:
                fields[name] = [str(item)[:MAX_TEXT_BYTES] for item in value[:MAX_LIST_ITEMS]]
                if len(value) > MAX_LIST_ITEMS:
                    fields[name + "_omitted"] = len(value) - MAX_LIST_ITEMS
        # The default value of an enum field is not encoded, but it has a meaning such as READ.
        for name, first in _enum_defaults(message.DESCRIPTOR):
            fields.setdefault(name, first)
        return fields

    def _add_nested(self, fields: Fields, name: str, value: Any) -> None:
        if isinstance(value, Message):
            fields[name] = self.fields(value)
            return
        found: list[Fields] = []
        for one in value:
            if self._left <= 0:
                fields[name + "_omitted"] = len(value) - len(found)
                self.truncated = True
                break
            found.append(self.fields(one))
        fields[name] = found


@cache
def _enum_defaults(kind: Any) -> list[tuple[str, str]]:
    """Return the names of the recorded enum fields, with their default values."""
    fields = [field for field in kind.fields if field.enum_type is not None and field.name in _RECORDED]
    return [(field.name, field.enum_type.values_by_number[0].name) for field in fields]


def _add_bytes(fields: Fields, name: str, value: bytes) -> None:
    """Add a value as text. If it is not UTF-8, add it as base64 under `NAME_base64`, to avoid ambiguity."""
    kept = value[:MAX_TEXT_BYTES]
    try:
        fields[name] = kept.decode()
    except UnicodeDecodeError:
        fields[f"{name}_base64"] = base64.b64encode(kept).decode()
    if len(kept) < len(value):
        fields[f"{name}_bytes"] = len(value)
