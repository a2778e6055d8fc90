"""The identity behind a request, which travels with it from its connection to the state machine."""

from typing import NamedTuple


class Caller(NamedTuple):
    """A user, and the auth revision at which it was authenticated.

    If `member` is set, the request comes from a raftkv member itself. If `needs_auth` is set, it fails while
    authentication is off.
    """

    user: str = ""
    revision: int = 0
    member: bool = False
    needs_auth: bool = False
