"""The limits on requests, and the encoding of responses."""

from typing import NamedTuple

from google.protobuf.message import Message

from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.transport.grpc.framing import decode as decode

MAX_NAME_BYTES = 1 << 10
"""Maximum size of the name of a new user or role. A user's name is part of each log entry that the user causes."""
MAX_MEMBER_BYTES = 16 << 10
"""Maximum size of a member's name and URLs in a request. Every member keeps them, and lists them for each client."""
MAX_LISTED_MEMBERS = 256
"""Maximum number of members in a request to reconcile."""


class RequestLimits(NamedTuple):
    """Limits on one request, with etcd's defaults."""

    max_request_bytes: int = 1_572_864
    max_txn_ops: int = 128


def check_limit(what: str, count: int, limit: int, unit: str = "bytes") -> None:
    """Raise StatusError (INVALID_ARGUMENT) if a part of a request exceeds its limit.

    Args:
        what: the part, for the error.
        count, limit: its size and its maximum size.
        unit: the unit of both, in the plural.
    """
    if count > limit:
        raise StatusError(Code.INVALID_ARGUMENT, f"raftkv: {what} has {count:,} {unit}: use at most {limit:,}")


def encode(replica: ReplicaApi, response: Message) -> list[bytes]:
    """Encode a response, preceded by a header with the current revision."""
    return [replica.status.header(), response.SerializeToString()]
