from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TopRequest(_message.Message):
    __slots__ = ("seconds", "until_seconds")
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    seconds: float
    until_seconds: float
    def __init__(self, seconds: _Optional[float] = ..., until_seconds: _Optional[float] = ...) -> None: ...

class TopResponse(_message.Message):
    __slots__ = ("header", "seconds", "activities")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    ACTIVITIES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    seconds: float
    activities: _containers.RepeatedCompositeFieldContainer[Activity]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., seconds: _Optional[float] = ..., activities: _Optional[_Iterable[_Union[Activity, _Mapping]]] = ...) -> None: ...

class Activity(_message.Message):
    __slots__ = ("measure", "host", "user", "key", "amount")
    class Measure(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WRITES: _ClassVar[Activity.Measure]
        WRITTEN_BYTES: _ClassVar[Activity.Measure]
        READ_BYTES: _ClassVar[Activity.Measure]
        WATCHERS: _ClassVar[Activity.Measure]
        GRANTS: _ClassVar[Activity.Measure]
        FAILURES: _ClassVar[Activity.Measure]
        CALLS: _ClassVar[Activity.Measure]
    WRITES: Activity.Measure
    WRITTEN_BYTES: Activity.Measure
    READ_BYTES: Activity.Measure
    WATCHERS: Activity.Measure
    GRANTS: Activity.Measure
    FAILURES: Activity.Measure
    CALLS: Activity.Measure
    MEASURE_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    measure: Activity.Measure
    host: str
    user: str
    key: bytes
    amount: float
    def __init__(self, measure: _Optional[_Union[Activity.Measure, str]] = ..., host: _Optional[str] = ..., user: _Optional[str] = ..., key: _Optional[bytes] = ..., amount: _Optional[float] = ...) -> None: ...

class ReconcileRequest(_message.Message):
    __slots__ = ("members", "allow_removal", "dry_run", "expected", "remove_only")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_REMOVAL_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    REMOVE_ONLY_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    allow_removal: bool
    dry_run: bool
    expected: _containers.RepeatedCompositeFieldContainer[ReconcileStep]
    remove_only: bool
    def __init__(self, members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., allow_removal: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., expected: _Optional[_Iterable[_Union[ReconcileStep, _Mapping]]] = ..., remove_only: _Optional[bool] = ...) -> None: ...

class ReconcileResponse(_message.Message):
    __slots__ = ("header", "done", "remaining", "obstacle", "lost")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    REMAINING_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    done: ReconcileStep
    remaining: _containers.RepeatedCompositeFieldContainer[ReconcileStep]
    obstacle: str
    lost: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., done: _Optional[_Union[ReconcileStep, _Mapping]] = ..., remaining: _Optional[_Iterable[_Union[ReconcileStep, _Mapping]]] = ..., obstacle: _Optional[str] = ..., lost: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ...) -> None: ...

class ReconcileStep(_message.Message):
    __slots__ = ("action", "member")
    class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ADD: _ClassVar[ReconcileStep.Action]
        PROMOTE: _ClassVar[ReconcileStep.Action]
        UPDATE: _ClassVar[ReconcileStep.Action]
        REMOVE: _ClassVar[ReconcileStep.Action]
    ADD: ReconcileStep.Action
    PROMOTE: ReconcileStep.Action
    UPDATE: ReconcileStep.Action
    REMOVE: ReconcileStep.Action
    ACTION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    action: ReconcileStep.Action
    member: _rpc_pb2.Member
    def __init__(self, action: _Optional[_Union[ReconcileStep.Action, str]] = ..., member: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ...) -> None: ...

class RelayRequest(_message.Message):
    __slots__ = ("member_id", "path", "request")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    path: str
    request: bytes
    def __init__(self, member_id: _Optional[int] = ..., path: _Optional[str] = ..., request: _Optional[bytes] = ...) -> None: ...

class RelayResponse(_message.Message):
    __slots__ = ("header", "response")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    response: bytes
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., response: _Optional[bytes] = ...) -> None: ...
