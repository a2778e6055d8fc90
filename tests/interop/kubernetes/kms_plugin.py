"""A plugin for version 2 of Kubernetes' KMS API, whose keys a test can rotate and destroy."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from cryptography.fernet import Fernet
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from tests.support.builders.registry import message


class Plugin:
    """The keys of a plugin, by ID. The last one encrypts."""

    def __init__(self) -> None:
        self.keys: dict[bytes, Fernet] = {}

    def rotate(self, key_id: bytes) -> None:
        """Add a key. An API server uses it after a restart, or within a minute."""
        self.keys[key_id] = Fernet(Fernet.generate_key())

    @contextlib.contextmanager
    def serving(self) -> Iterator[dict[str, Any]]:
        """Serve until the block ends, and yield the provider for an encryption configuration."""
        methods = {"Status": self._status, "Encrypt": self._encrypt, "Decrypt": self._decrypt}
        handlers = {name: grpc.unary_unary_rpc_method_handler(method, _fields) for name, method in methods.items()}
        # The path of a socket must be short.
        with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(2) as pool:
            server = grpc.server(pool, [grpc.method_handlers_generic_handler("v2.KeyManagementService", handlers)])
            server.add_insecure_port(endpoint := f"unix://{os.path.join(directory, 'kms')}")
            server.start()
            try:
                yield {"kms": {"apiVersion": "v2", "name": "vault", "endpoint": endpoint, "timeout": "60s"}}
            finally:
                server.stop(None).wait()

    def _status(self, request: dict[int, Any], context: object) -> bytes:
        return message(b"v2", b"ok", list(self.keys)[-1])

    def _encrypt(self, request: dict[int, Any], context: object) -> bytes:
        key_id = list(self.keys)[-1]
        return message(self.keys[key_id].encrypt(request[1]), key_id)

    def _decrypt(self, request: dict[int, Any], context: grpc.ServicerContext) -> bytes:
        if request[3] not in self.keys:
            context.abort(grpc.StatusCode.NOT_FOUND, "the key was destroyed")
        return message(self.keys[request[3]].decrypt(request[1]))


def _fields(data: bytes) -> dict[int, Any]:
    found: Any = UnknownFieldSet(Empty.FromString(data))
    return {one.field_number: one.data for one in found}
