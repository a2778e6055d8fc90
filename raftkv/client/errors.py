"""The errors that the client raises.

ClientError
├── Refused              a definite failure: the request had no effect
│   ├── Conflict         a key has changed since it was read
│   ├── WatchCompacted   the history that a watch needs is gone
│   └── Lost             something that this client held is no longer its own
│       └── LeaseLost, LockLost, LeadershipLost
├── Unavailable          a read or a login got no response from any endpoint: no write was sent
│   └── NotConnected     no endpoint could be reached: neither a read nor a write was sent
├── OutcomeUnknown       a write was sent, but there was no definite response: it was carried out once or not at all
├── DecodeError          the codec does not accept a stored value
└── Closed               the client or the watch was closed, or belongs to the parent process

An error of etcd is also an instance of its class in `raftkv.errors`: a compacted revision is caught by both
`except errors.Compacted` and `except Refused`, and the server's own timeout by `except OutcomeUnknown`.
A wait that runs out of time, for an event or a lock for example, raises Python's `TimeoutError`.
"""

from functools import cache
from typing import Any

from raftkv import errors
from raftkv.protocol.drain import DRAIN_MESSAGE
from raftkv.protocol.overload import LOGIN_SUFFIX, OVERLOAD_PREFIX
from raftkv.protocol.status import Code

# Creating these dataclasses would slow down the start of raftctl.
lazy from raftkv.client._results import Header, Item


class ClientError(Exception):
    """Base class. `code` is the gRPC code, `message` the text from the server or from the client."""

    key: str | None = None
    """The key of a conflict, or of a value that cannot be decoded; otherwise None."""

    def __init__(self, code: Code, message: str) -> None:
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message

    def __reduce__(self) -> tuple[object, ...]:
        # By default, pickle would call the constructor with other arguments than it had.
        return _blank, (type(self),), self.__dict__


def _blank(kind: type[ClientError]) -> ClientError:
    return kind.__new__(kind)


class Refused(ClientError):
    """The server refused the request, or it cannot succeed. Nothing was changed.

    The one exception is etcd, which may carry out a write and still report `NoSpace`.
    """


class Conflict(Refused):
    """A key does not have the expected revision. `current` is the key as it is now; None: it does not exist."""

    def __init__(self, key: str, current: Item[Any] | None) -> None:
        now = "does not exist" if current is None else f"was changed at revision {current.revision}"
        super().__init__(Code.ABORTED, f"conflict: {key!r} {now}; read it again")
        self.key: str = key
        self.current = current


class WatchCompacted(Refused, errors.Compacted):
    """The history that a watch needs was compacted. Read the keys again, and watch from that revision.

    `compact_revision` is the oldest revision that can still be watched.
    """

    def __init__(self, compact_revision: int, header: Header) -> None:
        Refused.__init__(self, self.CODE, self.TEXT)
        self.compact_revision = compact_revision
        self.header = header


class Lost(Refused):
    """A lease, or something that depends on one, has ended. Another client may have taken over."""

    def __init__(self, message: str) -> None:
        Refused.__init__(self, Code.NOT_FOUND, message)


class LeaseLost(Lost, errors.LeaseNotFound):
    """The lease expired, was revoked or could not be renewed in time. Its keys are deleted, or soon will be."""


class LockLost(Lost):
    """The lock, or the place in its queue, is no longer held."""


class LeadershipLost(Lost):
    """The term of a leader, or its candidacy, has ended."""


class Unavailable(ClientError):
    """A read or a login got no response from any endpoint; or nothing was sent at all, if it is a `NotConnected`."""


class NotConnected(Unavailable):
    """No endpoint could be reached in time, so nothing was sent. `causes` has the reason for each endpoint tried."""

    def __init__(self, causes: dict[str, str]) -> None:
        tried = ", ".join(f"{target} ({cause})" for target, cause in causes.items())
        super().__init__(Code.UNAVAILABLE, f"could not connect to {tried}")
        self.causes = causes


class OutcomeUnknown(ClientError):
    """A write may or may not have taken effect, and was not sent again. Read the key to find out."""


class DecodeError(ClientError, ValueError):
    """The codec of the namespace cannot decode `stored`, the value of `key`."""

    def __init__(self, key: str, stored: bytes, reason: str) -> None:
        super().__init__(Code.DATA_LOSS, f"cannot decode the value of {key!r}: {reason}")
        self.key: str = key
        self.stored = stored
        self.reason = reason


