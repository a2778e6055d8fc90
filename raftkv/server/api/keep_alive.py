"""One LeaseKeepAlive call: starts its renewals, and orders their responses.

Responses keep the order of the requests, as in etcd, with one exception. A renewal that has waited for the log for
`ORDER_SECONDS` is set aside, so that a stalled disk does not cost the client its other leases. Even then, the nth
response for a lease confirms the nth request for it, because a later renewal also confirms all earlier ones.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.policy import MAX_RENEWALS_IN_ORDER
from raftkv.load.tasks import BATCH_ITEMS, finish
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import field_tag, int_field
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.messages import decode
from raftkv.server.interceptors.access import authenticate, caller, end_with_user
from raftkv.store.auth import Caller
from raftkv.transport.grpc import Context, Requests
from raftkv.transport.grpc.waiter import Waiter

_ID: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "ID")
_TTL: Final = field_tag(rpc_pb2.LeaseKeepAliveResponse, "TTL")

ORDER_SECONDS = 0.25
"""Time for which a renewal that needs the log keeps its place. A healthy cluster commits an entry much sooner."""


@dataclass(eq=False, repr=False, slots=True)
class _Renewal:
    lease_id: int
    start: bytes
    """The response without its last field, the TTL."""
    ttl: asyncio.Future[int] = field(init=False)
    requests: int = 1
    """Number of requests that it answers."""
    overdue: bool = False
    """Whether later renewals may overtake it."""


class KeepAliveStream:
    """The renewals of one call.

    Callbacks start them and write their responses. The call's task wakes only for a request that has to wait.
    """

    def __init__(
        self, replica: ReplicaApi, requests: Requests, context: Context, caught_up: asyncio.Event | None = None
    ) -> None:
        """Prepare a call, which `serve` then runs.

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
        self._responses = context.responses
        self._drainer: asyncio.Task[None] | None = None
        """Drains the stream while it is congested."""
        self._unsent = 0
        """Number of responses written since the stream became congested. Renewals continue meanwhile, because other
        calls may have filled the connection."""
        self._error: Exception | None = None
        """The error that ends the call. Its task raises it, so that interceptors such as the audit log see it."""
        self._lease_id = 0
        self._renewed_at = 0.0
        """Loop time (seconds) of the previous renewal, which was of `_lease_id`."""

    async def serve(self) -> None:
        """Serve the call. An invalid request ends it after the earlier responses, except those set aside."""
        # Go's client repeats a late renewal twice a second. At their full cost, the repeats would make it later still.
        self._requests.merges_repeats = True
        # Only a lone renewal starts as it arrives. The task reads a burst, at the pace of the scheduler.
        self._requests.offer(lambda request: not self._in_order and not self._unsent and self._try_start(request))
        try:
            await self._read()
            while self._in_order or self._unsent or (self._aside and self._error is None):
                await self._changed.wait()
            if self._error is not None:
                raise self._error
        finally:
            # Break the reference cycles, so that the call is freed immediately.
            self._requests.offer(lambda _: True)
            if self._drainer is not None:
                self._drainer.cancel()
            self._error = self._drainer = None
            self._drop_renewals()

    def _fail(self, error: Exception) -> None:
        self._error = error
        self._requests.stop()

    def _drop_renewals(self) -> None:
        for renewal in (*self._in_order, *self._aside.values()):
            renewal.ttl.cancel()
        self._in_order.clear()
        self._aside.clear()

    # Requests

    async def _read(self) -> None:
        try:
            async for request in self._requests:
                if not self._try_start(request, self._requests.repeats):
                    wanted = decode(rpc_pb2.LeaseKeepAliveRequest, request)
                    await self._authorize(wanted)
                    self._start(wanted, self._requests.repeats)
                while self._must_pause():
                    await self._changed.wait()
                if self._error is not None:
                    return
        except StatusError as error:
            self._error = self._error or error

    def _must_pause(self) -> bool:
        """Return whether the next request waits for responses. Those that arrive meanwhile are read as one burst."""
        if len(self._in_order) + self._unsent >= MAX_RENEWALS_IN_ORDER:
            return True
        return bool(self._in_order) and not self._requests.available()

    def _try_start(self, request: bytes, repeats: int = 1) -> bool:
        """Start a renewal, or end the call. Return False instead if the check of its permissions has to wait."""
        if self._error is not None:
            return True
        try:
            wanted = decode(rpc_pb2.LeaseKeepAliveRequest, request)
            if self._replica.state.auth.enabled:
                if not self._authenticated or self._has_many_keys(wanted.ID):
                    return False
                with self._reporting_refusal(wanted):
                    finish(self._replica.state.authorizer.check_renewal(self._known_caller(), wanted.ID))
            self._start(wanted, repeats)
        except Exception as error:
            self._fail(error)
        return True

    @contextlib.contextmanager
    def _reporting_refusal(self, wanted: rpc_pb2.LeaseKeepAliveRequest) -> Iterator[None]:
        try:
            yield
        except StatusError as error:
            self._context.report_request(wanted, error.code)
            raise

    def _has_many_keys(self, lease_id: int) -> bool:
        return len(self._replica.state.leases.keys_of(lease_id)) > BATCH_ITEMS

    async def _authorize(self, wanted: rpc_pb2.LeaseKeepAliveRequest) -> None:
        with self._reporting_refusal(wanted):
            if self._caught_up is None or self._caught_up.is_set():
                await self._check(
                    self._known_caller() if self._authenticated else await self._first_caller(), wanted.ID
                )
            else:
                await self._check_while_catching_up(wanted.ID)

    async def _check(self, who: Caller, lease_id: int) -> None:
        check = partial(self._replica.state.authorizer.check_renewal, who, lease_id)
        if self._has_many_keys(lease_id):
            await self._replica.scheduler.run_check(check)
        else:
            finish(check())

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

    async def _first_caller(self) -> Caller:
        """Authenticate the first renewal. The stream then outlives its token, but not its user or the permissions.

        Renewals before this member has caught up do not count as the first, because their token may have been revoked.
        """
        first = await authenticate(self._replica, self._context)
        if first.user:
            self._authenticated = True
            end_with_user(self._replica, self._context)
        return first

    def _known_caller(self) -> Caller:
        # Renewals count as uses of a simple token, so it stays valid for the client's other calls.
        self._replica.authenticator.token_user(self._context.metadata)
        return Caller(caller(self._context).user, self._replica.state.auth.revision)

    def _start(self, wanted: rpc_pb2.LeaseKeepAliveRequest, repeats: int) -> None:
        if self._error is not None:
            # An earlier renewal has failed while this one was checked.
            return
        for _ in range(repeats):
            self._context.report_request(wanted, Code.OK)
        lease_id, now = wanted.ID, self._loop.time()
        period_seconds = now - self._renewed_at if lease_id == self._lease_id else 0.0
        self._lease_id, self._renewed_at = lease_id, now
        # The header is encoded before the renewal, at a revision at which the lease existed.
        renewal = _Renewal(lease_id, self._replica.status.header() + int_field(_ID, lease_id), repeats)
        renewal.ttl = self._replica.leases.renew(lease_id, period_seconds, partial(self._deferred, renewal))
        self._in_order.append(renewal)
        renewal.ttl.add_done_callback(self._respond)

    # Responses

    def _respond(self, _: object = None) -> None:
        """Write the responses that are ready, and set overdue renewals aside."""
        in_order = self._in_order
        if not in_order:
            return
        try:
            while in_order and self._unsent < MAX_RENEWALS_IN_ORDER:
                if in_order[0].ttl.done():
                    self._answer_first()
                elif in_order[0].overdue:
                    self._set_aside(in_order.popleft())
                else:
                    break
        except Exception as error:
            self._drop_renewals()
            self._fail(error)
        if self._unsent and self._drainer is None:
            self._drainer = self._loop.create_task(self._drain())
        self._changed.wake()

    def _answer_first(self) -> None:
        """Write the responses to the first renewal, or raise its error."""
        renewal = self._in_order[0]
        count = min(renewal.requests, MAX_RENEWALS_IN_ORDER - self._unsent)
        renewal.requests -= count
        if not renewal.requests:
            self._in_order.popleft()
        response = renewal.start + int_field(_TTL, renewal.ttl.result())
        self._responses.write(response, count)
        self._unsent += count * self._responses.congested

    async def _drain(self) -> None:
        try:
            await self._responses.drain()
        except Exception as error:
            self._drop_renewals()
            self._fail(error)
        self._drainer, self._unsent = None, 0
        self._respond()
        self._changed.wake()

    # Renewals that need the log

    def _deferred(self, renewal: _Renewal) -> None:
        # The delays must not add up, so no renewal keeps its place once the log is known to be slow.
        self._loop.call_later(0 if self._aside else ORDER_SECONDS, self._mark_overdue, renewal)

    def _mark_overdue(self, renewal: _Renewal) -> None:
        renewal.overdue = True
        self._respond()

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
            self._respond()
