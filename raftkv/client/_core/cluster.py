"""What the methods of `Client.admin` and `Client.auth` return."""

from dataclasses import dataclass
from typing import Literal

from raftkv.client._core.scope import key_text
from raftkv.pb import auth_pb2, rpc_pb2

type AlarmKind = Literal["NOSPACE", "CORRUPT"]
Access = Literal["read", "write", "readwrite"]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster. Its name and client URLs are empty until it has started."""

    id: int
    name: str
    peer_urls: list[str]
    client_urls: list[str]
    is_learner: bool

    @classmethod
    def of(cls, member: rpc_pb2.Member) -> Member:
        """Convert a message."""
        return cls(member.ID, member.name, list(member.peerURLs), list(member.clientURLs), member.isLearner)


@dataclass(frozen=True, slots=True)
class Status:
    """The state of one member."""

    cluster_id: int
    member_id: int
    leader_id: int
    """ID of the leader; 0: the member knows none."""
    is_learner: bool
    revision: int
    raft_term: int
    raft_index: int
    """The commit index."""
    raft_applied_index: int
    db_size: int
    """Size of the store in bytes, including space that defragmentation would free."""
    db_size_in_use: int
    db_size_quota: int
    version: str
    storage_version: str
    downgrade_target: str
    """Version to which the cluster is being downgraded; empty: none."""
    errors: list[str]
    """A message for each active alarm, and one if the member has no leader."""

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader."""
        return self.leader_id == self.member_id

    @classmethod
    def of(cls, status: rpc_pb2.StatusResponse) -> Status:
        """Convert a message."""
        return cls(
            cluster_id=status.header.cluster_id,
            member_id=status.header.member_id,
            leader_id=status.leader,
            is_learner=status.isLearner,
            revision=status.header.revision,
            raft_term=status.raftTerm,
            raft_index=status.raftIndex,
            raft_applied_index=status.raftAppliedIndex,
            db_size=status.dbSize,
            db_size_in_use=status.dbSizeInUse,
            db_size_quota=status.dbSizeQuota,
            version=status.version,
            storage_version=status.storageVersion,
            downgrade_target=status.downgradeInfo.targetVersion,
            errors=list(status.errors),
        )


@dataclass(frozen=True, slots=True)
class Alarm:
    """An active alarm, such as NOSPACE or CORRUPT, and the member that it concerns."""

    member_id: int
    kind: str
    """Name of the alarm, or its number if it belongs to a newer version."""

    @classmethod
    def of(cls, alarm: rpc_pb2.AlarmMember) -> Alarm:
        """Convert a message."""
        known = alarm.alarm in rpc_pb2.AlarmType.values()
        return cls(alarm.memberID, rpc_pb2.AlarmType.Name(alarm.alarm) if known else str(alarm.alarm))


@dataclass(frozen=True, slots=True)
class KeyHash:
    """The CRC-32C of a member's history between two revisions."""

    hash: int
    revision: int
    compact_revision: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot that was saved."""

    size: int
    """Size of the file in bytes."""
    storage_version: str
    """Version of the format; empty: the server did not report it."""
    may_be_stale: bool
    """Whether a member of raftkv marked it as unconfirmed, so that acknowledged writes may be missing."""


@dataclass(frozen=True, slots=True)
class AuthStatus:
    """Whether authentication is required, and the number of changes to users and roles."""

    enabled: bool
    revision: int


@dataclass(frozen=True, slots=True)
class Permission:
    """Access to one key, or to [key, end)."""

    access: Access
    key: str
    end: str | None

    @classmethod
    def of(cls, permission: auth_pb2.Permission) -> Permission:
        """Convert a message."""
        names: tuple[Access, ...] = ("read", "write", "readwrite")
        return cls(names[permission.permType], key_text(permission.key), key_text(permission.range_end) or None)
