"""The RPCs of etcd's API, and the requests and endpoints that they need. Without I/O."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb
from raftkv.prefix import prefix_end

Q = TypeVar("Q", bound=Message)
A = TypeVar("A", bound=Message)

Key = str | bytes
"""A key or a value. Text is encoded as UTF-8."""


@dataclass(frozen=True, slots=True)
class Rpc(Generic[Q, A]):
    """A unary RPC.

    `read`: it may be repeated without harm. `leader`: a member without a leader refuses it immediately instead of
    waiting for an election.
    """

    path: str
    request: type[Q]
    response: type[A]
    read: bool = False
    leader: bool = True


def etcd_rpc(method: str, request: type[Q], response: type[A], read: bool = False, leader: bool = True) -> Rpc[Q, A]:
    """Describe a method of etcd's API, as Service/Method."""
    return Rpc(f"/etcdserverpb.{method}", request, response, read, leader)


RANGE = etcd_rpc("KV/Range", pb.RangeRequest, pb.RangeResponse, read=True)
SERIALIZABLE_RANGE = replace(RANGE, leader=False)
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
PUT = etcd_rpc("KV/Put", pb.PutRequest, pb.PutResponse)
DELETE_RANGE = etcd_rpc("KV/DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse)
TXN = etcd_rpc("KV/Txn", pb.TxnRequest, pb.TxnResponse)
READ_TXN = replace(TXN, read=True)
COMPACT = etcd_rpc("KV/Compact", pb.CompactionRequest, pb.CompactionResponse)
LEASE_GRANT = etcd_rpc("Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse)
LEASE_REVOKE = etcd_rpc("Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse)
LEASE_TIME_TO_LIVE = etcd_rpc("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse, read=True)
LEASE_LEASES = etcd_rpc("Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse, read=True, leader=False)
MEMBER_LIST = etcd_rpc("Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse, read=True, leader=False)
LINEARIZABLE_MEMBER_LIST = replace(MEMBER_LIST, leader=True)
MEMBER_ADD = etcd_rpc("Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse)
MEMBER_REMOVE = etcd_rpc("Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse)
MEMBER_UPDATE = etcd_rpc("Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse)
MEMBER_PROMOTE = etcd_rpc("Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse)
STATUS = etcd_rpc("Maintenance/Status", pb.StatusRequest, pb.StatusResponse, read=True, leader=False)
ALARM = etcd_rpc("Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse)
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
DEFRAGMENT = etcd_rpc("Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse, leader=False)
DOWNGRADE = etcd_rpc("Maintenance/Downgrade", pb.DowngradeRequest, pb.DowngradeResponse)
HASH_KV = etcd_rpc("Maintenance/HashKV", pb.HashKVRequest, pb.HashKVResponse, read=True, leader=False)
MOVE_LEADER = etcd_rpc("Maintenance/MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse)
# Repeating it only issues a second token.
AUTHENTICATE = etcd_rpc("Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse, read=True)

CHANNEL_OPTIONS: Sequence[tuple[str, int]] = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # `failover` decides what is sent again, not the library.
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    # Otherwise a channel would share the back-off of another one to the same address.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Detects a member that vanished while a call waits for it. etcd tolerates a ping every 5 s.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    # Without this the library waits a minute for the response to a ping, regardless of the option above.
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
)


def as_bytes(value: Key) -> bytes:
    """Encode text as UTF-8."""
    return value.encode() if isinstance(value, str) else value


def key_range(key: Key, range_end: Key | None = None, *, prefix: bool = False) -> tuple[bytes, bytes]:
    """Return the key and range_end of one key, of [key, range_end), or of all keys with a prefix.

    >>> key_range("a"), key_range("a", "c"), key_range("a", prefix=True), key_range("", prefix=True)
    ((b'a', b''), (b'a', b'c'), (b'a', b'b'), (b'\\x00', b'\\x00'))

    Raises:
        ValueError: both `range_end` and `prefix` are given.
    """
    first = as_bytes(key)
    if not prefix:
        return first, as_bytes(range_end or b"")
    if range_end is not None:
        raise ValueError("range_end and prefix cannot be used together")
    return first or b"\0", prefix_end(first)


HTTPS = "https://"


def target(endpoint: str, *, tls: bool = False) -> str:
    """Return an endpoint as host:port, https://host:port or unix:path. With `tls`, host:port means https.

    As in etcd's client, an empty host and `[::]` are the local machine, and only a URL's scheme, host and port count.

    Raises:
        ValueError: it has no port, or asks for TLS on a Unix socket.
    """
    if endpoint.startswith("unixs:"):
        raise ValueError(f"endpoint {endpoint}: TLS on Unix sockets is not supported, use https://")
    if endpoint.startswith("unix:"):
        # gRPC does not accept unix://path for a relative path, but etcd does.
        return "unix:" + endpoint.removeprefix("unix:").removeprefix("//")
    scheme, separator, address = endpoint.partition("://")
    if not separator:
        scheme, address = "https" if tls else "http", endpoint.rstrip("/")
    if scheme.lower() not in ("http", "https") or (not separator and "/" in address):
        raise ValueError(f"endpoint {endpoint} is not valid: write host:port, http://host:port or https://host:port")
    if separator:
        # The zone of an IPv6 address is escaped in a URL (RFC 6874).
        address = re.split("[/?#]", address)[0].rpartition("@")[2].replace("%25", "%")
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal():
        raise ValueError(f"endpoint {endpoint} has no port: write host:port or http://host:port")
    if host in ("", "[]", "[::]"):
        host = "localhost"
    return f"{HTTPS if scheme.lower() == 'https' else ''}{host}:{port}"


def targets(endpoints: str | Iterable[str], *, tls: bool = False) -> list[str]:
    """Return the targets of one endpoint, a comma-separated list, or several, without duplicates.

    Raises:
        ValueError: there is none, or one is not valid.
    """
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",")
    found = [target(endpoint.strip(), tls=tls) for endpoint in endpoints if endpoint.strip()]
    if not found:
        raise ValueError("no endpoints given")
    return list(dict.fromkeys(found))


def range_rpc(request: pb.RangeRequest) -> Rpc[pb.RangeRequest, pb.RangeResponse]:
    """Return the RPC for a Range request: a serializable read needs no leader."""
    return SERIALIZABLE_RANGE if request.serializable else RANGE


def txn_rpc(request: pb.TxnRequest) -> Rpc[pb.TxnRequest, pb.TxnResponse]:
    """Return the RPC for a Txn request: a transaction that only reads may be repeated."""
    return READ_TXN if _reads_only(request) else TXN


def _reads_only(request: pb.TxnRequest) -> bool:
    return all(
        op.HasField("request_range") or (op.HasField("request_txn") and _reads_only(op.request_txn))
        for op in (*request.success, *request.failure)
    )


class Pages:
    """Read a range in key order in pages, all at the revision of the first.

    Send `request` and pass the response to `take`, until that returns False. The first page is limited to a few keys.
    The sizes of their values determine how many keys fill the next page of about `page_bytes`.
    """

    FIRST_KEYS = 64
    MAX_KEYS = 10_000

    def __init__(self, request: pb.RangeRequest, *, page_bytes: int = 1 << 20) -> None:
        """Copy `request`, whose limit applies to all pages together.

        Raises:
            ValueError: the request has a sort order other than by ascending key.
        """
        by_key = request.sort_target == pb.RangeRequest.KEY and request.sort_order != pb.RangeRequest.DESCEND
        if not by_key:
            raise ValueError("pages are only available in ascending order of keys")
        self.request = pb.RangeRequest()
        self.request.CopyFrom(request)
        self._limit = max(request.limit, 0)
        self._received = 0
        self._page_bytes = page_bytes
        self._set_limit(self.FIRST_KEYS)

    def take(self, response: pb.RangeResponse) -> bool:
        """Set `request` to the next page; return False if this was the last one."""
        keys = len(response.kvs)
        self._received += keys
        if not response.more or not keys or (self._limit and self._received >= self._limit):
            return False
        self.request.key = response.kvs[-1].key + b"\0"
        self.request.revision = self.request.revision or response.header.revision
        self._set_limit(keys * self._page_bytes // max(response.ByteSize(), 1))
        return True

    def _set_limit(self, keys: int) -> None:
        keys = min(max(keys, 1), self.MAX_KEYS)
        self.request.limit = min(keys, self._limit - self._received) if self._limit else keys
