"""gRPC calls that prepare and check a run, with raw messages whose bytes can be counted."""

import atexit
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import grpc

from raftkv.pb import rpc_pb2 as pb

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
COMPACT = "/etcdserverpb.KV/Compact"
STATUS = "/etcdserverpb.Maintenance/Status"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"

FRAME_HEAD_BYTES = 5
"""Size of the header of a gRPC message: a flag and the length."""


def frame(message: bytes) -> bytes:
    """Return an uncompressed message with its gRPC header."""
    return b"\0" + len(message).to_bytes(4, "big") + message


def uses_tls(endpoint: str) -> bool:
    """Return whether the URL of a member requires TLS."""
    return endpoint.startswith("https://")


@cache
def certificates() -> Path:
    """Return a directory with the files of `make certs`. It is removed when this process exits."""
    directory = tempfile.mkdtemp(prefix="raftkv-certs-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    script = Path(__file__).parents[2] / "scripts" / "certs.py"
    subprocess.run([sys.executable, script, "--directory", directory], stdout=subprocess.DEVNULL, check=True)
    return Path(directory)


class Connection:
    """A channel to the member with a URL. Calls raise `grpc.RpcError`."""

    def __init__(self, endpoint: str) -> None:
        address = endpoint.partition("://")[2]
        # The default delay between attempts to connect, a second or more, would be added to the time of a restart.
        options = [(f"grpc.{which}_reconnect_backoff_ms", 100) for which in ("initial", "max")]
        options.append(("grpc.max_receive_message_length", -1))
        if uses_tls(endpoint):
            trusted = grpc.ssl_channel_credentials((certificates() / "ca.pem").read_bytes())
            self._channel = grpc.secure_channel(address, trusted, options)
        else:
            self._channel = grpc.insecure_channel(address, options)

    def call(self, path: str, request: bytes, timeout: float = 30.0) -> bytes:
        """Call a unary method and return the encoded response."""
        response: bytes = self._channel.unary_unary(path, bytes, bytes)(request, timeout=timeout)
        return response

    def stream(self, path: str, request: bytes, timeout: float) -> Iterator[bytes]:
        """Yield the encoded responses of a streaming call."""
        yield from self._channel.unary_stream(path, bytes, bytes)(request, timeout=timeout)

    def status(self) -> pb.StatusResponse:
        return pb.StatusResponse.FromString(self.call(STATUS, b"", timeout=2.0))

    def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        return pb.RangeResponse.FromString(self.call(RANGE, request.SerializeToString()))

    def revision(self) -> int:
        """Return the revision of a linearizable read, which includes all acknowledged writes."""
        return self.range(pb.RangeRequest(key=b"/", count_only=True)).header.revision

    def close(self) -> None:
        """Close the channel."""
        self._channel.close()
