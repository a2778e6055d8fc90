from raftkv.pb import kv_pb2 as _kv_pb2
from raftkv.pb import log_pb2 as _log_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ArchiveLabel(_message.Message):
    __slots__ = ("recipients",)
    RECIPIENTS_FIELD_NUMBER: _ClassVar[int]
    recipients: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, recipients: _Optional[_Iterable[str]] = ...) -> None: ...

class TimelineManifest(_message.Message):
    __slots__ = ("cluster_id", "members", "ancestry", "supersedes", "silence_ms")
    class SupersedesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ANCESTRY_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDES_FIELD_NUMBER: _ClassVar[int]
    SILENCE_MS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    members: _containers.RepeatedScalarFieldContainer[str]
    ancestry: _log_pb2.Ancestry
    supersedes: _containers.ScalarMap[str, int]
    silence_ms: int
    def __init__(self, cluster_id: _Optional[int] = ..., members: _Optional[_Iterable[str]] = ..., ancestry: _Optional[_Union[_log_pb2.Ancestry, _Mapping]] = ..., supersedes: _Optional[_Mapping[str, int]] = ..., silence_ms: _Optional[int] = ...) -> None: ...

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
    def __init__(self, index: _Optional[int] = ..., kvs: _Optional[_Iterable[_Union[_kv_pb2.KeyValue, _Mapping]]] = ..., term: _Optional[int] = ..., time_us: _Optional[int] = ..., items: _Optional[_Iterable[_Union[ArchivedItem, _Mapping]]] = ..., hashed: _Optional[bool] = ...) -> None: ...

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
