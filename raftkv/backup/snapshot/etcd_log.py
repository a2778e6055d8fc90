"""Reading the end of etcd's log, to find writes that the database beside it lacks.

etcd acknowledges a write once it is in the log, and commits its database only every 100 ms. A file of the log is a
series of frames: 8 bytes with the size of a `walpb.Record` and of its padding, and then both.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

_RECORD_TYPE, _RECORD_DATA, _ENTRY_RECORD = 1, 3, 2
_ENTRY_TYPE, _ENTRY_INDEX, _ENTRY_DATA = 1, 3, 4
_HEADER = 100
"""Field that tells an `InternalRaftRequest` from a request of API v2, with which old members publish their names."""
_WRITES = {4, 5, 6, 8, 9, 1000, 1011, *range(1100, 1300)}
"""Fields of etcd's `InternalRaftRequest` for keys, leases, users and roles."""


def has_later_writes(database: str, applied_index: int) -> bool:
    """Return whether `database` is a member's `snap/db`, whose log has writes after the entry `applied_index`.

    Raises:
        OSError: the log cannot be read.
    """
    snap = Path(database).resolve().parent
    for file in sorted(snap.parent.glob("wal/*.wal") if snap.name == "snap" else (), reverse=True):
        for frame in reversed([*_frames(memoryview(file.read_bytes()))]):
            # A crash may have torn the last record, which was never acknowledged then.
            with contextlib.suppress(DecodeError):
                record = _fields(frame)
                if record.get(_RECORD_TYPE) != _ENTRY_RECORD:
                    continue
                entry = _fields(record.get(_RECORD_DATA, b""))
                if 0 < entry.get(_ENTRY_INDEX, 0) <= applied_index:
                    return False
                request = {} if entry.get(_ENTRY_TYPE) else _fields(entry.get(_ENTRY_DATA, b""))
                if _HEADER in request and _WRITES & request.keys():
                    return True
    return False


def _frames(data: memoryview) -> Iterator[memoryview]:
    offset = 0
    # Zeros fill the rest of a file.
    while size := int.from_bytes(data[offset : offset + 7], "little"):
        yield data[offset + 8 : offset + 8 + size]
        offset += 8 + size + -size % 8


def _fields(encoded: bytes | memoryview) -> dict[int, Any]:
    """Decode a message that is not part of etcd's API, and so has no descriptor here."""
    # The stubs of protobuf do not declare the set iterable.
    fields: Any = UnknownFieldSet(Empty.FromString(bytes(encoded)))
    return {field.field_number: field.data for field in fields}