class Closed(ClientError):
    """The client or the watch was closed, or it was inherited through a fork and cannot be used in the child."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.CANCELED, message)


# Codes that a server returns only for a request that it did not carry out.
_DEFINITE_CODES = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.ALREADY_EXISTS,
        Code.PERMISSION_DENIED,
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
        Code.UNIMPLEMENTED,
        Code.DATA_LOSS,
        Code.UNAUTHENTICATED,
    }
)
# Other codes are also returned after a write was carried out: UNAVAILABLE if there is no room for its response,
# for example. The beginning of the message tells the cases apart.
_NO_LEADER = (
    errors.NoLeader.TEXT,
    # etcd's Raft has neither appended nor forwarded the proposal, usually because leadership is being transferred.
    "raft proposal dropped",
    DRAIN_MESSAGE,
)
_REFUSED_BY_MEMBER = (
    *_NO_LEADER,
    errors.NotLeader.TEXT,
    errors.NotSupportedForLearner.TEXT,
    errors.RequestTooManyRequests.TEXT,
    OVERLOAD_PREFIX,
    "raftkv: the audit log cannot be written",
    # Only reads fail like this. A member that needs a damaged value for a write stops instead.
    "raftkv: the store is damaged",
)
_DEFINITE_MESSAGES = (
    *_REFUSED_BY_MEMBER,
    errors.NoSpace.TEXT,
    errors.Unhealthy.TEXT,
    "auth: ",
    "bcrypt: ",
    "grpc: received message",
    "grpc: error unmarshalling request",
    "raftkv: the request was not complete",
    # A proxy that limits the size of requests.
    "Received http2 header with status: 413",
)


@cache
def _by_text() -> dict[str, type[errors.EtcdError]]:
    # Match on the text alone, because etcd sends some errors, such as "too many requests", with the code UNKNOWN.
    return {kind.TEXT: kind for kind in errors.EtcdError.__subclasses__()}


@cache
def _combined(bases: tuple[type[ClientError], type[errors.EtcdError]]) -> type[ClientError]:
    """Return the class that is caught as either of two others. Programs catch those two, and never name it.

    It is created on demand, because the outcome depends on the request as well as on etcd's error: a timeout is
    `Unavailable` for a read and `OutcomeUnknown` for a write. Otherwise each pair would need a class statement.
    """
    kind, etcd = bases

    class Combined(kind, etcd):  # type: ignore[valid-type, misc]
        def __reduce__(self) -> tuple[object, ...]:
            # Pickle would not find the class by its name.
            return typed, (kind, self.code, self.message)

    # Tracebacks show the name of etcd's error, which is the more specific one.
    Combined.__name__ = Combined.__qualname__ = etcd.__name__
    return Combined


def typed(kind: type[ClientError], code: Code, message: str) -> ClientError:
    """Create an error of class `kind`. An error of etcd is also an instance of its own class."""
    etcd = _by_text().get(message.removesuffix(LOGIN_SUFFIX))
    # mypy takes an exception's `__hash__` for that of its class.
    return (kind if etcd is None else _combined((kind, etcd)))(code, message)  # type: ignore[arg-type]


def classify(code: Code, message: str, *, repeatable: bool) -> ClientError:
    """Return the error for a request that was sent and failed with this status."""
    if repeatable:
        unanswered = code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)
        return typed(Unavailable if unanswered else Refused, code, message)
    definite = code in _DEFINITE_CODES or message.startswith(_DEFINITE_MESSAGES)
    return typed(Refused if definite else OutcomeUnknown, code, message)


def concerns_member(error: ClientError) -> bool:
    """Return whether a member refused a request that another member may accept."""
    return error.message.startswith(_REFUSED_BY_MEMBER)


def awaits_leader(error: ClientError) -> bool:
    """Return whether a member refused a request that it may accept after an election, or once its outage has ended."""
    return error.message.startswith(_NO_LEADER)


def is_transient(error: ClientError) -> bool:
    """Return whether the same request may succeed later, once the network or the cluster has recovered."""
    return isinstance(error, Unavailable | OutcomeUnknown) or concerns_member(error)


def rejects_token(error: ClientError) -> bool:
    """Return whether a request was refused because its token is missing or no longer valid."""
    return isinstance(error, errors.InvalidAuthToken | errors.AuthOldRevision | errors.UserEmpty)
