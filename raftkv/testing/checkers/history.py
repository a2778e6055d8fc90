"""The requests of all clients, the responses they received, and the times of both."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.message import Message

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError

_MARK_TAG = b"\xc1\x3e"
"""Protobuf tag (field 1000, fixed64) under which `marked` appends an operation's number to its request. No request
defines this field, so protobuf preserves it as an unknown field, and it reaches the log."""
MARK_BYTES = 10

UNKNOWN_CODES = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.UNKNOWN, Code.ABORTED})
"""Errors after which an operation may have taken effect, or may still do so."""
_REFUSED_AT_LIMIT = "raftkv: too many "
"""Beginning of the messages that promise that a request had no effect, although their code is UNAVAILABLE."""


def marked(request: Message, number: int) -> bytes:
    """Encode a request with a number that identifies it in the log."""
    return request.SerializeToString() + _MARK_TAG + number.to_bytes(8, "little")


def mark_of(request: bytes) -> int:
    """Return the number from `marked`, or 0 if the request has none."""
    if request[-MARK_BYTES:-8] != _MARK_TAG:
        return 0
    return int.from_bytes(request[-8:], "little")


def one_line(message: object) -> str:
    """Format a message, or a list of messages, for a trace or an error."""
    return " ".join(str(message).split())


@dataclass(slots=True)
class ClientOperation:
    """One call of a client, with times in nanoseconds. `number` counts from 1 and marks the request in the log.

    The outcome is unknown if there is neither a response nor an error, or an error of `UNKNOWN_CODES`.
    """

    number: int
    client: int
    member: int
    kind: str
    request: Message
    invoked: int
    returned: int = 0
    response: Any = None
    error: StatusError | None = None

    @property
    def ok(self) -> bool:
        """Whether the operation succeeded."""
        return self.response is not None

    @property
    def refused(self) -> bool:
        """Whether the operation failed without any effect."""
        error = self.error
        return error is not None and (error.code not in UNKNOWN_CODES or error.message.startswith(_REFUSED_AT_LIMIT))


@dataclass(slots=True)
class WatchRecord:
    """The request of a watcher, and the events it received over all its streams."""

    client: int
    request: rpc_pb2.WatchCreateRequest
    segments: list[WatchSegment] = field(default_factory=list)
    gaps: list[tuple[int, int]] = field(default_factory=list)
    """Start revision and compacted revision of each watch that was cancelled because of compaction."""


@dataclass(slots=True)
class WatchSegment:
    """The responses that a watcher received without a gap, from revision `start` up to `reached`, in order."""

    start: int
    reached: int
    responses: list[Sequence[kv_pb2.Event]] = field(default_factory=list)


@dataclass(slots=True)
class FirstAnswer:
    """The revision at which a member served a call that it received right after a start or a repair."""

    member: int
    kind: str
    committed_index: int
    """Index of the last entry that was committed before that start."""
    revision: int


@dataclass(slots=True)
class History:
    """Everything that clients did in a run."""

    operations: list[ClientOperation] = field(default_factory=list)
    watches: list[WatchRecord] = field(default_factory=list)
    renewals: list[tuple[int, int, int]] = field(default_factory=list)
    """Lease ID, time of the request (ns) and granted time to live (s)."""
    first_answers: list[FirstAnswer] = field(default_factory=list)

    def acknowledged(self) -> int:
        """Number of operations that succeeded."""
        return sum(operation.ok for operation in self.operations)
