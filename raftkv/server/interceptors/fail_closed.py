"""--fail-closed: while authentication is off, only root, members and Unix sockets are served.

Certificates outlive the data that restricts them. Without this, an empty or a restored cluster would give every
application full access. All other callers have `Context.needs_auth`, which is checked at four points:

1. A call is refused when it arrives.
2. Streams end when authentication is disabled.
3. A read in progress fails instead of responding (`raftkv.server.interceptors.access`).
4. A write in progress fails when its entry is applied (`Caller.needs_auth`).
"""

import logging
from collections.abc import AsyncIterator, Collection
from functools import partial

from raftkv import errors
from raftkv.replica.api import ReplicaApi
from raftkv.store.auth.permissions import ROOT
from raftkv.transport.grpc import Context, Method, Requests, respond_after
from raftkv.transport.grpc.cancellation import CancelScope
from raftkv.transport.http.requests import UNIX_SOCKET

logger = logging.getLogger(__name__)

_MEMBER_PREFIX = "member:"
"""Beginning of the common name of a member from `raftctl cluster`, which no user can have."""


def is_exempt(identity: str) -> bool:
    """Return whether a connection with this `Context.identity` is served while authentication is off."""
    return identity in (ROOT, UNIX_SOCKET) or identity.startswith(_MEMBER_PREFIX)


class FailClosed:
    """Refuses the calls of one replica's clients."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._consensus = replica.consensus
        self._scheduler = replica.scheduler.groups
        self._auth = replica.state.auth
        self._streams: dict[CancelScope, None] = {}
        self.refused_calls = 0
        """Number of calls that were refused or ended since authentication is off."""
        self._auth.subscribe(self._follow_auth)

    def must_wait(self, context: Context) -> bool:
        """Register a call, and return whether it must await `confirm` before it is served."""
        if is_exempt(context.identity):
            return False
        if not context.needs_auth:
            context.needs_auth = True
            if context.cancel_scope is not None:
                context.cancel_scope.join(self._streams)
        return not self._auth.enabled

    async def confirm(self) -> None:
        """Return if authentication has just been enabled through another member.

        Raises:
            AuthenticationOff: it is off.
            StatusError: this member cannot reach a quorum to find out.
        """
        await self._consensus.linearizable()
        if not self._auth.enabled:
            self._count(1)
            raise errors.AuthenticationOff

    def guard_stream(self, method: Method) -> Method:
        """Return a streaming method that has no other checks with this one."""

        def stream(request: bytes | Requests, context: Context) -> AsyncIterator[bytes]:
            start = partial(method.handler, request, context)
            return respond_after(self.confirm, start) if self.must_wait(context) else start()

        return Method(method.kind, stream, method.calls, method.max_receive_bytes, method.limited)

    def _follow_auth(self, users: Collection[str] | None) -> None:
        if self._auth.enabled:
            self.refused_calls = 0
        elif self._streams:
            self._count(len(self._streams))
            self._scheduler.end_calls(list(self._streams), lambda end: end(errors.AuthenticationOff()))

    def _count(self, calls: int) -> None:
        if not self.refused_calls:
            logger.warning(
                "refusing clients other than root, because authentication is off. If it was enabled before, check "
                "that this member has the right --data-dir. Otherwise enable it with `raftctl cluster grant`"
            )
        self.refused_calls += calls
