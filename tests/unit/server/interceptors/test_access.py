"""Authentication and authorization before a handler runs, and changes to users while it runs."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest

from raftkv import errors
from raftkv.pb import log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.replica import Replica
from raftkv.replica.state.state_machine import apply_login
from raftkv.server.interceptors import access
from raftkv.server.interceptors.call_checks import with_call_checks
from raftkv.server.rpcs import RPCS, Rule, Traits
from raftkv.store.auth import Caller
from raftkv.store.auth.tokens import SimpleTokens
from raftkv.transport.grpc import Context, Kind, Method
from tests.support.replica.idle import idle_replica
from tests.support.serving import call_context

RANGE = "/etcdserverpb.KV/Range"
LOGIN = "/etcdserverpb.Auth/Authenticate"


class MemberWithUsers:
    """A member with users. The token of each caller is its user name."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.auth, self.node = self.replica.state.auth, self.replica.node
        for user in ("root", "ann"):
            self.auth.user_add(pb.AuthUserAddRequest(name=user), b"")
        self.auth.user_grant_role("root", "root")
        self.identified = 0
        self.stale = 0
        self.node.leader = 1
        self.replica.api.authenticator.identify = self._identify  # type: ignore[method-assign]

    async def _identify(
        self, metadata: Mapping[str, str], certificate_user: str = "", *, wait: bool = True
    ) -> Caller | None:
        self.identified += 1
        token = metadata.get("token")
        return Caller(token, self.stale or self.auth.revision) if token else None


def context(user: str = "") -> Context:
    return call_context([(b"token", user.encode())] if user else [])


async def caller_name(request: bytes, context: Context) -> bytes:
    return access.caller(context).user.encode()


async def test_no_caller_is_authenticated_while_authentication_is_disabled() -> None:
    world = MemberWithUsers(await idle_replica())
    method = with_call_checks(world.replica.api, RANGE, Method.unary(caller_name))
    assert await method.handler(b"", context("ann")) == b""
    assert not world.identified


async def test_every_caller_is_authenticated_once_authentication_is_enabled() -> None:
    world = MemberWithUsers(await idle_replica())
    method = with_call_checks(world.replica.api, RANGE, Method.unary(caller_name))
    world.auth.enable()
    assert await method.handler(b"", context("ann")) == b"ann"
    with pytest.raises(errors.UserEmpty):
        await method.handler(b"", context())


async def test_logging_in_requires_no_token() -> None:
    world = MemberWithUsers(await idle_replica())
    world.auth.enable()
    assert await with_call_checks(world.replica.api, LOGIN, Method.unary(caller_name)).handler(b"", context()) == b""


@pytest.mark.parametrize("path", [path for path in RPCS if RPCS[path].access is Rule.ROOT])
async def test_methods_for_root_do_not_start_for_other_users(path: str) -> None:
    world = MemberWithUsers(await idle_replica())
    world.auth.enable()
    started: list[bytes] = []

    async def handler(request: bytes, context: Context) -> bytes:
        started.append(request)
        return b""

    method = with_call_checks(world.replica.api, path, Method.unary(handler))
    with pytest.raises(errors.PermissionDenied):
        await method.handler(b"", context("ann"))
    with pytest.raises(errors.UserEmpty):
        await method.handler(b"", context())
    assert not started
    await method.handler(b"", context("root"))
    assert started


class Handler:
    """Handlers of every kind, which count their calls."""

    def __init__(self) -> None:
        self.started = 0

    async def answer(self, request: Any, context: Context) -> bytes:
        self.started += 1
        return b""

    async def stream(self, request: Any, context: Context) -> AsyncIterator[bytes]:
        self.started += 1
        yield b""

    def method(self, kind: Kind) -> Method:
        return Method(kind, self.answer if kind in (Kind.UNARY, Kind.CLIENT_STREAM) else self.stream)


async def call_method(method: Method, user: str) -> None:
    """Call a method of any kind."""
    if method.kind in (Kind.UNARY, Kind.CLIENT_STREAM):
        await method.handler(b"", context(user))
    else:
        async for _ in method.handler(b"", context(user)):
            pass


