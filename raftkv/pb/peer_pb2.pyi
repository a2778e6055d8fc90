from raftkv.pb import log_pb2 as _log_pb2
from raftkv.pb import members_pb2 as _members_pb2
from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class VouchRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Voucher(_message.Message):
    __slots__ = ("certificates", "caller", "members", "changed_at")
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_AT_FIELD_NUMBER: _ClassVar[int]
    certificates: _containers.RepeatedScalarFieldContainer[bytes]
    caller: bytes
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    changed_at: int
    def __init__(self, certificates: _Optional[_Iterable[bytes]] = ..., caller: _Optional[bytes] = ..., members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., changed_at: _Optional[int] = ...) -> None: ...

class RestoreOffer(_message.Message):
    __slots__ = ("name", "flags", "stage", "nonce", "state", "start_revision", "growing", "cluster_token")
    class Stage(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WAITING: _ClassVar[RestoreOffer.Stage]
        PREPARING: _ClassVar[RestoreOffer.Stage]
        DECIDING: _ClassVar[RestoreOffer.Stage]
    WAITING: RestoreOffer.Stage
    PREPARING: RestoreOffer.Stage
    DECIDING: RestoreOffer.Stage
    class FlagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    FLAGS_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    START_REVISION_FIELD_NUMBER: _ClassVar[int]
    GROWING_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    flags: _containers.ScalarMap[str, str]
    stage: RestoreOffer.Stage
    nonce: str
    state: RestoredState
    start_revision: int
    growing: bool
    cluster_token: str
    def __init__(self, name: _Optional[str] = ..., flags: _Optional[_Mapping[str, str]] = ..., stage: _Optional[_Union[RestoreOffer.Stage, str]] = ..., nonce: _Optional[str] = ..., state: _Optional[_Union[RestoredState, _Mapping]] = ..., start_revision: _Optional[int] = ..., growing: _Optional[bool] = ..., cluster_token: _Optional[str] = ...) -> None: ...

class RestoredState(_message.Message):
    __slots__ = ("timeline", "index", "revision", "hash")
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    timeline: str
    index: int
    revision: int
    hash: bytes
    def __init__(self, timeline: _Optional[str] = ..., index: _Optional[int] = ..., revision: _Optional[int] = ..., hash: _Optional[bytes] = ...) -> None: ...

class ArchiverRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ArchiverDescription(_message.Message):
    __slots__ = ("time_us", "recipients")
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    RECIPIENTS_FIELD_NUMBER: _ClassVar[int]
    time_us: int
    recipients: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, time_us: _Optional[int] = ..., recipients: _Optional[_Iterable[str]] = ...) -> None: ...

