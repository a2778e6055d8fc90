"""Drains the clients of a member that cannot serve: refuses their calls, so that they repeat them on other members.

Only etcd's Go client and raftkv's client are known to do that. The calls of all others are left alone, and a stream
ends only if it requires a leader. See docs/design.md#draining.

The Go client needs more care:

- It gives up after 100 attempts, so only the first refusal is immediate, and the pauses then double up to 7 s. It logs
  a warning for each. Identical calls without a deadline count as attempts of one, so repeating them leads to long
  pauses.
- After eight attempts at a member that is cut off, a call that requires a leader gets `no leader`.
- A write that has been proposed cannot be repeated. So even before the drain, its calls wait while there is no sign of
  a quorum, and are refused after 2 s. Calls that require a leader do not wait.
- It repeats a write that gets DEADLINE_EXCEEDED before its own deadline, as from a member with a faster clock. So a
  member leaves it to that client to cancel a write at the deadline.
- It repeats neither RangeStream nor Observe, so they are not drained.

A member that does not serve yet refuses both clients too, unless it is the sole voter. After five minutes of attempts
there, a Go call waits instead. A member that waits to be added or is superseded never lets a call wait, and refuses
unary calls without a pause, because a proxy may keep sending it the calls of a healthy cluster.

Plain watches are not ended: a member cannot tell whether the others are better off, and the Go client may resume at a
frozen one, or repeat an old event. GOAWAY would affect all clients of a connection, and gRPC repeats an excluded call
only once.
"""

import asyncio
import contextlib
import itertools
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import lru_cache, partial
from typing import NoReturn

from raftkv import errors
from raftkv.protocol.drain import DRAIN_MESSAGE, GO_RETRY_MESSAGE, USER_AGENT
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.availability import Outage
from raftkv.replica.driver.leadership import Leadership
from raftkv.server.rpcs import RANGE, RPCS, STATUS, WATCH, Retry, is_local
from raftkv.transport.grpc import Context, Response

logger = logging.getLogger(__name__)

MAX_RETURNS = 8
"""Refusals of one call after which its Go client evidently has no better member."""
FIRST_PAUSE_SECONDS = 0.004
"""Delay of the second refusal of a call. It doubles with each further one, because the Go client stops after 100."""
MAX_PAUSE_SECONDS = 7.0
"""Longest delay of a refusal: the time for which etcd holds each attempt."""
PAUSES_PER_DEADLINE = 20
"""Ratio of a call's remaining time to its longest delay. Its attempts then last until about its deadline."""
STREAM_PAUSE_SECONDS = 0.25
"""Delay of the refusal of a watch or keep-alive stream, which the Go client would open again at once, without limit."""
HOLD_AFTER_SECONDS = 300.0
"""Time of attempts after which a Go call waits for a member that starts, as at etcd, before they run out."""
HOLD_AFTER_RETURNS = 32
"""Refusals that must also have preceded such a wait. Fewer in that time come from separate calls that look alike."""
QUORUM_SECONDS = 2.0
"""Time for which a Go call waits for a quorum at a member that does not drain."""
REMEMBERED_CALLS = 1 << 14
"""Number of calls whose refusals are counted."""

type Refusal = Callable[[], Awaitable[NoReturn]]
"""A function that ends a drained call with its status, possibly after a delay."""


class Drained(StatusError):
    """The refusal of an attempt that its client repeats on another member."""


