"""Drains the clients of a member that cannot serve: refuses their calls, so that they repeat them on other members.

Only etcd's Go client and raftkv's client are known to do that. All others are left alone. See docs/decisions/0030.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import lru_cache, partial
from typing import NoReturn

from raftkv import errors
from raftkv.protocol.drain import DRAIN_MESSAGE, GO_RETRY_MESSAGE, USER_AGENT
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.availability import Outage
from raftkv.replica.driver.leadership import Leadership
from raftkv.server.api.local_calls import RANGE, RANGE_STREAM, STATUS, is_local
from raftkv.transport.grpc import Context, Response

logger = logging.getLogger(__name__)

WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
_RESUMED = (WATCH, KEEP_ALIVE)
_NOT_REPEATED_BY_GO = (RANGE_STREAM, "/etcdserverpb.Maintenance/Snapshot", "/v3electionpb.Election/Observe")

MAX_RETURNS = 8
"""Refusals of one call after which its Go client evidently has no better member."""
FIRST_PAUSE_SECONDS = 0.004
"""Delay of the second refusal of a call. It doubles with each further one, because the Go client stops after 100."""
CUT_OFF_PAUSE_SECONDS = 7.0
"""Longest delay at a member without a leader: the time for which etcd holds each attempt."""
MAX_PAUSE_SECONDS = 1.0
"""Longest delay for the other causes, with which the other members probably serve."""
QUORUM_SECONDS = 2.0
"""Time for which a Go call waits for a quorum at a member that does not drain."""
REMEMBERED_CALLS = 1 << 14
"""Number of calls whose refusals are counted."""

Refusal = Callable[[], Awaitable[NoReturn]]
"""A function that ends a drained call with its status, possibly after a delay."""


class ClientDrain:
    """Decides which calls a member drains. It outlives a replica."""

    def __init__(self) -> None:
        self.reason = ""
        """Why the member drains its clients; empty if it does not."""
        self.calls = 0
        """Number of refusals, for metrics."""
        self._outage: Outage | None = None
        self._logged = False
        self._changed = asyncio.Event()
        self._returns = lru_cache(REMEMBERED_CALLS)(lambda call: itertools.count())

    def begin(self, cause: Outage | str, *, quietly: bool = False) -> None:
        """Begin to drain clients, or change the cause: an outage, or the reason why the member serves no data.

        With `quietly`, neither the beginning nor the end is logged.
        """
        self._outage, self.reason = (cause, cause.value) if isinstance(cause, Outage) else (None, cause)
        self._end_pauses()
        if not quietly and not self._logged:
            logger.warning("draining clients to the other members, because %s", self.reason)
            self._logged = True

    def end(self, *, quietly: bool = False) -> None:
        """Drain no more clients, and log that unless `quietly`. Safe to call twice."""
        if self._logged and not quietly:
            logger.info("serving all clients again")
        self.reason, self._logged = "", False
        self._returns.cache_clear()
        self._end_pauses()

    def _end_pauses(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def ends_stream(self, path: str, context: Context) -> bool:
        """Return whether an open stream should end, because its client will resume it on another member."""
        return path in _RESUMED and not self._serves(path, b"") and resumes_streams(context)

    def refusal(self, path: str, request: bytes | AsyncIterator[bytes], context: Context) -> Refusal | None:
        """Return the refusal of a call whose handler has not started; None if the call is not drained."""
        if self._serves(path, request if isinstance(request, bytes) else b""):
            return None
        return self.redirect(path, request, context, self.reason, may_serve=True)

    def redirect(
        self,
        path: str,
        request: bytes | AsyncIterator[bytes],
        context: Context,
        reason: str,
        *,
        leaderless: bool = False,
        may_serve: bool = False,
    ) -> Refusal | None:
        """Return the refusal of a call that this member cannot serve now; None if its client would not repeat it.

        Args:
            path, request, context: the call, whose handler has not started.
            reason: why it cannot be served.
            leaderless: whether the lack of a leader is the cause.
            may_serve: whether a Go stream that keeps returning can be served after all. It must not wait instead,
                because it has no deadline, and would never try another member again.
        """
        message, advice = request if isinstance(request, bytes) else b"", f"{DRAIN_MESSAGE}, because {reason}"
        if _is_own_client(context):
            no_leader = (leaderless or self._outage is Outage.CUT_OFF) and not is_local(path, message)
            return partial(self._refuse, errors.NoLeader.TEXT if no_leader else advice, 0)
        if _is_go_client(context) and path not in _NOT_REPEATED_BY_GO:
            return self._go_refusal(path, message, context, advice, may_serve)
        return None

    def _serves(self, path: str, message: bytes) -> bool:
        if not self.reason:
            return True
        if self._outage is None:
            # Status asks about this particular member, so its caller should get this member's answer.
            return path == STATUS
        if path == KEEP_ALIVE:
            # Renewals need the leader, but not this member's disk or log.
            return self._outage in (Outage.STALLED, Outage.NO_ROOM, Outage.BEHIND)
        if path == WATCH and self._outage is Outage.BEHIND:
            # Events are late here, but complete. The other members may already have compacted them.
            return True
        return is_local(path, message)

    def _go_refusal(self, path: str, message: bytes, context: Context, advice: str, may_serve: bool) -> Refusal | None:
        # The attempts of a call share its deadline, unlike most other calls with the same message.
        returns = next(self._returns(hash((context.peer, path, message, int(context.deadline or 0)))))
        if path in _RESUMED:
            # Serve a stream that keeps returning, as etcd would. The next stream of its connection is counted anew.
            # The Go client resumes streams without limit, so their pauses can stay short.
            returns %= MAX_RETURNS + 1
            if may_serve and returns == MAX_RETURNS:
                return None
        elif returns >= MAX_RETURNS and self._outage is Outage.CUT_OFF and requires_leader(context):
            return partial(self._refuse, errors.NoLeader.TEXT, 0)
        # The client repeats these after any UNAVAILABLE, so their error can give the reason.
        text = advice if path in (RANGE, *_RESUMED) else GO_RETRY_MESSAGE
        return partial(self._refuse, text, self._pause_seconds(returns, context) if returns else 0)

    def _pause_seconds(self, returns: int, context: Context) -> float:
        longest = CUT_OFF_PAUSE_SECONDS if self._outage is Outage.CUT_OFF else MAX_PAUSE_SECONDS
        if context.deadline is not None:
            # Leave time for other members: this may be a new call that only equals the earlier ones.
            longest = min(longest, (context.deadline - asyncio.get_running_loop().time()) / 10)
        return min(FIRST_PAUSE_SECONDS * (1 << min(returns - 1, 16)), max(longest, FIRST_PAUSE_SECONDS))

    async def _refuse(self, text: str, seconds: float) -> NoReturn:
        self.calls += 1
        if seconds:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._changed.wait()
        raise StatusError(Code.UNAVAILABLE, text)


def awaits_quorum(path: str, message: bytes, context: Context) -> bool:
    """Return whether a unary call at a member whose leader is unknown or in doubt should go through `with_quorum`."""
    return _is_go_client(context) and not requires_leader(context) and not is_local(path, message)


async def with_quorum(leadership: Leadership, start: Callable[[], Awaitable[Response]]) -> Response:
    """Start a call once there is a leader with a quorum. If it timed out as a proposal, its client could not repeat it.

    Raises:
        StatusError: there is no such leader in time. The Go client repeats the call.
    """
    try:
        async with asyncio.timeout(QUORUM_SECONDS):
            await leadership.wait_for_quorum()
    except TimeoutError:
        raise StatusError(Code.UNAVAILABLE, GO_RETRY_MESSAGE) from None
    return await start()


def requires_leader(context: Context) -> bool:
    """Return whether the call asks to fail if this member has no leader (`hasleader: true`)."""
    return context.metadata.get("hasleader") == "true"


def resumes_streams(context: Context) -> bool:
    """Return whether the caller is known to resume a watch or keep-alive stream that has ended."""
    return _is_own_client(context) or _is_go_client(context)


def _is_own_client(context: Context) -> bool:
    return str(context.metadata.get("user-agent")).startswith(USER_AGENT)


def _is_go_client(context: Context) -> bool:
    # The interceptor that repeats calls also adds the version, so a program with plain grpc-go does not match.
    return "client-api-version" in context.metadata and "grpc-go/" in str(context.metadata.get("user-agent"))
