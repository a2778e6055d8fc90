"""The answers of an overloaded member, in a form that etcd's clients do not treat as final."""

from raftkv.protocol.status import Code, StatusError

OVERLOAD_PREFIX = "raftkv: too many "
"""Beginning of the message. Clients conclude from it that the request had no effect, and may repeat even a write."""
LOGIN_SUFFIX = " (during a login)"
"""Appended to etcd's message if a login fails temporarily, so that etcd's Go client goes by the code."""


class Overloaded(StatusError):
    """A refusal at a limit, before the request has had any effect.

    Its code is UNAVAILABLE, after which etcd's clients repeat reads and resume watches. They give up after
    RESOURCE_EXHAUSTED, and after etcd's own "too many requests" with any code.
    """

    def __init__(self, what: str) -> None:
        """`what` completes the message, such as "logins are waiting"."""
        super().__init__(Code.UNAVAILABLE, OVERLOAD_PREFIX + what)
