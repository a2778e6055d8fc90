"""The URL paths of the JSON gateway, derived from the service descriptors.

As in etcd, a path consists of `/v3/`, the service and the method in lower case: KV.Put is /v3/kv/put. A noun in the
method's name is a separate part: Cluster.MemberAdd is /v3/cluster/member/add. The tables below contain the exceptions.
"""

import re
from collections.abc import Collection, Mapping
from functools import cache
from typing import NamedTuple

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb import rpc_pb2, v3election_pb2, v3lock_pb2

_FILES = (rpc_pb2, v3lock_pb2, v3election_pb2)
_WITHOUT_PATH = {"RangeStream"}
_NAMES = {
    "Watch": "",
    "Compact": "/compaction",
    "MoveLeader": "/transfer-leadership",
    "UserChangePassword": "/user/changepw",
    "UserGrantRole": "/user/grant",
    "UserRevokeRole": "/user/revoke",
    "RoleGrantPermission": "/role/grant",
    "RoleRevokePermission": "/role/revoke",
}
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
    for method in [method for service in services for method in service.methods if method.name not in _WITHOUT_PATH]:
        path = _path(method)
        table[path] = table[_SECOND_PATHS.get(path, path)] = Route(
            f"/{method.containing_service.full_name}/{method.name}",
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
    name = _NAMES.get(method.name)
    if name is None:
        parts = _PARTS.fullmatch(method.name)
        assert parts is not None, "a method has a name"
        name = "".join(f"/{part.lower()}" for part in parts.groups() if part)
    return f"/v3/{method.containing_service.name.lower()}{name}"
