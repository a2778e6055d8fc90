"""The errors of the etcd v3 API, with their gRPC codes and exact messages.

Clients match on both, so they are part of the protocol (etcd, `api/v3/v3rpc/rpctypes`). Each error is a class, so that
it can be caught by type and each `raise` has its own traceback.
"""

from typing import ClassVar

from raftkv.protocol.status import Code, StatusError


class EtcdError(StatusError):
    """Base class of the errors. `CODE` is the gRPC status code of a class, and `TEXT` its message."""

    CODE: ClassVar[Code]
    TEXT: ClassVar[str]

    def __init__(self) -> None:
        super().__init__(self.CODE, self.TEXT)


# Keys and transactions


class EmptyKey(EtcdError):
    """The request has no key."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: key is not provided"


class KeyNotFound(EtcdError):
    """A put with `ignore_value` or `ignore_lease` names a key that does not exist."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: key not found"


class ValueProvided(EtcdError):
    """A put has both a value and `ignore_value`."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: value is provided"


class LeaseProvided(EtcdError):
    """A put has both a lease and `ignore_lease`."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: lease is provided"


class TooManyOps(EtcdError):
    """A transaction has more compares or operations than `--max-txn-ops` allows."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: too many operations in txn request"


class DuplicateKey(EtcdError):
    """A transaction could change the same key twice."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: duplicate key given in txn request"


class InvalidSortOption(EtcdError):
    """A range has an unknown sort order or sort target."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: invalid sort option"


class Compacted(EtcdError):
    """The history at the requested revision has been compacted."""

    CODE = Code.OUT_OF_RANGE
    TEXT = "etcdserver: mvcc: required revision has been compacted"


class FutureRev(EtcdError):
    """The requested revision is above the current one."""

    CODE = Code.OUT_OF_RANGE
    TEXT = "etcdserver: mvcc: required revision is a future revision"


class NoSpace(EtcdError):
    """The alarm NOSPACE is active, or the request would exceed the storage quota."""

    CODE = Code.RESOURCE_EXHAUSTED
    TEXT = "etcdserver: mvcc: database space exceeded"


# Leases and watches


class LeaseNotFound(EtcdError):
    """The lease has expired, was revoked or never existed."""

    CODE = Code.NOT_FOUND
    TEXT = "etcdserver: requested lease not found"


class LeaseExist(EtcdError):
    """A lease with the requested ID exists."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: lease already exists"


class LeaseTTLTooLarge(EtcdError):
    """The requested TTL is above the maximum."""

    CODE = Code.OUT_OF_RANGE
    TEXT = "etcdserver: too large lease TTL"


class WatchCanceled(EtcdError):
    """The server has cancelled the watcher."""

    CODE = Code.CANCELED
    TEXT = "etcdserver: watch canceled"


# Members


class MemberExist(EtcdError):
    """The ID of a new member is in use, or was in use before."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: member ID already exist"


class PeerURLExist(EtcdError):
    """Another member has one of these peer URLs."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: Peer URLs already exists"


class MemberNotEnoughStarted(EtcdError):
    """Too few members would be running after the change to form a quorum."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: re-configuration failed due to not enough started members"


class MemberBadURLs(EtcdError):
    """The peer URLs of a member are missing or malformed."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: given member URLs are invalid"


class MemberNotFound(EtcdError):
    """No member has this ID."""

    CODE = Code.NOT_FOUND
    TEXT = "etcdserver: member not found"


class MemberNotLearner(EtcdError):
    """The member to promote is already a voter."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: can only promote a learner member"


class LearnerNotReady(EtcdError):
    """The learner to promote has not caught up with the leader."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: can only promote a learner member which is in sync with leader"


class TooManyLearners(EtcdError):
    """The cluster already has as many learners as `--max-learners` allows."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: too many learner members in cluster"


class ClusterIDMismatch(EtcdError):
    """The caller is not a member of this cluster."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: cluster ID mismatch"


class NotSupportedForLearner(EtcdError):
    """Learners do not serve this call."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: rpc not supported for learner"


# Limits


class RequestTooLarge(EtcdError):
    """The request is larger than `--max-request-bytes` allows."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: request is too large"


class RequestTooManyRequests(EtcdError):
    """The member is overloaded, and the request had no effect. Only etcd returns this error."""

    CODE = Code.RESOURCE_EXHAUSTED
    TEXT = "etcdserver: too many requests"


# Authentication and permissions


class RootUserNotExist(EtcdError):
    """Authentication cannot be enabled without the user `root`."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: root user does not exist"


class RootRoleNotExist(EtcdError):
    """Authentication cannot be enabled before the user `root` has the role `root`."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: root user does not have root role"


class UserAlreadyExist(EtcdError):
    """A user with this name exists."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: user name already exists"


class UserEmpty(EtcdError):
    """The user name is empty, or the caller has not authenticated."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: user name is empty"


