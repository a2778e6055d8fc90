"""The limits on requests, and the encoding of responses."""

from typing import NamedTuple

from google.protobuf.message import Message

from raftkv.replica.api import ReplicaApi
from raftkv.transport.grpc.framing import decode as decode


class RequestLimits(NamedTuple):
    """Limits on one request, with etcd's defaults."""

    max_request_bytes: int = 1_572_864
    max_txn_ops: int = 128


def encode(replica: ReplicaApi, response: Message) -> list[bytes]:
    """Encode a response, preceded by a header with the current revision."""
    return [replica.status.header(), response.SerializeToString()]
