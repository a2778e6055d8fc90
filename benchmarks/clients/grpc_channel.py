"""gRPC calls that prepare and check a run, with raw messages whose bytes can be counted."""

from collections.abc import Generator

import grpc

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from tests.support.load.grpc_protocol import RANGE, STATUS
from tests.support.load.tls import certificates, uses_tls


class Channel:
    """A channel to the member with a URL. Calls raise `grpc.RpcError`."""

    def __init__(self, endpoint: str) -> None:
        address = endpoint.partition("://")[2]
        # A shared connection would keep its reconnect backoff from before the restart of a member.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
        if uses_tls(endpoint):
            trusted = grpc.ssl_channel_credentials((certificates() / "ca.crt").read_bytes())
            self._channel = grpc.secure_channel(address, trusted, options)
        else:
            self._channel = grpc.insecure_channel(address, options)

    def call(self, path: str, request: bytes, timeout: float = 30.0, token: str = "") -> bytes:
        """Call a unary method and return the encoded response. `token` authenticates the call."""
        metadata = (("token", token),) if token else ()
        response: bytes = self._channel.unary_unary(path, bytes, bytes)(request, timeout=timeout, metadata=metadata)
        return response

    def stream(self, path: str, request: bytes, timeout: float) -> Generator[bytes]:
        """Yield the encoded responses of a streaming call."""
        yield from self._channel.unary_stream(path, bytes, bytes)(request, timeout=timeout)

    def status(self) -> pb.StatusResponse:
        """Return the member's ID, leader and term."""
        return pb.StatusResponse.FromString(self.call(STATUS, b""))

    def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Read keys."""
        return pb.RangeResponse.FromString(self.call(RANGE, request.SerializeToString()))

    def count(self, prefix: bytes) -> int:
        """Return the number of keys with a prefix."""
        return self.range(pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True)).count

    def revision(self) -> int:
        """Return the revision of a linearizable read, which includes all acknowledged writes."""
        return self.range(pb.RangeRequest(key=b"/", count_only=True)).header.revision

    def close(self) -> None:
        """Close the channel."""
        self._channel.close()
