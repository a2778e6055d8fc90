"""The header of a response: cluster, member, revision and term."""

from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.protocol.wire import field_tag, int_field, varint
from raftkv.store.mvcc.encoding import HEADER_REVISION, RESPONSE_HEADER

_HEADER_CLUSTER_ID: Final = field_tag(rpc_pb2.ResponseHeader, "cluster_id")
_HEADER_MEMBER_ID: Final = field_tag(rpc_pb2.ResponseHeader, "member_id")
_HEADER_RAFT_TERM: Final = field_tag(rpc_pb2.ResponseHeader, "raft_term")


class HeaderEncoder:
    """Encodes `etcdserverpb.ResponseHeader` as field 1 of a response."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self.cluster_id = cluster_id
        self._member = _HEADER_CLUSTER_ID + varint(cluster_id) + _HEADER_MEMBER_ID + varint(member_id)
        self._revision = self._term = -1
        self._term_field = b""
        self._encoded = b""
        """The last header, which all reads until the next write share."""

    def encode(self, revision: int, term: int) -> bytes:
        """Encode a header. A revision or term of 0 is omitted, as in protobuf."""
        if term != self._term:
            self._revision, self._term, self._term_field = -1, term, int_field(_HEADER_RAFT_TERM, term)
        if revision != self._revision:
            body = self._member + int_field(HEADER_REVISION, revision) + self._term_field
            self._revision, self._encoded = revision, RESPONSE_HEADER + varint(len(body)) + body
        return self._encoded
