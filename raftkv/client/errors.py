"""The errors that the client raises.

ClientError
├── Refused          a definite failure: the request had no effect
├── Unavailable      a read got no response from any endpoint
│   └── NotConnected no endpoint could be reached: neither a read nor a write was sent
└── OutcomeUnknown   a write was sent, but there was no definite response: it was carried out once or not at all

An error of etcd is also an instance of its class in `raftkv.errors`: a compacted revision is caught by both
`except errors.Compacted` and `except Refused`, and the server's own timeout by `except OutcomeUnknown`.
"""

from functools import cache

from raftkv import errors
from raftkv.status import Code


class ClientError(Exception):
    """Base class. `code` is the gRPC code, `message` the text from the server or from the connection."""

    def __init__(self, code: Code, message: str) -> None:
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class Refused(ClientError):
    """The server refused the request, or it cannot succeed. Nothing was changed."""


class Unavailable(ClientError):
    """A read got no response from any endpoint; or nothing was sent at all, if it is a `NotConnected`."""


class NotConnected(Unavailable):
    """No endpoint could be reached within the dial timeout, so nothing was sent."""


class OutcomeUnknown(ClientError):
    """A write may or may not have taken effect, and was not sent again. Read the key to find out."""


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
# These errors are definite although their codes are not: a server also returns RESOURCE_EXHAUSTED when the response to
# a write that it carried out is too large to send.
_DEFINITE_ERRORS = (errors.NoLeader, errors.NoSpace, errors.RequestTooManyRequests, errors.NoPasswordUser)


@cache
def _by_status() -> dict[tuple[Code, str], type[errors.EtcdError]]:
    return {(kind.CODE, kind.TEXT): kind for kind in errors.EtcdError.__subclasses__()}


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
    etcd = _by_status().get((code, message))
    return (kind if etcd is None else _combined((kind, etcd)))(code, message)


def classify(code: Code, message: str, *, read: bool) -> ClientError:
    """Return the error for a request that was sent and failed with this status."""
    if read:
        unanswered = code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)
        return typed(Unavailable if unanswered else Refused, code, message)
    definite = code in _DEFINITE_CODES or _by_status().get((code, message)) in _DEFINITE_ERRORS
    return typed(Refused if definite else OutcomeUnknown, code, message)
