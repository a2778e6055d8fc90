"""What the gRPC channels of both clients have in common: their options, and the statuses of their calls."""

from dataclasses import dataclass

import grpc
from google.protobuf.message import DecodeError, Message

from raftkv.client._core import causes
from raftkv.client._core.tls import Credentials
from raftkv.client.rpcs import Rpc
from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES, USER_AGENT
from raftkv.protocol.status import Code, StatusError

MAX_TIMEOUT_SECONDS = 1e7
"""Longest timeout that is passed to grpcio. A call with a longer one has no deadline."""
FORKING = "the process is forking"

_OPTIONS = (
    ("grpc.max_send_message_length", -1),
    # Without a retry policy, grpcio retries only calls that no server has started, for example after a GOAWAY.
    # `failover` decides about all others.
    ("grpc.enable_retries", 1),
    ("grpc.primary_user_agent", USER_AGENT),
    # Otherwise a member that does not serve yet would not complete the connection, not even for its status.
    ("grpc.absolute_max_metadata_size", OWN_HEADER_LIST_BYTES),
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.enable_http_proxy", 0),
    # Otherwise channels to the same address would share connections and back-off, even across a fork.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # The default is 30 s, during which a member with a new address would be unreachable.
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # Detects a member that vanished while a call waits for it. etcd tolerates a ping every 5 s.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    # Without this the library waits a minute for the response to a ping, regardless of the option above.
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
)
_SHUFFLE = ("grpc.service_config", '{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}')
"""Tries the addresses of a name in random order. Otherwise each new connection would reach the same one."""


@dataclass(frozen=True, slots=True)
class ChannelSettings:
    """Everything that is needed to create a channel."""

    address: str
    tls: Credentials | None
    handshake_seconds: float
    """Time limit of one attempt to connect, including TLS."""
    max_response_bytes: int
    reconnects: int = 0
    """Number of connections to this address that the client has given up."""

    @property
    def options(self) -> list[tuple[str, int | str]]:
        """The options of the channel."""
        # Despite its name, this option is the time limit of an attempt to connect.
        limit = ("grpc.min_reconnect_backoff_ms", int(self.handshake_seconds * 1000))
        name = [("grpc.ssl_target_name_override", self.tls.server_name)] if self.tls and self.tls.server_name else []
        order = [_SHUFFLE] if self.reconnects else []
        return [*_OPTIONS, ("grpc.max_receive_message_length", self.max_response_bytes), limit, *name, *order]

    def credentials(self) -> grpc.ChannelCredentials | None:
        """Return gRPC's credentials; None: the channel does not use TLS."""
        tls = self.tls
        return None if tls is None else grpc.ssl_channel_credentials(tls.roots, tls.key, tls.chain)


def grpc_timeout(seconds: float) -> float | None:
    """Return the timeout for grpcio, which does not accept infinity."""
    return seconds if seconds <= MAX_TIMEOUT_SECONDS else None


def status(code: grpc.StatusCode, details: str | None) -> StatusError:
    """Convert the status that a call ended with."""
    reported, message = Code(code.value[0]), details or ""
    return StatusError(Code.UNAVAILABLE if causes.is_broken(reported, message) else reported, message)


def parse[Q: Message, A: Message](rpc: Rpc[Q, A], response: bytes | None) -> A:
    """Return the message in a response.

    grpcio does not get this job, because `grpc.aio` would return None with the status OK if parsing failed.

    Raises:
        StatusError: there is none. The call counts as unanswered.
    """
    try:
        if response is not None:
            return rpc.response.FromString(response)
    except DecodeError:
        pass
    raise StatusError(Code.UNAVAILABLE, "the response is missing or malformed")


def closed_for_fork() -> StatusError:
    """Return the status of a stream whose channel was closed before a fork."""
    return StatusError(Code.UNAVAILABLE, FORKING)


def channel_closed() -> StatusError:
    """Return the status of a call that was not started, because its channel had just been closed."""
    return StatusError(Code.UNAVAILABLE, f"{causes.NOT_SENT}: the channel was closed")


def stream_ended() -> StatusError:
    """Return the status of a stream that ended without an error, although it should have lasted."""
    return StatusError(Code.UNAVAILABLE, "the server ended the stream")
