from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Manifest(_message.Message):
    __slots__ = ("generation", "end", "swept", "segments", "tables", "deltas")
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    SWEPT_FIELD_NUMBER: _ClassVar[int]
    SEGMENTS_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    DELTAS_FIELD_NUMBER: _ClassVar[int]
    generation: int
    end: int
    swept: int
    segments: _containers.RepeatedCompositeFieldContainer[SegmentEntry]
    tables: _containers.RepeatedCompositeFieldContainer[Table]
    deltas: _containers.RepeatedCompositeFieldContainer[DeltaEntry]
    def __init__(self, generation: _Optional[int] = ..., end: _Optional[int] = ..., swept: _Optional[int] = ..., segments: _Optional[_Iterable[_Union[SegmentEntry, _Mapping]]] = ..., tables: _Optional[_Iterable[_Union[Table, _Mapping]]] = ..., deltas: _Optional[_Iterable[_Union[DeltaEntry, _Mapping]]] = ...) -> None: ...

class DeltaEntry(_message.Message):
    __slots__ = ("serial", "checksum")
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    serial: int
    checksum: int
    def __init__(self, serial: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...

class SegmentEntry(_message.Message):
    __slots__ = ("serial", "values_bytes", "index_bytes", "index_checksum", "dead", "first", "removed")
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    VALUES_BYTES_FIELD_NUMBER: _ClassVar[int]
    INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    INDEX_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    serial: int
    values_bytes: int
    index_bytes: int
    index_checksum: int
    dead: bytes
    first: int
    removed: bool
    def __init__(self, serial: _Optional[int] = ..., values_bytes: _Optional[int] = ..., index_bytes: _Optional[int] = ..., index_checksum: _Optional[int] = ..., dead: _Optional[bytes] = ..., first: _Optional[int] = ..., removed: _Optional[bool] = ...) -> None: ...

class SegmentIndex(_message.Message):
    __slots__ = ("keys", "columns")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    columns: _containers.RepeatedCompositeFieldContainer[Column]
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., columns: _Optional[_Iterable[_Union[Column, _Mapping]]] = ...) -> None: ...

class Column(_message.Message):
    __slots__ = ("type", "data")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: str
    data: bytes
    def __init__(self, type: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class Table(_message.Message):
    __slots__ = ("name", "keys", "values", "deleted")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    values: _containers.RepeatedScalarFieldContainer[bytes]
    deleted: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, name: _Optional[bytes] = ..., keys: _Optional[_Iterable[bytes]] = ..., values: _Optional[_Iterable[bytes]] = ..., deleted: _Optional[_Iterable[bytes]] = ...) -> None: ...
