from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Proposal(_message.Message):
    __slots__ = ("id", "caller", "put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke", "alarm", "auth_enable", "auth_disable", "log_in", "user_add", "user_delete", "user_change_password", "user_grant_role", "user_revoke_role", "role_add", "role_delete", "role_grant_permission", "role_revoke_permission", "member_attributes", "lease_expiry", "lease_checkpoints", "state_check", "timeline_marker", "cluster_version_confirmation")
    ID_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    AUTH_ENABLE_FIELD_NUMBER: _ClassVar[int]
    AUTH_DISABLE_FIELD_NUMBER: _ClassVar[int]
    LOG_IN_FIELD_NUMBER: _ClassVar[int]
    USER_ADD_FIELD_NUMBER: _ClassVar[int]
    USER_DELETE_FIELD_NUMBER: _ClassVar[int]
    USER_CHANGE_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    USER_GRANT_ROLE_FIELD_NUMBER: _ClassVar[int]
    USER_REVOKE_ROLE_FIELD_NUMBER: _ClassVar[int]
    ROLE_ADD_FIELD_NUMBER: _ClassVar[int]
    ROLE_DELETE_FIELD_NUMBER: _ClassVar[int]
    ROLE_GRANT_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_REVOKE_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    LEASE_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    LEASE_CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    STATE_CHECK_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_MARKER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_CONFIRMATION_FIELD_NUMBER: _ClassVar[int]
    id: int
    caller: Caller
    put: _rpc_pb2.PutRequest
    delete_range: _rpc_pb2.DeleteRangeRequest
    txn: _rpc_pb2.TxnRequest
    compaction: _rpc_pb2.CompactionRequest
    lease_grant: _rpc_pb2.LeaseGrantRequest
    lease_revoke: _rpc_pb2.LeaseRevokeRequest
    alarm: _rpc_pb2.AlarmRequest
    auth_enable: _rpc_pb2.AuthEnableRequest
    auth_disable: _rpc_pb2.AuthDisableRequest
    log_in: LogIn
    user_add: _rpc_pb2.AuthUserAddRequest
    user_delete: _rpc_pb2.AuthUserDeleteRequest
    user_change_password: _rpc_pb2.AuthUserChangePasswordRequest
    user_grant_role: _rpc_pb2.AuthUserGrantRoleRequest
    user_revoke_role: _rpc_pb2.AuthUserRevokeRoleRequest
    role_add: _rpc_pb2.AuthRoleAddRequest
    role_delete: _rpc_pb2.AuthRoleDeleteRequest
    role_grant_permission: _rpc_pb2.AuthRoleGrantPermissionRequest
    role_revoke_permission: _rpc_pb2.AuthRoleRevokePermissionRequest
    member_attributes: MemberAttributes
    lease_expiry: LeaseExpiry
    lease_checkpoints: LeaseCheckpoints
    state_check: StateCheck
    timeline_marker: TimelineMarker
    cluster_version_confirmation: ClusterVersionConfirmation
    def __init__(self, id: _Optional[int] = ..., caller: _Optional[_Union[Caller, _Mapping]] = ..., put: _Optional[_Union[_rpc_pb2.PutRequest, _Mapping]] = ..., delete_range: _Optional[_Union[_rpc_pb2.DeleteRangeRequest, _Mapping]] = ..., txn: _Optional[_Union[_rpc_pb2.TxnRequest, _Mapping]] = ..., compaction: _Optional[_Union[_rpc_pb2.CompactionRequest, _Mapping]] = ..., lease_grant: _Optional[_Union[_rpc_pb2.LeaseGrantRequest, _Mapping]] = ..., lease_revoke: _Optional[_Union[_rpc_pb2.LeaseRevokeRequest, _Mapping]] = ..., alarm: _Optional[_Union[_rpc_pb2.AlarmRequest, _Mapping]] = ..., auth_enable: _Optional[_Union[_rpc_pb2.AuthEnableRequest, _Mapping]] = ..., auth_disable: _Optional[_Union[_rpc_pb2.AuthDisableRequest, _Mapping]] = ..., log_in: _Optional[_Union[LogIn, _Mapping]] = ..., user_add: _Optional[_Union[_rpc_pb2.AuthUserAddRequest, _Mapping]] = ..., user_delete: _Optional[_Union[_rpc_pb2.AuthUserDeleteRequest, _Mapping]] = ..., user_change_password: _Optional[_Union[_rpc_pb2.AuthUserChangePasswordRequest, _Mapping]] = ..., user_grant_role: _Optional[_Union[_rpc_pb2.AuthUserGrantRoleRequest, _Mapping]] = ..., user_revoke_role: _Optional[_Union[_rpc_pb2.AuthUserRevokeRoleRequest, _Mapping]] = ..., role_add: _Optional[_Union[_rpc_pb2.AuthRoleAddRequest, _Mapping]] = ..., role_delete: _Optional[_Union[_rpc_pb2.AuthRoleDeleteRequest, _Mapping]] = ..., role_grant_permission: _Optional[_Union[_rpc_pb2.AuthRoleGrantPermissionRequest, _Mapping]] = ..., role_revoke_permission: _Optional[_Union[_rpc_pb2.AuthRoleRevokePermissionRequest, _Mapping]] = ..., member_attributes: _Optional[_Union[MemberAttributes, _Mapping]] = ..., lease_expiry: _Optional[_Union[LeaseExpiry, _Mapping]] = ..., lease_checkpoints: _Optional[_Union[LeaseCheckpoints, _Mapping]] = ..., state_check: _Optional[_Union[StateCheck, _Mapping]] = ..., timeline_marker: _Optional[_Union[TimelineMarker, _Mapping]] = ..., cluster_version_confirmation: _Optional[_Union[ClusterVersionConfirmation, _Mapping]] = ...) -> None: ...

