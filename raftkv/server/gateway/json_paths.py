"""The URL paths of the JSON gateway, derived from the service descriptors.

As in etcd, a path consists of `/v3/`, the service and the method in lower case: KV.Put is /v3/kv/put. A noun in the
method's name is a separate part: Cluster.MemberAdd is /v3/cluster/member/add. `RPCS` has the exceptions.
"""

import re
from collections.abc import Collection, Mapping
from functools import cache
from typing import NamedTuple

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb import rpc_pb2, v3election_pb2, v3lock_pb2
from raftkv.server.rpcs import RPCS

_FILES = (rpc_pb2, v3lock_pb2, v3election_pb2)
_SECOND_PATHS = {f"/v3/lease/{name}": f"/v3/kv/lease/{name}" for name in ("revoke", "timetolive", "leases")}
_PARTS = re.compile(r"(?:Lease|Auth(?!enticate))?(Member|User|Role)?(\w+)")


class Route(NamedTuple):
    """A method: its gRPC path, its message types, and which sides stream."""

    call: str
    request: type[Message]
    response: type[Message]
    request_streams: bool
    response_streams: bool


@cache
def json_routes() -> Mapping[str, Route]:
    """Return all methods by URL path."""
    table = {}
    services = [service for file in _FILES for service in file.DESCRIPTOR.services_by_name.values()]
    methods = {f"/{service.full_name}/{method.name}": method for service in services for method in service.methods}
    for call, traits in RPCS.items():
        if traits.json is None or (method := methods.get(call)) is None:
            continue
        path = traits.json or _path(method)
        table[path] = table[_SECOND_PATHS.get(path, path)] = Route(
            call,
            GetMessageClass(method.input_type),
            GetMessageClass(method.output_type),
            method.client_streaming,
            method.server_streaming,
        )
    return table


def gateway_paths(calls: Collection[str]) -> set[str]:
    """Return the URL paths of the methods with these gRPC paths."""
    return {path for path, route in json_routes().items() if route.call in calls}


def _path(method: MethodDescriptor) -> str:
    parts = _PARTS.fullmatch(method.name)
    assert parts is not None, "a method has a name"
    name = "".join(f"/{part.lower()}" for part in parts.groups() if part)
    return f"/v3/{method.containing_service.name.lower()}{name}"