class UserNotFound(EtcdError):
    """No user has this name."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: user name not found"


class RoleAlreadyExist(EtcdError):
    """A role with this name exists."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: role name already exists"


class RoleNotFound(EtcdError):
    """No role has this name."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: role name not found"


class RoleEmpty(EtcdError):
    """The role name is empty."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: role name is empty"


class AuthFailed(EtcdError):
    """The user name or the password is wrong."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: authentication failed, invalid user ID or password"


class NoPasswordUser(EtcdError):
    """The user has no password to authenticate with. etcd returns this error without a code."""

    CODE = Code.UNKNOWN
    TEXT = "auth: authentication failed, password was given for no password user"


class PermissionNotGiven(EtcdError):
    """A request to grant a permission contains none."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: permission not given"


class PermissionDenied(EtcdError):
    """The roles of the caller do not allow the request."""

    CODE = Code.PERMISSION_DENIED
    TEXT = "etcdserver: permission denied"


class RoleNotGranted(EtcdError):
    """The user does not have the role to revoke."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: role is not granted to the user"


class PermissionNotGranted(EtcdError):
    """The role does not have the permission to revoke."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: permission is not granted to the role"


class AuthNotEnabled(EtcdError):
    """The request needs authentication to be enabled."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: authentication is not enabled"


class AuthenticationOff(EtcdError):
    """A member with `--fail-closed` serves only root while authentication is off. Only raftkv returns this error."""

    CODE = Code.PERMISSION_DENIED
    TEXT = "raftkv: authentication is off, so only root is served: enable it with `raftctl cluster grant`"


class InvalidAuthToken(EtcdError):
    """The token is malformed, unknown or expired."""

    CODE = Code.UNAUTHENTICATED
    TEXT = "etcdserver: invalid auth token"


class InvalidAuthMgmt(EtcdError):
    """The change to users or roles is invalid, or would lock out `root`."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: invalid auth management"


class AuthOldRevision(EtcdError):
    """Users or roles have changed since the token was issued."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: revision of auth store is old"


# Leadership and availability


class NoLeader(EtcdError):
    """The member knows no leader. The request had no effect."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: no leader"


class NotLeader(EtcdError):
    """Only the leader serves this call."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: not leader"


class LeaderChanged(EtcdError):
    """The leader changed during the request."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: leader changed"


class BadLeaderTransferee(EtcdError):
    """The target of a leadership transfer is not a voter."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: bad leader transferee"


class Stopped(EtcdError):
    """The member is shutting down. A write may still take effect."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: server stopped"


class Unhealthy(EtcdError):
    """The cluster cannot make the change safely in its current state."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: unhealthy cluster"


class Corrupt(EtcdError):
    """The alarm CORRUPT is active: the data of the members differs."""

    CODE = Code.DATA_LOSS
    TEXT = "etcdserver: corrupt cluster"


# Timeouts and cancellation. A write may still take effect after any of these.


class Timeout(EtcdError):
    """The request did not complete within the server's timeout."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: request timed out"


class TimeoutDueToLeaderFail(EtcdError):
    """The request timed out around a change of leader."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: request timed out, possibly due to previous leader failure"


class TimeoutDueToConnectionLost(EtcdError):
    """The request timed out after the connection to the leader was lost."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: request timed out, possibly due to connection lost"


class TimeoutWaitAppliedIndex(EtcdError):
    """The member did not apply its committed entries in time. Only etcd returns this error."""

    CODE = Code.UNAVAILABLE
    TEXT = "etcdserver: request timed out, waiting for the applied index took too long"


class TimeoutLeaderTransfer(EtcdError):
    """The target of a leadership transfer was not elected in time. etcd returns this error without a code."""

    CODE = Code.UNKNOWN
    TEXT = "etcdserver: request timed out, leader transfer took too long"


class Canceled(EtcdError):
    """The request was cancelled. Only etcd returns this error."""

    CODE = Code.CANCELED
    TEXT = "etcdserver: request canceled"


class DeadlineExceeded(EtcdError):
    """The deadline of the request has passed. Only etcd returns this error."""

    CODE = Code.DEADLINE_EXCEEDED
    TEXT = "etcdserver: context deadline exceeded"


# Downgrades


class WrongDowngradeVersionFormat(EtcdError):
    """The target of a downgrade is not a version number."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: wrong downgrade target version format"


class InvalidDowngradeTargetVersion(EtcdError):
    """The cluster cannot be downgraded to this version."""

    CODE = Code.INVALID_ARGUMENT
    TEXT = "etcdserver: invalid downgrade target version"


class NoInflightDowngrade(EtcdError):
    """There is no downgrade to cancel."""

    CODE = Code.FAILED_PRECONDITION
    TEXT = "etcdserver: no inflight downgrade job"
