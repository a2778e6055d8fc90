from raftkv.pb import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ArchivedChanges(_message.Message):
    __slots__ = ("timeline", "entries", "hashes")
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    timeline: str
    entries: _containers.RepeatedCompositeFieldContainer[ArchivedEntry]
    hashes: _containers.RepeatedCompositeFieldContainer[ArchivedHash]
    def __init__(self, timeline: _Optional[str] = ..., entries: _Optional[_Iterable[_Union[ArchivedEntry, _Mapping]]] = ..., hashes: _Optional[_Iterable[_Union[ArchivedHash, _Mapping]]] = ...) -> None: ...

class ArchivedEntry(_message.Message):
    __slots__ = ("index", "kvs", "term", "time_us", "items", "hashed")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    KVS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    HASHED_FIELD_NUMBER: _ClassVar[int]
    index: int
    kvs: _containers.RepeatedCompositeFieldContainer[_kv_pb2.KeyValue]
    term: int
    time_us: int
    items: _containers.RepeatedCompositeFieldContainer[ArchivedItem]
    hashed: bool
    def __init__(self, index: _Optional[int] = ..., kvs: _Optional[_Iterable[_Union[_kv_pb2.KeyValue, _Mapping]]] = ..., term: _Optional[int] = ..., time_us: _Optional[int] = ..., items: _Optional[_Iterable[_Union[ArchivedItem, _Mapping]]] = ..., hashed: bool = ...) -> None: ...

class ArchivedItem(_message.Message):
    __slots__ = ("table", "key", "value", "place")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    table: bytes
    key: bytes
    value: bytes
    place: int
    def __init__(self, table: _Optional[bytes] = ..., key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., place: _Optional[int] = ...) -> None: ...

class ArchivedHash(_message.Message):
    __slots__ = ("index", "version", "digest")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    index: int
    version: int
    digest: bytes
    def __init__(self, index: _Optional[int] = ..., version: _Optional[int] = ..., digest: _Optional[bytes] = ...) -> None: ...

class ArchivedChunk(_message.Message):
    __slots__ = ("base", "offset", "data")
    BASE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    base: str
    offset: int
    data: bytes
    def __init__(self, base: _Optional[str] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...