class ClientDrain:
    """Decides which calls a member drains. It outlives a replica."""

    def __init__(self) -> None:
        self.outage: Outage | None = None
        """Why the member drains its clients although it has its data."""
        self.calls = 0
        """Number of refusals, for metrics."""
        self._logged = self._has_data = False
        self._changed = asyncio.Event()
        self._returns = lru_cache(REMEMBERED_CALLS)(lambda _: (itertools.count(), asyncio.get_running_loop().time()))

    def follow(self, outage: Outage | None, *, has_data: bool = True) -> None:
        """Adapt to a change of the member's state. Without its data, a member only calls `redirect`."""
        outage = outage if has_data else None
        if (outage, has_data) == (self.outage, self._has_data):
            return
        self.outage, self._has_data = outage, has_data
        if has_data and bool(outage) != self._logged:
            self._logged = not self._logged
            if outage:
                logger.warning("draining clients to the other members, because %s", outage.value)
            else:
                logger.info("serving all clients again")
        self._returns.cache_clear()
        self._changed.set()
        self._changed = asyncio.Event()

    def ends_stream(self, path: str, context: Context) -> bool:
        """Return whether a stream has asked for `no leader`, and gets it although the member may know one."""
        return path == WATCH and self.outage in (Outage.STALLED, Outage.NO_ROOM) and requires_leader(context)

    def refusal(self, path: str, request: bytes | AsyncIterator[bytes], context: Context) -> Refusal | None:
        """Return the refusal of a call whose handler has not started; None if the call is not drained."""
        # Status asks about this particular member, so its caller should get this member's answer.
        if self.outage is None or path == STATUS:
            return None
        if self.outage is not Outage.AUDIT_LOG:
            if RPCS[path].go_retry is Retry.RESUME:
                ends = requires_leader(context) if self.outage is Outage.CUT_OFF else self.ends_stream(path, context)
                return partial(self._refuse, errors.NoLeader.TEXT, 0) if ends else None
            if is_local(path, request if isinstance(request, bytes) else b""):
                return None
        return self.redirect(path, request, context, self.outage.value)

    def redirect(
        self,
        path: str,
        request: bytes | AsyncIterator[bytes],
        context: Context,
        reason: str,
        leaderless: bool = False,
        may_wait: bool = False,
    ) -> Refusal | None:
        """Return the refusal of a call that this member cannot serve now; None if its client would not repeat it.

        Args:
            path, request, context: the call, whose handler has not started.
            reason: why it cannot be served.
            leaderless: whether the lack of a leader is the cause.
            may_wait: whether the call waits until the member serves, if it is not refused.
        """
        message, advice = request if isinstance(request, bytes) else b"", f"{DRAIN_MESSAGE}, because {reason}"
        is_cut_off = self.outage is Outage.CUT_OFF
        if is_own_client(context):
            no_leader = (leaderless or is_cut_off) and not is_local(path, message)
            return partial(self._refuse, errors.NoLeader.TEXT if no_leader else advice, 0)
        if not _is_go_client(context) or RPCS[path].go_retry is Retry.NEVER:
            return None
        if RPCS[path].go_retry is Retry.RESUME:
            return partial(self._refuse, advice, STREAM_PAUSE_SECONDS)
        # The attempts of a call share its deadline, but not its address: a proxy may open a connection for each.
        attempts, began = self._returns(hash((path, message, int(context.deadline or 0))))
        returns, now = next(attempts), asyncio.get_running_loop().time()
        if returns >= MAX_RETURNS and is_cut_off and requires_leader(context):
            return partial(self._refuse, errors.NoLeader.TEXT, 0)
        if may_wait and returns > HOLD_AFTER_RETURNS and now - began > HOLD_AFTER_SECONDS:
            return None
        if not (may_wait or self.outage):
            # Only an operator ends this state, so pauses would delay identical calls for as long as the member runs.
            returns = 0
        # The client repeats a read after any UNAVAILABLE, so its error can give the reason.
        text = advice if path == RANGE else GO_RETRY_MESSAGE
        return partial(self._refuse, text, _pause_seconds(returns, (context.deadline or math.inf) - now))

    async def _refuse(self, text: str, seconds: float) -> NoReturn:
        self.calls += 1
        if seconds:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._changed.wait()
        raise Drained(Code.UNAVAILABLE, text)


def _pause_seconds(returns: int, left_seconds: float) -> float:
    """Return the delay of the refusal of a call that has been refused `returns` times before."""
    longest = min(MAX_PAUSE_SECONDS, left_seconds / PAUSES_PER_DEADLINE)
    return min(FIRST_PAUSE_SECONDS * (1 << min(returns - 1, 16)), longest) if returns else 0.0


def awaits_quorum(path: str, message: bytes, context: Context) -> bool:
    """Return whether a unary call at a member whose leader is unknown or in doubt should go through `with_quorum`."""
    return _is_go_client(context) and not requires_leader(context) and not is_local(path, message)


async def with_quorum(leadership: Leadership, start: Callable[[], Awaitable[Response]]) -> Response:
    """Start a call once there is a leader with a quorum. If it timed out as a proposal, its client could not repeat it.

    Raises:
        Drained: there is no such leader in time. The Go client repeats the call.
    """
    try:
        async with asyncio.timeout(QUORUM_SECONDS):
            await leadership.wait_for_quorum()
    except TimeoutError:
        raise Drained(Code.UNAVAILABLE, GO_RETRY_MESSAGE) from None
    return await start()


def requires_leader(context: Context) -> bool:
    """Return whether the call asks to fail if this member has no leader (`hasleader: true`)."""
    return context.metadata.get("hasleader") == "true"


def resumes_streams(context: Context) -> bool:
    """Return whether the caller is known to resume a watch or keep-alive stream that has ended."""
    return is_own_client(context) or _is_go_client(context)


def is_own_client(context: Context) -> bool:
    """Return whether the caller is raftkv's client."""
    return str(context.metadata.get("user-agent")).startswith(USER_AGENT)


def _is_go_client(context: Context) -> bool:
    # The interceptor that repeats calls also adds the version, so a program with plain grpc-go does not match.
    return "client-api-version" in context.metadata and "grpc-go/" in str(context.metadata.get("user-agent"))
