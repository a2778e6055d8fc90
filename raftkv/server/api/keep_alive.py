"""One LeaseKeepAlive call: starts its renewals, and orders their responses.

Responses keep the order of the requests, as in etcd, with one exception. A renewal that has waited for the log for
`ORDER_SECONDS` is set aside, so that a stalled disk does not cost the client its other leases. Even then, the nth
response for a lease confirms the nth request for it, because a later renewal also confirms all earlier ones.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, finish
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import field_tag, int_field
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import authenticate, caller, end_with_user
from raftkv.server.api.messages import decode
from raftkv.store.auth import Caller
from raftkv.transport.grpc import Context, FramedMessages, Requests
from raftkv.transport.grpc.framing import frame
from raftkv.transport.grpc.waiter import Waiter

_ID: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "ID")
_TTL: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "TTL")

MAX_RENEWALS_IN_ORDER = 1024
"""Number of waiting renewals, except those set aside, at which a stream stops reading requests."""
ORDER_SECONDS = 0.25
"""Time for which a renewal that needs the log keeps its place. A healthy cluster commits an entry much sooner."""


@dataclass(eq=False, repr=False, slots=True)
class _Renewal:
    lease_id: int
    start: bytes
    """The response without its last field, the TTL."""
    ttl: "asyncio.Future[int]" = field(init=False)
    requests: int = 1
    """Number of requests that it answers."""
    overdue: bool = False
    """Whether later renewals may overtake it."""


class KeepAliveStream:
    """The renewals of one call. A lone renewal is started and answered inline, without waking the call's task."""

    def __init__(
        self, replica: ReplicaApi, requests: Requests, context: Context, caught_up: asyncio.Event | None = None
    ) -> None:
        """Prepare a call, which `responses` serves.

        Args:
            replica: passes renewals to the leader.
            requests, context: the call.
            caught_up: set once the replica has caught up since its start; None: it has.
        """
        self._caught_up = caught_up
        self._authenticated = False
        self._replica = replica
        self._requests = requests
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._in_order: deque[_Renewal] = deque()
        self._aside: dict[int, _Renewal] = {}
        """The newest overdue renewal of each lease."""
        self._changed = Waiter()
        self._reader: asyncio.Future[bytes | None] | None = None
        """Reads the next request while renewals are set aside."""
        self._inline = False
        """Whether the call's task waits for nothing but the next request, so that responses must be pushed."""
        self._ended = False
        """Whether no more requests are accepted."""
        self._error: Exception | None = None
        """The error that ends the call. Its task raises it, so that interceptors such as the audit log see it."""
        self._lease_id = 0
        self._renewed_at = 0.0
        """Loop time (seconds) of the previous renewal, which was of `_lease_id`."""

    async def responses(self) -> AsyncIterator[bytes]:
        """Serve the call. An invalid request ends it after the earlier responses, except those set aside."""
        self._requests.offer(self._try_inline)
        try:
            while not self._ended or self._in_order or (self._aside and self._error is None):
                if self._may_read():
                    await self._read()
                elif (response := self._take_response()) is not None:
                    yield response
                else:
                    await self._wait()
            if self._error is not None:
                raise self._error
        finally:
            self._close()

    def _close(self) -> None:
        # Break the reference cycles, so that the call is freed immediately.
        self._requests.offer(lambda _: True)
        if self._reader is not None:
            self._reader.cancel()
        self._error = self._reader = None
        for renewal in (*self._in_order, *self._aside.values()):
            renewal.ttl.cancel()
        self._in_order.clear()
        self._aside.clear()

    # Requests

    def _may_read(self) -> bool:
        """Return whether a request can be read without holding up a response."""
        if self._ended or len(self._in_order) >= MAX_RENEWALS_IN_ORDER:
            return False
        if self._in_order and self._in_order[0].ttl.done():
            return False
        if self._reader is not None:
            return self._reader.done()
        return self._requests.available() or not (self._in_order or self._aside)

    async def _read(self) -> None:
        reader, self._reader = self._reader, None
        try:
            self._inline = True
            request = await (reader or anext(self._requests, None))
            self._inline = False
            if request is None or self._ended:
                self._ended = True
                return
            wanted = decode(rpc_pb2.LeaseKeepAliveRequest, request)
            if self._replica.state.auth.enabled:
                await self._authorize(wanted)
            self._start(wanted)
        except StatusError as error:
            self._error, self._ended, self._inline = error, True, False

    async def _authorize(self, wanted: rpc_pb2.LeaseKeepAliveRequest) -> None:
        try:
            if self._caught_up is None or self._caught_up.is_set():
                await self._check(await self._caller(), wanted.ID)
            else:
                await self._check_while_catching_up(wanted.ID)
        except StatusError as error:
            self._context.report_request(wanted, error.code)
            raise

    async def _check(self, who: Caller, lease_id: int) -> None:
        state = self._replica.state
        check = partial(state.authorizer.check_renewal, who, lease_id)
        if len(state.leases.keys_of(lease_id)) <= BATCH_ITEMS:
            finish(check())
        else:
            await self._replica.scheduler.run_check(check)

    async def _check_while_catching_up(self, lease_id: int) -> None:
        """Admit a renewal by this member's old rules, or else let the leader decide.

        The old rules cannot refuse it, because they may lack a token, a user or a permission.
        """
        replica, context = self._replica, self._context
        with contextlib.suppress(errors.EtcdError):
            await self._check(await authenticate(replica, context, wait=False), lease_id)
            return
        verdict = await replica.renewal_access.ask_leader(lease_id, context.metadata, context.certificate_user)
        if verdict.user:
            # The audit log names this user. Without a revision, it has no permissions here.
            context.caller = Caller(verdict.user, 0)
            context.trust_connection()
        if verdict.code:
            raise StatusError(Code(verdict.code), verdict.message)

    async def _caller(self) -> Caller:
        """Authenticate the first renewal. The stream then outlives its token, but not its user or the permissions.

        Renewals before this member has caught up do not count as the first, because their token may have been revoked.
        """
        if self._authenticated:
            # Renewals count as uses of a simple token, so it stays valid for the client's other calls.
            self._replica.authenticator.token_user(self._context.metadata)
            return Caller(caller(self._context).user, self._replica.state.auth.revision)
        first = await authenticate(self._replica, self._context)
        if first.user:
            self._authenticated = True
            end_with_user(self._replica, self._context)
        return first

    def _start(self, wanted: rpc_pb2.LeaseKeepAliveRequest) -> _Renewal:
        self._context.report_request(wanted, Code.OK)
        lease_id, now = wanted.ID, self._loop.time()
        period_seconds = now - self._renewed_at if lease_id == self._lease_id else 0.0
        self._lease_id, self._renewed_at = lease_id, now
        # The header is encoded before the renewal, at a revision at which the lease existed.
        renewal = _Renewal(lease_id, self._replica.status.header() + int_field(_ID, lease_id))
        renewal.ttl = self._replica.leases.renew(lease_id, period_seconds, partial(self._deferred, renewal))
        self._in_order.append(renewal)
        return renewal

    # Responses

    def _take_response(self) -> bytes | None:
        """Return the next response if it is ready, or raise the error of its renewal."""
        if not self._in_order or not self._in_order[0].ttl.done():
            return None
        renewal = self._in_order[0]
        renewal.requests -= 1
        if not renewal.requests:
            self._in_order.popleft()
        return renewal.start + int_field(_TTL, renewal.ttl.result())

    async def _wait(self) -> None:
        """Set the first renewal aside if it is overdue. Otherwise wait for it, or for a request if there is none."""
        if self._in_order and self._in_order[0].overdue:
            self._set_aside(self._in_order.popleft())
            return
        if self._in_order:
            self._in_order[0].ttl.add_done_callback(self._wake)
        elif self._reader is None and not self._ended:
            self._reader = asyncio.ensure_future(anext(self._requests, None))
            self._reader.add_done_callback(self._wake)
        await self._changed.wait()

    def _wake(self, _: object) -> None:
        self._changed.wake()

    # Renewals that need the log

    def _deferred(self, renewal: _Renewal) -> None:
        # The delays must not add up, so no renewal keeps its place once the log is known to be slow.
        self._loop.call_later(0 if self._aside else ORDER_SECONDS, self._mark_overdue, renewal)

    def _mark_overdue(self, renewal: _Renewal) -> None:
        renewal.overdue = True
        self._changed.wake()

    def _set_aside(self, renewal: _Renewal) -> None:
        # Go's client repeats an unanswered renewal twice a second. The newest one answers them all.
        if (older := self._aside.get(renewal.lease_id)) is not None:
            renewal.requests += older.requests
            older.ttl.cancel()
        self._aside[renewal.lease_id] = renewal
        renewal.ttl.add_done_callback(partial(self._bring_back, renewal))

    def _bring_back(self, renewal: _Renewal, _: object) -> None:
        if self._aside.get(renewal.lease_id) is renewal:
            self._in_order.appendleft(self._aside.pop(renewal.lease_id))
            self._changed.wake()

    # Inline renewals

    def _try_inline(self, request: bytes) -> bool:
        """Start a renewal whose response is pushed. Return False if it may have to wait for a token or the client."""
        if self._ended:
            return True
        push = self._context.push
        if not self._inline or self._in_order or push is None or push.congested or self._replica.state.auth.enabled:
            return False
        try:
            self._start(decode(rpc_pb2.LeaseKeepAliveRequest, request)).ttl.add_done_callback(self._push)
        except Exception as error:
            self._fail_inline(error)
        return True

    def _push(self, _: object) -> None:
        push = self._context.push
        try:
            if self._inline and push is not None and (response := self._take_response()) is not None:
                push(FramedMessages(frame(response, len(response))))
        except Exception as error:
            self._fail_inline(error)

    def _fail_inline(self, error: Exception) -> None:
        self._error, self._ended = error, True
        self._requests.stop()
