"""The policy by which a server drains its HTTP/2 clients: it keeps its port open, but makes them use other servers.

`connection_drain` applies a policy to one connection. docs/decisions/0030 explains the method.
"""

from enum import Enum
from typing import Protocol

from raftkv.transport.http.stream import Stream

MAX_UNDECIDED = 64
"""Maximum number of requests on a connection that wait for a decision of the policy."""
MAX_UNDECIDED_BYTES = 1 << 20
"""Maximum total size of the bodies of a connection's undecided requests."""


class DrainAction(Enum):
    """What happens to a request that arrives during a drain."""

    SERVE = "the application gets it as usual"
    ANSWERED = "the policy has started a task that responds"
    EXCLUDE = "a GOAWAY tells the client that it was not processed"
    UNDECIDED = "the policy needs the rest of its body"


class DrainPolicy(Protocol):
    """Decides which requests a server still serves while it drains its clients."""

    @property
    def reason(self) -> str:
        """The debug data of GOAWAY frames, which some clients show."""

    def decide(self, request: Stream, fails_over: bool) -> DrainAction:
        """Decide on a request that has not started. A client that `fails_over` needs an error instead of a GOAWAY."""

    def before_exclusion(self, request: Stream) -> None:
        """Optionally respond with an error, without a task, to a request that a GOAWAY is about to exclude."""
