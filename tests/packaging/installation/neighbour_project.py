"""The tests of a project that imports raftkv and another etcd package. test_neighbours.py runs them.

The project's conftest.py imports both, and has the fixture `put`, which writes a key with the other package.
"""

import copy
import json
import pickle
import urllib.request
from collections.abc import Callable
from typing import Any

import grpc
import pytest

from raftctl.kubernetes.schema import message_class
from raftkv.pb import health_pb2, kv_pb2, reflection_pb2, rpc_pb2
from raftkv.testing import Cluster, HostedMember

TIMEOUT_SECONDS = 60
type Put = Callable[[str, int], object]


def check_both_clients(put: Put, server: HostedMember | Cluster) -> None:
    host, port = server.endpoints.split(":")
    put(host, int(port))
    found = server.client(timeout=TIMEOUT_SECONDS).get("key")
    assert found is not None
    assert found.value == b"value"


@pytest.mark.raftkv_cluster(members=1)
def test_the_cluster(put: Put, raftkv_cluster: Cluster) -> None:
    check_both_clients(put, raftkv_cluster)


def test_the_member(put: Put, raftkv: HostedMember) -> None:
    check_both_clients(put, raftkv)

    url = f"http://{raftkv.endpoints}/v3/kv/range"
    with urllib.request.urlopen(url, b'{"key": "a2V5"}', timeout=TIMEOUT_SECONDS) as response:
        assert json.load(response)["kvs"][0]["value"] == "dmFsdWU="

    with grpc.insecure_channel(raftkv.endpoints) as channel:
        check = channel.unary_unary("/grpc.health.v1.Health/Check", None, health_pb2.HealthCheckResponse.FromString)
        assert check(b"", timeout=TIMEOUT_SECONDS).status == health_pb2.HealthCheckResponse.SERVING

        request = reflection_pb2.ServerReflectionRequest(file_containing_symbol="mvccpb.KeyValue").SerializeToString()
        path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        reflect = channel.stream_stream(path, None, reflection_pb2.ServerReflectionResponse.FromString)
        (described,) = reflect(iter([request]), timeout=TIMEOUT_SECONDS)
        assert described.file_descriptor_response.file_descriptor_proto == [kv_pb2.DESCRIPTOR.serialized_pb]


def test_messages_are_pickled_and_copied() -> None:
    message = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"key")])
    for same in (pickle.loads(pickle.dumps(message)), copy.deepcopy(message)):
        assert same == message
        assert type(same.kvs[0]) is kv_pb2.KeyValue


def test_the_types_of_kubernetes_load() -> None:
    deployment: Any = message_class("apps/v1", "Deployment")
    assert deployment(metadata={"name": "web"}).SerializeToString() == b"\n\x05\n\x03web"
