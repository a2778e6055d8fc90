from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TimelineRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class TimelineResponse(_message.Message):
    __slots__ = ("header", "timeline", "url", "parent", "parent_revision", "last_index")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PARENT_REVISION_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    timeline: str
    url: str
    parent: str
    parent_revision: int
    last_index: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., timeline: _Optional[str] = ..., url: _Optional[str] = ..., parent: _Optional[str] = ..., parent_revision: _Optional[int] = ..., last_index: _Optional[int] = ...) -> None: ...
