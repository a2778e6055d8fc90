"""Calls that are in progress when authentication is disabled, or arrive before its enabling is applied."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.replica import Replica
from raftkv.server.api.services import client_methods
from raftkv.server.config import Config
from raftkv.server.interceptors.call_checks import with_call_checks
from raftkv.server.interceptors.fail_closed import FailClosed, is_exempt
from raftkv.server.interceptors.samples import Samples
from raftkv.store.auth.permissions import MEMBER
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.grpc import Context, Method
from tests.support.replica.idle import leading_replica
from tests.support.serving import call_context
from tests.unit.server.api.streams import writes_of

KV = "/etcdserverpb.KV/"
PUT = pb.PutRequest(key=b"/ann/a").SerializeToString()


class ClosedMember:
    """A sole member with --fail-closed and authentication. ann may write her prefix."""

    def __init__(self, replica: Replica) -> None:
        self.api, self.auth = replica.api, replica.state.auth
        for user in ("root", "ann"):
            self.auth.user_add(pb.AuthUserAddRequest(name=user), b"")
        self.auth.role_add("ann")
        permission = {"permType": "READWRITE", "key": b"/ann/", "range_end": b"/ann0"}
        self.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="ann", perm=permission))
        for user in ("root", "ann"):
            self.auth.user_grant_role(user, user)
        self.auth.enable()
        self.fail_closed = FailClosed(self.api)
        self.methods = client_methods(
            Config(max_request_bytes=1000), self.api, Samples(float), fail_closed=self.fail_closed
        )

    def call(self, path: str, request: object, user: str = "ann"):
        return self.methods[path].handler(request, connection_of(user))


def connection_of(user: str) -> Context:
    return call_context(user=user)


@pytest.fixture
@asynccontextmanager
async def world(tmp_path: Path) -> AsyncIterator[ClosedMember]:
    made = ClosedMember(await leading_replica(tmp_path, Store(Backend())))
    yield made
    assert made.api.memory.client_bytes == 0


async def write(world: ClosedMember) -> None:
    await world.call(KV + "Put", PUT)
    revision = world.api.state.store.revision
    disabling = world.api.consensus.propose("auth_disable", b"", MEMBER)
    assert world.auth.enabled, "the entry only precedes that of the write"
    try:
        await world.call(KV + "Put", PUT)
    finally:
        await disabling
        assert world.api.state.store.revision == revision


async def read(world: ClosedMember) -> None:
    async def handler(request: bytes, context: Context) -> bytes:
        world.auth.disable()
        return b"a value that no permission was checked for"

    method = with_call_checks(world.api, KV + "Range", Method.unary(handler), fail_closed=world.fail_closed)
    await method.handler(b"", connection_of("ann"))


async def download(world: ClosedMember) -> None:
    """This stream has no cancel scope, like one that a later event loop iteration will end."""
    for key in (b"/ann/a", b"/ann/b"):
        await world.call(KV + "Put", pb.PutRequest(key=key, value=bytes(600)).SerializeToString())
    stream = world.call(KV + "RangeStream", pb.RangeRequest(key=b"/ann/", range_end=b"/ann0").SerializeToString())
    await anext(stream)
    world.auth.disable()
    await anext(stream)


@pytest.mark.parametrize("call", [write, read, download])
async def test_a_call_in_progress_gains_nothing_when_authentication_is_disabled(world: ClosedMember, call) -> None:
    """Guarantees: fail-closed."""
    with pytest.raises(errors.AuthenticationOff):
        await call(world)
    await world.call(KV + "Put", PUT, "root")


async def test_an_open_stream_gets_no_new_watcher(world: ClosedMember) -> None:
    async def requests() -> AsyncIterator[bytes]:
        world.auth.disable()
        yield pb.WatchRequest(create_request={"key": b"/payroll/ann"}).SerializeToString()

    watch = world.methods["/etcdserverpb.Watch/Watch"].handler
    async with aclosing(writes_of(watch, requests(), user="ann")) as responses:
        assert errors.AuthenticationOff.TEXT.encode() in await anext(responses)


async def test_a_member_catches_up_before_it_refuses(world: ClosedMember) -> None:
    world.auth.disable()
    waiting = world.call(KV + "Put", PUT)
    world.auth.enable()
    await waiting
    assert world.fail_closed.refused_calls == 0


def test_only_root_members_and_unix_sockets_are_exempt() -> None:
    assert all(map(is_exempt, ("root", "member:a", "unix:")))
    assert not any(map(is_exempt, ("", "Root", "root2", "member", "unix", "ops")))