class StateCheck(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class TimelineMarker(_message.Message):
    __slots__ = ("term", "timeline", "index", "elapsed_ms", "lacks_until", "exposed_ms", "url", "ancestry")
    TERM_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    ELAPSED_MS_FIELD_NUMBER: _ClassVar[int]
    LACKS_UNTIL_FIELD_NUMBER: _ClassVar[int]
    EXPOSED_MS_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    ANCESTRY_FIELD_NUMBER: _ClassVar[int]
    term: int
    timeline: str
    index: int
    elapsed_ms: int
    lacks_until: int
    exposed_ms: int
    url: str
    ancestry: Ancestry
    def __init__(self, term: _Optional[int] = ..., timeline: _Optional[str] = ..., index: _Optional[int] = ..., elapsed_ms: _Optional[int] = ..., lacks_until: _Optional[int] = ..., exposed_ms: _Optional[int] = ..., url: _Optional[str] = ..., ancestry: _Optional[_Union[Ancestry, _Mapping]] = ...) -> None: ...

class Ancestry(_message.Message):
    __slots__ = ("root", "parent", "revision", "restored", "forced")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    FORCED_FIELD_NUMBER: _ClassVar[int]
    root: str
    parent: str
    revision: int
    restored: bool
    forced: bool
    def __init__(self, root: _Optional[str] = ..., parent: _Optional[str] = ..., revision: _Optional[int] = ..., restored: _Optional[bool] = ..., forced: _Optional[bool] = ...) -> None: ...

class Caller(_message.Message):
    __slots__ = ("user", "revision", "member", "needs_auth")
    USER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    NEEDS_AUTH_FIELD_NUMBER: _ClassVar[int]
    user: str
    revision: int
    member: bool
    needs_auth: bool
    def __init__(self, user: _Optional[str] = ..., revision: _Optional[int] = ..., member: _Optional[bool] = ..., needs_auth: _Optional[bool] = ...) -> None: ...

class LogIn(_message.Message):
    __slots__ = ("name", "token_prefix", "revision")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_PREFIX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    name: str
    token_prefix: str
    revision: int
    def __init__(self, name: _Optional[str] = ..., token_prefix: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class LeaseExpiry(_message.Message):
    __slots__ = ("term", "grants", "ids")
    TERM_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    term: int
    grants: int
    ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, term: _Optional[int] = ..., grants: _Optional[int] = ..., ids: _Optional[_Iterable[int]] = ...) -> None: ...

class LeaseCheckpoints(_message.Message):
    __slots__ = ("term", "grants", "clock", "ids", "deadlines")
    TERM_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    DEADLINES_FIELD_NUMBER: _ClassVar[int]
    term: int
    grants: int
    clock: int
    ids: _containers.RepeatedScalarFieldContainer[int]
    deadlines: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, term: _Optional[int] = ..., grants: _Optional[int] = ..., clock: _Optional[int] = ..., ids: _Optional[_Iterable[int]] = ..., deadlines: _Optional[_Iterable[int]] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("proposals",)
    PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    proposals: _containers.RepeatedCompositeFieldContainer[Proposal]
    def __init__(self, proposals: _Optional[_Iterable[_Union[Proposal, _Mapping]]] = ...) -> None: ...

class ConfChange(_message.Message):
    __slots__ = ("id", "add", "remove", "promote", "update", "sole", "replace", "force", "history")
    ID_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    SOLE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    id: int
    add: _rpc_pb2.Member
    remove: int
    promote: int
    update: _rpc_pb2.Member
    sole: _rpc_pb2.Member
    replace: Replacement
    force: ForcedStart
    history: str
    def __init__(self, id: _Optional[int] = ..., add: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., remove: _Optional[int] = ..., promote: _Optional[int] = ..., update: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., sole: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., replace: _Optional[_Union[Replacement, _Mapping]] = ..., force: _Optional[_Union[ForcedStart, _Mapping]] = ..., history: _Optional[str] = ...) -> None: ...

class ForcedStart(_message.Message):
    __slots__ = ("member", "skipped_revisions")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_REVISIONS_FIELD_NUMBER: _ClassVar[int]
    member: _rpc_pb2.Member
    skipped_revisions: int
    def __init__(self, member: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., skipped_revisions: _Optional[int] = ...) -> None: ...

class Replacement(_message.Message):
    __slots__ = ("old", "new", "name")
    OLD_FIELD_NUMBER: _ClassVar[int]
    NEW_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    old: int
    new: int
    name: str
    def __init__(self, old: _Optional[int] = ..., new: _Optional[int] = ..., name: _Optional[str] = ...) -> None: ...

class Lineage(_message.Message):
    __slots__ = ("member", "predecessors", "promote", "attempts")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    PREDECESSORS_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    member: int
    predecessors: _containers.RepeatedScalarFieldContainer[int]
    promote: bool
    attempts: int
    def __init__(self, member: _Optional[int] = ..., predecessors: _Optional[_Iterable[int]] = ..., promote: _Optional[bool] = ..., attempts: _Optional[int] = ...) -> None: ...

class MemberHistory(_message.Message):
    __slots__ = ("initial_members", "removed", "points", "introduced", "changed_at", "lineages", "history", "listed")
    INITIAL_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    POINTS_FIELD_NUMBER: _ClassVar[int]
    INTRODUCED_FIELD_NUMBER: _ClassVar[int]
    CHANGED_AT_FIELD_NUMBER: _ClassVar[int]
    LINEAGES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    initial_members: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    removed: _containers.RepeatedScalarFieldContainer[int]
    points: _containers.RepeatedCompositeFieldContainer[ConfPoint]
    introduced: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.Member]
    changed_at: int
    lineages: _containers.RepeatedCompositeFieldContainer[Lineage]
    history: str
    listed: _containers.RepeatedCompositeFieldContainer[ListedUrl]
    def __init__(self, initial_members: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., removed: _Optional[_Iterable[int]] = ..., points: _Optional[_Iterable[_Union[ConfPoint, _Mapping]]] = ..., introduced: _Optional[_Iterable[_Union[_rpc_pb2.Member, _Mapping]]] = ..., changed_at: _Optional[int] = ..., lineages: _Optional[_Iterable[_Union[Lineage, _Mapping]]] = ..., history: _Optional[str] = ..., listed: _Optional[_Iterable[_Union[ListedUrl, _Mapping]]] = ...) -> None: ...