class StateHashRequest(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...

class StateHash(_message.Message):
    __slots__ = ("version", "digest", "damaged")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    version: int
    digest: bytes
    damaged: bool
    def __init__(self, version: _Optional[int] = ..., digest: _Optional[bytes] = ..., damaged: _Optional[bool] = ...) -> None: ...

class StoreRequest(_message.Message):
    __slots__ = ("only_as_leader",)
    ONLY_AS_LEADER_FIELD_NUMBER: _ClassVar[int]
    only_as_leader: bool
    def __init__(self, only_as_leader: _Optional[bool] = ...) -> None: ...

class ValueRequest(_message.Message):
    __slots__ = ("revision", "sub_revision")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SUB_REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    sub_revision: int
    def __init__(self, revision: _Optional[int] = ..., sub_revision: _Optional[int] = ...) -> None: ...

class StoredValue(_message.Message):
    __slots__ = ("value",)
    VALUE_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    def __init__(self, value: _Optional[bytes] = ...) -> None: ...

class ConfirmedStore(_message.Message):
    __slots__ = ("index", "hash")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    index: int
    hash: StateHash
    def __init__(self, index: _Optional[int] = ..., hash: _Optional[_Union[StateHash, _Mapping]] = ...) -> None: ...

class SnapshotPart(_message.Message):
    __slots__ = ("message", "size", "data", "hash", "index_bytes", "transfer_id", "offset", "frame")
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    FRAME_FIELD_NUMBER: _ClassVar[int]
    message: Message
    size: int
    data: bytes
    hash: bytes
    index_bytes: int
    transfer_id: int
    offset: int
    frame: bytes
    def __init__(self, message: _Optional[_Union[Message, _Mapping]] = ..., size: _Optional[int] = ..., data: _Optional[bytes] = ..., hash: _Optional[bytes] = ..., index_bytes: _Optional[int] = ..., transfer_id: _Optional[int] = ..., offset: _Optional[int] = ..., frame: _Optional[bytes] = ...) -> None: ...

class SnapshotProgress(_message.Message):
    __slots__ = ("offset",)
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    offset: int
    def __init__(self, offset: _Optional[int] = ...) -> None: ...

class DescribeRequest(_message.Message):
    __slots__ = ("caller", "leading", "listed", "superseded")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    LEADING_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    caller: _log_pb2.Identity
    leading: bool
    listed: _rpc_pb2.Member
    superseded: bool
    def __init__(self, caller: _Optional[_Union[_log_pb2.Identity, _Mapping]] = ..., leading: _Optional[bool] = ..., listed: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., superseded: _Optional[bool] = ...) -> None: ...

class Successor(_message.Message):
    __slots__ = ("history", "url", "listed_at")
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    LISTED_AT_FIELD_NUMBER: _ClassVar[int]
    history: str
    url: int
    listed_at: int
    def __init__(self, history: _Optional[str] = ..., url: _Optional[int] = ..., listed_at: _Optional[int] = ...) -> None: ...

class Description(_message.Message):
    __slots__ = ("identity", "empty", "known_peers", "unsure", "known", "restore", "successor", "rejects_caller", "archive")
    class Archive(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NO_OBSTACLE: _ClassVar[Description.Archive]
        NOT_LISTED: _ClassVar[Description.Archive]
        HAS_TIMELINE: _ClassVar[Description.Archive]
    NO_OBSTACLE: Description.Archive
    NOT_LISTED: Description.Archive
    HAS_TIMELINE: Description.Archive
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    EMPTY_FIELD_NUMBER: _ClassVar[int]
    KNOWN_PEERS_FIELD_NUMBER: _ClassVar[int]
    UNSURE_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    REJECTS_CALLER_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_FIELD_NUMBER: _ClassVar[int]
    identity: _log_pb2.Identity
    empty: bool
    known_peers: _containers.RepeatedScalarFieldContainer[int]
    unsure: bool
    known: KnownMembers
    restore: RestoreOffer
    successor: Successor
    rejects_caller: bool
    archive: Description.Archive
    def __init__(self, identity: _Optional[_Union[_log_pb2.Identity, _Mapping]] = ..., empty: _Optional[bool] = ..., known_peers: _Optional[_Iterable[int]] = ..., unsure: _Optional[bool] = ..., known: _Optional[_Union[KnownMembers, _Mapping]] = ..., restore: _Optional[_Union[RestoreOffer, _Mapping]] = ..., successor: _Optional[_Union[Successor, _Mapping]] = ..., rejects_caller: _Optional[bool] = ..., archive: _Optional[_Union[Description.Archive, str]] = ...) -> None: ...

class KnownMembers(_message.Message):
    __slots__ = ("changed_at", "members", "initial_members", "lineages", "leading", "cluster_version", "healthy_majority", "awaited", "removed")
    CHANGED_AT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    INITIAL_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    LINEAGES_FIELD_NUMBER: _ClassVar[int]
    LEADING_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    HEALTHY_MAJORITY_FIELD_NUMBER: _ClassVar[int]
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    changed_at: int
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    initial_members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    lineages: _containers.RepeatedCompositeFieldContainer[_log_pb2.Lineage]
    leading: bool
    cluster_version: int
    healthy_majority: bool
    awaited: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    removed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, changed_at: _Optional[int] = ..., members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., initial_members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., lineages: _Optional[_Iterable[_Union[_log_pb2.Lineage, _Mapping]]] = ..., leading: _Optional[bool] = ..., cluster_version: _Optional[int] = ..., healthy_majority: _Optional[bool] = ..., awaited: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., removed: _Optional[_Iterable[int]] = ...) -> None: ...

class RejoinRequest(_message.Message):
    __slots__ = ("cluster_id", "name", "peer_urls", "former_id", "history")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    FORMER_ID_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    name: str
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    former_id: int
    history: str
    def __init__(self, cluster_id: _Optional[int] = ..., name: _Optional[str] = ..., peer_urls: _Optional[_Iterable[str]] = ..., former_id: _Optional[int] = ..., history: _Optional[str] = ...) -> None: ...

class RejoinResponse(_message.Message):
    __slots__ = ("outcome", "reason", "member_id", "known")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WAIT: _ClassVar[RejoinResponse.Outcome]
        REPLACED: _ClassVar[RejoinResponse.Outcome]
        NOT_A_MEMBER: _ClassVar[RejoinResponse.Outcome]
        ALIVE: _ClassVar[RejoinResponse.Outcome]
        NO_MAJORITY: _ClassVar[RejoinResponse.Outcome]
    WAIT: RejoinResponse.Outcome
    REPLACED: RejoinResponse.Outcome
    NOT_A_MEMBER: RejoinResponse.Outcome
    ALIVE: RejoinResponse.Outcome
    NO_MAJORITY: RejoinResponse.Outcome
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    outcome: RejoinResponse.Outcome
    reason: str
    member_id: int
    known: KnownMembers
    def __init__(self, outcome: _Optional[_Union[RejoinResponse.Outcome, str]] = ..., reason: _Optional[str] = ..., member_id: _Optional[int] = ..., known: _Optional[_Union[KnownMembers, _Mapping]] = ...) -> None: ...

class MemberChange(_message.Message):
    __slots__ = ("add", "remove", "update", "promote")
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    add: _rpc_pb2.MemberAddRequest
    remove: _rpc_pb2.MemberRemoveRequest
    update: _rpc_pb2.MemberUpdateRequest
    promote: _rpc_pb2.MemberPromoteRequest
    def __init__(self, add: _Optional[_Union[_rpc_pb2.MemberAddRequest, _Mapping]] = ..., remove: _Optional[_Union[_rpc_pb2.MemberRemoveRequest, _Mapping]] = ..., update: _Optional[_Union[_rpc_pb2.MemberUpdateRequest, _Mapping]] = ..., promote: _Optional[_Union[_rpc_pb2.MemberPromoteRequest, _Mapping]] = ...) -> None: ...

class MemberChanged(_message.Message):
    __slots__ = ("code", "error", "member", "members")
    CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    code: int
    error: str
    member: _rpc_pb2.Member
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    def __init__(self, code: _Optional[int] = ..., error: _Optional[str] = ..., member: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ...) -> None: ...

class Reconciled(_message.Message):
    __slots__ = ("code", "error", "response")
    CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    code: int
    error: str
    response: _members_pb2.ReconcileResponse
    def __init__(self, code: _Optional[int] = ..., error: _Optional[str] = ..., response: _Optional[_Union[_members_pb2.ReconcileResponse, _Mapping]] = ...) -> None: ...

class ProbeRequest(_message.Message):
    __slots__ = ("nonce",)
    NONCE_FIELD_NUMBER: _ClassVar[int]
    nonce: int
    def __init__(self, nonce: _Optional[int] = ...) -> None: ...

class ProbeResponse(_message.Message):
    __slots__ = ("connected", "last_index", "last_term", "losses")
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    connected: bool
    last_index: int
    last_term: int
    losses: int
    def __init__(self, connected: _Optional[bool] = ..., last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., losses: _Optional[int] = ...) -> None: ...

class RelayedCall(_message.Message):
    __slots__ = ("call", "metadata", "certificate_user", "identity")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CALL_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_USER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    call: _members_pb2.RelayRequest
    metadata: _containers.ScalarMap[str, str]
    certificate_user: str
    identity: str
    def __init__(self, call: _Optional[_Union[_members_pb2.RelayRequest, _Mapping]] = ..., metadata: _Optional[_Mapping[str, str]] = ..., certificate_user: _Optional[str] = ..., identity: _Optional[str] = ...) -> None: ...

class RelayedAnswer(_message.Message):
    __slots__ = ("code", "message", "response")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    response: bytes
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., response: _Optional[bytes] = ...) -> None: ...

