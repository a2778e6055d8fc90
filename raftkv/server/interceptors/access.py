"""Enforces what each RPC requires of its caller once authentication is enabled: its `Rule`.

Permissions on keys may change while a call is under way, so they are checked when the request takes effect: by the
handler that reads, or when the log entry is applied (see `raftkv.store.auth.authorizer`).
"""

from collections.abc import Awaitable, Callable

from raftkv import errors
from raftkv.replica.api import ReplicaApi
from raftkv.server.rpcs import Rule
from raftkv.store.auth import Caller
from raftkv.store.auth.permissions import NOBODY
from raftkv.transport.grpc import Context, Response


def caller(context: Context) -> Caller:
    """Return the authenticated caller, or `NOBODY`."""
    return NOBODY if context.caller is None else context.caller


def check_auth_is_on(replica: ReplicaApi, context: Context) -> None:
    """Raise AuthenticationOff if a call needs authentication, and that has been disabled since the call arrived."""
    if context.needs_auth and not replica.state.auth.enabled:
        raise errors.AuthenticationOff


async def authenticate(replica: ReplicaApi, context: Context, *, wait: bool = True) -> Caller:
    """Identify the caller by its token or client certificate, and record it in the context.

    Without `wait`, a token that is newer than this member's state counts as invalid.

    Raises:
        InvalidAuthToken: the token is invalid or has expired.
        AuthenticationOff: as `check_auth_is_on`.
    """
    found = await replica.authenticator.identify(context.metadata, context.certificate_user, wait=wait)
    check_auth_is_on(replica, context)
    context.caller = found._replace(needs_auth=True) if found is not None and context.needs_auth else found
    if context.caller is not None:
        # This member may not have known the token yet when the request arrived.
        context.trust_connection()
    return caller(context)


def end_with_user(replica: ReplicaApi, context: Context) -> None:
    """End a streaming call when its authenticated user is deleted. Watchers are cancelled by `watch_access` instead."""
    if context.cancel_scope is not None and (user := caller(context).user):
        context.cancel_scope.join(replica.authenticator.streams[user])


async def call_authorized(
    replica: ReplicaApi,
    rule: Rule,
    handler: Callable[[bytes, Context], Awaitable[Response]],
    request: bytes,
    context: Context,
) -> Response:
    """Authorize the caller, then run a unary handler.

    If users or roles change in the meantime, the request fails without an effect and is retried.

    Args:
        replica: holds the users and roles.
        rule: what the RPC requires of its caller.
        handler: called with `request` and `context`, once per attempt.
        context: the call, with the caller's credentials.

    Raises:
        StatusError: an error of `authorize`, `reauthenticate` or the handler.
    """
    await authorize(replica, rule, context)
    while True:
        try:
            response = await handler(request, context)
        except errors.AuthOldRevision:
            await reauthenticate(replica, context)
        else:
            # A handler checks no permissions while authentication is off. A write has been checked in its log entry.
            if rule in (Rule.KEYS, Rule.ROOT_OR_SELF) and not context.writes:
                check_auth_is_on(replica, context)
            return response


async def authorize(replica: ReplicaApi, rule: Rule, context: Context) -> None:
    """Authenticate the caller, and check what can be checked before the request takes effect.

    Raises:
        InvalidAuthToken: the token is invalid or has expired.
        UserEmpty: the caller has not authenticated.
        AuthOldRevision: the user has changed since it authenticated.
        PermissionDenied: the user does not exist, or lacks the root role that the rule requires.
    """
    user = await authenticate(replica, context)
    if not replica.state.auth.enabled:
        return
    end_with_user(replica, context)
    if rule is Rule.ROOT:
        replica.state.auth.check_root(user)
    elif not user.user:
        raise errors.UserEmpty
    elif rule is Rule.USER:
        await check_user(replica, user)


async def check_user(replica: ReplicaApi, user: Caller) -> None:
    """Check that the user still exists: signed tokens and certificates remain valid after it is deleted.

    Raises:
        UserEmpty: the caller has not authenticated.
        AuthOldRevision: the user has changed since it authenticated.
        PermissionDenied: the user does not exist.
    """
    try:
        replica.state.auth.check_user(user)
    except errors.PermissionDenied:
        # Catch up and check again: this member may not have applied the creation of the user yet.
        await replica.consensus.linearizable()
        replica.state.auth.check_user(user)


async def reauthenticate(replica: ReplicaApi, context: Context) -> None:
    """Authenticate the caller again, after users or roles have changed.

    Raises:
        InvalidAuthToken: the token is invalid or has expired.
        AuthOldRevision: the token was issued for an older auth revision.
    """
    before = caller(context)
    if (await authenticate(replica, context)).revision <= before.revision:
        raise errors.AuthOldRevision


def propose_once(
    replica: ReplicaApi, operation: str, request: bytes, context: Context, cost_bytes: int = 0
) -> Awaitable[list[bytes]]:
    """Propose the write of a call, and record its phases. `call_authorized` retries it if users or roles have changed.

    Args:
        replica, operation, request, context, cost_bytes: as for `propose_as_caller`.
    """
    context.writes = True
    return replica.proposal_check.propose(operation, request, context.caller, cost_bytes, context.phases)


async def propose_as_caller(
    replica: ReplicaApi, operation: str, request: bytes, context: Context, cost_bytes: int = 0
) -> list[bytes]:
    """Propose an operation for the caller. If users or roles have changed, authenticate again and retry.

    Args:
        replica: proposes and applies the operation.
        operation: the name of the operation in the log, such as `txn`.
        request: the encoded request of that operation.
        context: the call. Its caller's permissions are checked when the entry is applied.
        cost_bytes: the space that the operation needs in the store.
    """
    while True:
        try:
            return await propose_once(replica, operation, request, context, cost_bytes)
        except errors.AuthOldRevision:
            await reauthenticate(replica, context)