@pytest.mark.parametrize("rule", Rule)
@pytest.mark.parametrize("kind", Kind)
async def test_every_kind_of_method_is_checked_by_its_rule_or_refused_at_start(
    kind: Kind, rule: Rule, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some of these kinds are not used yet. The first method of such a kind must not be unprotected by accident."""
    world, handler = MemberWithUsers(await idle_replica()), Handler()
    world.auth.enable()
    monkeypatch.setitem(RPCS, RANGE, Traits(rule))
    unchecked = rule in (Rule.ANYONE, Rule.EACH_REQUEST)
    supported = unchecked if kind is Kind.BIDI else kind is not Kind.CLIENT_STREAM and rule is not Rule.EACH_REQUEST
    if not supported:
        with pytest.raises(RuntimeError, match=r"cannot enforce the rule|no interceptor for Handler\."):
            with_call_checks(world.replica.api, RANGE, handler.method(kind))
        return
    method = with_call_checks(world.replica.api, RANGE, handler.method(kind))
    assert method.kind is kind
    if unchecked:
        await call_method(method, "")
    else:
        with pytest.raises(errors.UserEmpty):
            await call_method(method, "")
        assert not handler.started
        await call_method(method, "root")
    assert handler.started == 1


@pytest.mark.parametrize("kind", [Kind.UNARY, Kind.SERVER_STREAM, Kind.BIDI])
async def test_a_learner_refuses_calls_of_every_kind(kind: Kind, monkeypatch: pytest.MonkeyPatch) -> None:
    world, handler = MemberWithUsers(await idle_replica()), Handler()
    monkeypatch.setitem(RPCS, RANGE, Traits(Rule.ANYONE))
    method = with_call_checks(world.replica.api, RANGE, handler.method(kind))
    world.replica.components.conf_changes.learner = True
    with pytest.raises(errors.NotSupportedForLearner):
        await call_method(method, "")
    assert not handler.started


def requiring_leader() -> Context:
    return call_context([(b"hasleader", b"true")])


async def test_a_unary_call_that_requires_a_leader_is_refused_without_one(monkeypatch: pytest.MonkeyPatch) -> None:
    world, handler = MemberWithUsers(await idle_replica()), Handler()
    monkeypatch.setitem(RPCS, RANGE, Traits(Rule.ANYONE))
    method = with_call_checks(world.replica.api, RANGE, handler.method(Kind.UNARY))
    world.node.leader = 0
    with pytest.raises(errors.NoLeader):
        await method.handler(b"", requiring_leader())
    assert not handler.started
    await call_method(method, "")
    assert handler.started == 1


@pytest.mark.parametrize("kind", [Kind.SERVER_STREAM, Kind.BIDI])
async def test_a_stream_that_requires_a_leader_waits_for_one_and_is_checked_then(
    kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The checks run when the handler begins, because a starting member may not have applied its whole log before."""
    world, handler = MemberWithUsers(await idle_replica()), Handler()
    monkeypatch.setitem(RPCS, RANGE, Traits(Rule.ANYONE))
    method = with_call_checks(world.replica.api, RANGE, handler.method(kind))
    for learner in (False, True):
        world.node.leader, world.replica.components.conf_changes.learner = 0, False
        answer = asyncio.ensure_future(anext(method.handler(b"", requiring_leader())))
        await asyncio.sleep(0)
        assert not answer.done()
        world.node.leader, world.replica.components.conf_changes.learner = 1, learner
        world.replica.api.leadership.changed(1)
        if learner:
            with pytest.raises(errors.NotSupportedForLearner):
                await answer
        else:
            assert await answer == b""
    assert handler.started == 1


async def test_a_call_is_retried_after_users_or_roles_change() -> None:
    world = MemberWithUsers(await idle_replica())
    world.auth.enable()
    seen: list[int] = []

    async def handler(request: bytes, context: Context) -> bytes:
        seen.append(access.caller(context).revision)
        if len(seen) < 3:
            world.auth.role_add(f"r{len(seen)}")
        world.auth.permissions(access.caller(context))
        return b"done"

    method = with_call_checks(world.replica.api, RANGE, Method.unary(handler))
    assert await method.handler(b"", context("ann")) == b"done"
    assert seen == [seen[0], seen[0] + 1, seen[0] + 2]


async def test_a_token_with_an_old_auth_revision_is_refused() -> None:
    world = MemberWithUsers(await idle_replica())
    world.auth.enable()
    world.stale = world.auth.revision - 1

    async def handler(request: bytes, context: Context) -> bytes:
        world.auth.permissions(access.caller(context))
        return b""

    with pytest.raises(errors.AuthOldRevision):
        await with_call_checks(world.replica.api, RANGE, Method.unary(handler)).handler(b"", context("ann"))


async def test_closing_a_stream_closes_its_handler() -> None:
    world = MemberWithUsers(await idle_replica())
    world.auth.enable()
    held: list[bool] = []

    async def handler(request: bytes, context: Context) -> AsyncIterator[bytes]:
        held.append(True)
        try:
            yield b"1"
            yield b"2"
        finally:
            held.clear()

    method = with_call_checks(world.replica.api, "/v3lockpb.Lock/Lock", Method.server_stream(handler))
    answers = method.handler(b"", context("ann"))
    assert await anext(answers) == b"1"
    assert held
    await answers.aclose()
    assert not held


async def test_a_login_fails_if_users_change_before_it_is_applied() -> None:
    """The password may change before the log entry is applied."""
    tokens = SimpleTokens(300.0, lambda: 0.0)
    world = MemberWithUsers(await idle_replica(tokens=tokens))
    world.auth.enable()
    request = log_pb2.LogIn(name="ann", token_prefix="x", revision=world.auth.revision)
    assert apply_login(world.auth, tokens, request, 7) == "x.7"
    assert tokens.user("x.7") == "ann"
    world.auth.user_change_password("ann", b"other")
    assert tokens.user("x.7") is None
    with pytest.raises(errors.AuthOldRevision):
        apply_login(world.auth, tokens, request, 8)
    world.auth.disable()
    with pytest.raises(errors.AuthNotEnabled):
        apply_login(world.auth, tokens, request, 9)
    assert not len(tokens)