class RestartState(_message.Message):
    __slots__ = ("serving", "restarting")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    RESTARTING_FIELD_NUMBER: _ClassVar[int]
    serving: bool
    restarting: bool
    def __init__(self, serving: _Optional[bool] = ..., restarting: _Optional[bool] = ...) -> None: ...

class LeaseRenewRequest(_message.Message):
    __slots__ = ("ids", "wait_for_log")
    IDS_FIELD_NUMBER: _ClassVar[int]
    WAIT_FOR_LOG_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[int]
    wait_for_log: bool
    def __init__(self, ids: _Optional[_Iterable[int]] = ..., wait_for_log: _Optional[bool] = ...) -> None: ...

class LeaseRenewResponse(_message.Message):
    __slots__ = ("ttls",)
    TTLS_FIELD_NUMBER: _ClassVar[int]
    ttls: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, ttls: _Optional[_Iterable[int]] = ...) -> None: ...

class RenewalCheck(_message.Message):
    __slots__ = ("id", "metadata", "certificate_user")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_USER_FIELD_NUMBER: _ClassVar[int]
    id: int
    metadata: _containers.ScalarMap[str, str]
    certificate_user: str
    def __init__(self, id: _Optional[int] = ..., metadata: _Optional[_Mapping[str, str]] = ..., certificate_user: _Optional[str] = ...) -> None: ...

