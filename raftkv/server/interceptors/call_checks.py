"""The interceptor that checks every call before its handler runs.

It refuses a call if it is drained, if the member is a learner and learners do not support the call, if the caller
requires a leader and there is none, or if the access rule or --fail-closed forbids the call.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from google.protobuf.message import DecodeError

from raftkv import errors
from raftkv.replica.api import ReplicaApi
from raftkv.server.interceptors.access import authorize, call_authorized
from raftkv.server.interceptors.drain import ClientDrain, awaits_quorum, requires_leader, with_quorum
from raftkv.server.interceptors.fail_closed import FailClosed
from raftkv.server.rpcs import AUTHENTICATE, RPCS, Rule
from raftkv.transport.grpc import Context, Kind, Method, Response, respond_after


def end_without_leader(replica: ReplicaApi, context: Context) -> None:
    """End this streaming call after three election timeouts without a leader, if the caller requires one."""
    if context.cancel_scope is not None and requires_leader(context):
        context.cancel_scope.join(replica.leadership.calls)


def check_learner_support(path: str, request: bytes = b"") -> None:
    """Raise NotSupportedForLearner unless a learner serves this call."""
    try:
        served = RPCS[path].learner(request)
    except DecodeError:
        served = False
    if not served:
        raise errors.NotSupportedForLearner


async def call_after(before: Callable[[], Awaitable[None]], call: Callable[[], Awaitable[Response]]) -> Response:
    """Await `before`, then start a unary call. Streams use `respond_after`."""
    await before()
    return await call()


def with_call_checks(
    replica: ReplicaApi,
    path: str,
    method: Method,
    drain: ClientDrain | None = None,
    fail_closed: FailClosed | None = None,
) -> Method:
    """Return the method with an interceptor that runs the checks common to all calls.

    Args:
        replica: provides the member's status, users and roles.
        path: the gRPC path, which selects the row of `RPCS`.
        drain: selects the calls that are sent to other members; None: no call is.
        fail_closed: refuses calls while authentication is off; None: everyone is served then.

    Raises:
        RuntimeError: the access rule cannot be enforced for this kind of method.
    """
    status, auth, leadership = replica.status, replica.state.auth, replica.leadership
    rule = RPCS[path].access
    # The handlers of methods with the rule EACH_REQUEST check every request themselves.
    restricted = rule not in (Rule.ANYONE, Rule.EACH_REQUEST)

    def unary(request: bytes, context: Context) -> Awaitable[Response]:
        # This is a plain function, because a coroutine would add a frame to every call.
        if drain is not None and drain.outage and (refusal := drain.refusal(path, request, context)):
            return refusal()
        if status.learner:
            check_learner_support(path, request)
        if not status.leader or leadership.in_doubt:
            # The handler of a login waits for a leader.
            if not status.leader and requires_leader(context) and path != AUTHENTICATE:
                raise errors.NoLeader
            if awaits_quorum(path, request, context):
                return with_quorum(leadership, partial(unary, request, context))
        if fail_closed is not None and fail_closed.must_wait(context):
            return call_after(fail_closed.confirm, partial(unary, request, context))
        if auth.enabled and restricted:
            return call_authorized(replica, rule, method.handler, request, context)
        response: Awaitable[Response] = method.handler(request, context)
        return response

    def stream(request: bytes | AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        if drain is not None and (refusal := drain.refusal(path, request, context)):
            return respond_after(refusal, partial(stream, request, context))
        if status.learner:
            check_learner_support(path)
        if method.kind is Kind.BIDI:
            end_without_leader(replica, context)
        if not status.leader and requires_leader(context):
            # Wait for a leader, and send `NoLeader` only after three election timeouts without one. Clients often
            # resume their watches during an election, and etcd's client gives up a watch that ends with this error.
            return respond_after(partial(leadership.wait, indefinitely=False), partial(stream, request, context))
        if fail_closed is not None and fail_closed.must_wait(context):
            return respond_after(fail_closed.confirm, partial(stream, request, context))
        start: Callable[[], AsyncIterator[bytes]] = partial(method.handler, request, context)
        if auth.enabled and restricted:
            return respond_after(partial(authorize, replica, rule, context), start)
        return start()

    if restricted if method.kind is Kind.BIDI else rule is Rule.EACH_REQUEST:
        raise RuntimeError(f"cannot enforce the rule {rule.name} for {path}, a {method.kind.value} method")
    return method.intercept(unary=unary, server_stream=stream, bidi=stream)
