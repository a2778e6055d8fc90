"""Enables authentication on real members, and calls them as different users."""

from collections.abc import Iterable
from typing import Any

import grpc

from raftkv.client import Client, rpcs
from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.auth import AuthStore
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.programs.processes import Cluster, Process

PASSWORD = "correct horse"
READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE
CHEAP = ("--bcrypt-cost", "4")


def set_up(client: Client) -> None:
    """Create root, and ann, who has all permissions under /ann/. Then enable authentication."""
    for user in ("root", "ann"):
        client.auth.add_user(user, PASSWORD)
    client.auth.grant_role("root", "root")
    client.auth.add_role("r")
    grant(client, "r", b"/ann/", b"/ann0")
    client.auth.grant_role("ann", "r")
    client.auth.enable()


def grant(client: Client, role: str, key: bytes, range_end: bytes = b"") -> None:
    client.auth.grant_permission(role, "readwrite", key, range_end or None)


def client_of(member: Process | Cluster, user: str = "", **more: Any) -> Client:
    return member.client(user=user, password=PASSWORD if user else "", **more)


def call(
    endpoint: str,
    path: str,
    token: str,
    request: bytes = b"",
    *,
    seconds: float = 60.0,
    tls: grpc.ChannelCredentials | None = None,
) -> tuple[grpc.StatusCode, str]:
    """Return the status of a call after its first response."""
    with grpc.insecure_channel(endpoint) if tls is None else grpc.secure_channel(endpoint, tls) as channel:
        method = channel.stream_stream(path, None, None)
        # grpc-stubs omits the types of a stream's methods.
        answers: Any = method(iter([request]), timeout=seconds, metadata=(("token", token),) if token else ())
        try:
            answer = next(answers)
        except StopIteration:
            return grpc.StatusCode.OK, ""
        except grpc.RpcError as error:
            return error.code(), str(error.details())
        answers.cancel()
        if path.endswith("Watch/Watch"):
            return grpc.StatusCode.OK, pb.WatchResponse.FromString(answer).cancel_reason
        return grpc.StatusCode.OK, ""


def token_of(endpoint: str, user: str) -> str:
    with Client(endpoint) as client:
        return client.auth.authenticate(user, PASSWORD)


def hashes(root: Client, members: Iterable[Process]) -> set[tuple[int, int]]:
    """Return the distinct hashes of the members at one revision."""
    revision = root.range("any").revision
    found = set()
    for member in members:
        # A linearizable read waits until the member has applied the revision.
        root.call(rpcs.RANGE, pb.RangeRequest(key=b"any"), endpoint=member.endpoint)
        answer = root.admin.hash_keys(member.endpoint, revision=revision)
        found.add((answer.hash, answer.compact_revision))
    return found


def stored(member: Process) -> object:
    """Return the users and roles that a stopped member has on disk."""
    backend = Backend(str(member.data / "member/store"))
    try:
        store = AuthStore(Store(backend))
        store.load()
        return (
            store.enabled,
            store.revision,
            {name: (list(store.user_roles(name)), store.password_hash(name)) for name in store.users},
            {name: [str(one) for one in store.role_permissions(name)] for name in store.roles},
        )
    finally:
        backend.close()