class RenewalVerdict(_message.Message):
    __slots__ = ("code", "message", "user")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    user: str
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., user: _Optional[str] = ...) -> None: ...

class Introduction(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Acquaintance(_message.Message):
    __slots__ = ("members", "changed_at")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_AT_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    changed_at: int
    def __init__(self, members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., changed_at: _Optional[int] = ...) -> None: ...

class MessageBatch(_message.Message):
    __slots__ = ("messages", "history")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    history: str
    def __init__(self, messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., history: _Optional[str] = ...) -> None: ...

class MessagesDone(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Message(_message.Message):
    __slots__ = ("sender", "to", "term", "request_vote", "request_vote_response", "append_entries", "append_entries_response", "heartbeat", "heartbeat_response", "install_snapshot", "timeout_now", "propose", "read_index", "read_index_response")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    REQUEST_VOTE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_VOTE_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    INSTALL_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    sender: int
    to: int
    term: int
    request_vote: RequestVote
    request_vote_response: RequestVoteResponse
    append_entries: AppendEntries
    append_entries_response: AppendEntriesResponse
    heartbeat: Heartbeat
    heartbeat_response: HeartbeatResponse
    install_snapshot: InstallSnapshot
    timeout_now: TimeoutNow
    propose: Propose
    read_index: ReadIndex
    read_index_response: ReadIndexResponse
    def __init__(self, sender: _Optional[int] = ..., to: _Optional[int] = ..., term: _Optional[int] = ..., request_vote: _Optional[_Union[RequestVote, _Mapping]] = ..., request_vote_response: _Optional[_Union[RequestVoteResponse, _Mapping]] = ..., append_entries: _Optional[_Union[AppendEntries, _Mapping]] = ..., append_entries_response: _Optional[_Union[AppendEntriesResponse, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., heartbeat_response: _Optional[_Union[HeartbeatResponse, _Mapping]] = ..., install_snapshot: _Optional[_Union[InstallSnapshot, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., propose: _Optional[_Union[Propose, _Mapping]] = ..., read_index: _Optional[_Union[ReadIndex, _Mapping]] = ..., read_index_response: _Optional[_Union[ReadIndexResponse, _Mapping]] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("term", "index", "kind", "data")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    kind: int
    data: bytes
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ..., kind: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class RequestVote(_message.Message):
    __slots__ = ("last_log_index", "last_log_term", "pre_vote", "transfer", "commit", "commit_term")
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    last_log_index: int
    last_log_term: int
    pre_vote: bool
    transfer: bool
    commit: int
    commit_term: int
    def __init__(self, last_log_index: _Optional[int] = ..., last_log_term: _Optional[int] = ..., pre_vote: _Optional[bool] = ..., transfer: _Optional[bool] = ..., commit: _Optional[int] = ..., commit_term: _Optional[int] = ...) -> None: ...

class RequestVoteResponse(_message.Message):
    __slots__ = ("granted", "pre_vote", "recovering")
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    RECOVERING_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    pre_vote: bool
    recovering: bool
    def __init__(self, granted: _Optional[bool] = ..., pre_vote: _Optional[bool] = ..., recovering: _Optional[bool] = ...) -> None: ...

class AppendEntries(_message.Message):
    __slots__ = ("prev_log_index", "prev_log_term", "entries", "commit", "silent")
    PREV_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    prev_log_index: int
    prev_log_term: int
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    commit: int
    silent: bool
    def __init__(self, prev_log_index: _Optional[int] = ..., prev_log_term: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., commit: _Optional[int] = ..., silent: _Optional[bool] = ...) -> None: ...

class AppendEntriesResponse(_message.Message):
    __slots__ = ("rejected", "index", "hint_index", "hint_term", "losses", "commit")
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    HINT_INDEX_FIELD_NUMBER: _ClassVar[int]
    HINT_TERM_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    rejected: bool
    index: int
    hint_index: int
    hint_term: int
    losses: int
    commit: int
    def __init__(self, rejected: _Optional[bool] = ..., index: _Optional[int] = ..., hint_index: _Optional[int] = ..., hint_term: _Optional[int] = ..., losses: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("commit", "context", "losses", "recovered", "commit_term", "replicated", "leader_commit")
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    RECOVERED_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    REPLICATED_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    commit: int
    context: bytes
    losses: int
    recovered: bool
    commit_term: int
    replicated: int
    leader_commit: int
    def __init__(self, commit: _Optional[int] = ..., context: _Optional[bytes] = ..., losses: _Optional[int] = ..., recovered: _Optional[bool] = ..., commit_term: _Optional[int] = ..., replicated: _Optional[int] = ..., leader_commit: _Optional[int] = ...) -> None: ...

class HeartbeatResponse(_message.Message):
    __slots__ = ("context", "disk_ticks", "stalled_recently", "losses", "disk_full", "damaged", "max_index_bytes", "has_capacity", "room_bytes")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    DISK_TICKS_FIELD_NUMBER: _ClassVar[int]
    STALLED_RECENTLY_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    MAX_INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    HAS_CAPACITY_FIELD_NUMBER: _ClassVar[int]
    ROOM_BYTES_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    disk_ticks: int
    stalled_recently: bool
    losses: int
    disk_full: bool
    damaged: bool
    max_index_bytes: int
    has_capacity: bool
    room_bytes: int
    def __init__(self, context: _Optional[bytes] = ..., disk_ticks: _Optional[int] = ..., stalled_recently: _Optional[bool] = ..., losses: _Optional[int] = ..., disk_full: _Optional[bool] = ..., damaged: _Optional[bool] = ..., max_index_bytes: _Optional[int] = ..., has_capacity: _Optional[bool] = ..., room_bytes: _Optional[int] = ...) -> None: ...

class InstallSnapshot(_message.Message):
    __slots__ = ("metadata",)
    METADATA_FIELD_NUMBER: _ClassVar[int]
    metadata: _log_pb2.SnapshotMetadata
    def __init__(self, metadata: _Optional[_Union[_log_pb2.SnapshotMetadata, _Mapping]] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Propose(_message.Message):
    __slots__ = ("data",)
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, data: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ReadIndex(_message.Message):
    __slots__ = ("context",)
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    def __init__(self, context: _Optional[bytes] = ...) -> None: ...

class ReadIndexResponse(_message.Message):
    __slots__ = ("context", "index")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    index: int
    def __init__(self, context: _Optional[bytes] = ..., index: _Optional[int] = ...) -> None: ...