class ListedUrl(_message.Message):
    __slots__ = ("url", "index")
    URL_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    url: str
    index: int
    def __init__(self, url: _Optional[str] = ..., index: _Optional[int] = ...) -> None: ...

class ConfPoint(_message.Message):
    __slots__ = ("index", "conf_state")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    CONF_STATE_FIELD_NUMBER: _ClassVar[int]
    index: int
    conf_state: ConfState
    def __init__(self, index: _Optional[int] = ..., conf_state: _Optional[_Union[ConfState, _Mapping]] = ...) -> None: ...

class MemberAttributes(_message.Message):
    __slots__ = ("member_id", "name", "client_urls", "version", "cluster_version", "history")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    name: str
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    version: str
    cluster_version: int
    history: str
    def __init__(self, member_id: _Optional[int] = ..., name: _Optional[str] = ..., client_urls: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ..., cluster_version: _Optional[int] = ..., history: _Optional[str] = ...) -> None: ...

class ClusterVersionConfirmation(_message.Message):
    __slots__ = ("member_id", "cluster_version")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    cluster_version: int
    def __init__(self, member_id: _Optional[int] = ..., cluster_version: _Optional[int] = ...) -> None: ...

class Versions(_message.Message):
    __slots__ = ("members", "confirmed", "term")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[MemberVersion]
    confirmed: _containers.RepeatedScalarFieldContainer[int]
    term: int
    def __init__(self, members: _Optional[_Iterable[_Union[MemberVersion, _Mapping]]] = ..., confirmed: _Optional[_Iterable[int]] = ..., term: _Optional[int] = ...) -> None: ...

class MemberVersion(_message.Message):
    __slots__ = ("member", "version", "cluster_version")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    member: int
    version: str
    cluster_version: int
    def __init__(self, member: _Optional[int] = ..., version: _Optional[str] = ..., cluster_version: _Optional[int] = ...) -> None: ...

class Identity(_message.Message):
    __slots__ = ("cluster_id", "member_id", "cluster_token", "history", "ancestors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    ANCESTORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    cluster_token: str
    history: str
    ancestors: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., cluster_token: _Optional[str] = ..., history: _Optional[str] = ..., ancestors: _Optional[_Iterable[str]] = ...) -> None: ...

class HardState(_message.Message):
    __slots__ = ("term", "voted_for", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTED_FOR_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    voted_for: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., voted_for: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class ConfState(_message.Message):
    __slots__ = ("voters", "learners")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ...) -> None: ...

class SnapshotMetadata(_message.Message):
    __slots__ = ("index", "term", "conf_state")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONF_STATE_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    conf_state: ConfState
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., conf_state: _Optional[_Union[ConfState, _Mapping]] = ...) -> None: ...
