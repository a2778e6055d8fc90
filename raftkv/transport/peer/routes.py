"""Which addresses to connect to for a host name: those from DNS, or the one that its member claims.

A claim (`raftkv.transport.peer.claims`) only bridges the time for which DNS is out of date (docs/decisions/0041). It is
used while nothing accepts connections at the other known addresses of the name. Once something does, that claim is
refused for good. A paused member keeps its address too, because its kernel accepts connections.

Members pass claims on, because two members that were both replaced cannot call each other.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Awaitable, Collection, Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from raftkv.transport.http.asgi import ASGIApp, Receive, Scope, Send
from raftkv.transport.http.stream import Stream
from raftkv.transport.peer import claims
from raftkv.transport.peer.claims import Claim
from raftkv.transport.peer.resolver import Resolver

logger = logging.getLogger(__name__)

HEAD_START_SECONDS = 0.2
"""Time in which another address of a name can accept a connection before a claim is first used."""
RECHECK_SECONDS = 1.0
"""Interval at which the name is looked up and its other addresses are tried again, until the claim expires."""
MAX_CLAIMS = 256
"""Number of stored claims at which those for hosts that this member has never called are dropped."""

_HEADER = claims.HEADER.encode()

Target = tuple[str, int]
"""The host and the port of a peer URL."""


class Connection(Protocol):
    """What `Routes` needs of a connection."""

    @property
    def over(self) -> "asyncio.Future[None]":
        """Completes when the connection has been closed."""

    def abort(self, reason: str) -> None:
        """Close the connection, and fail its calls with this reason."""


@dataclass
class _Link:
    """The destination of a connection."""

    target: Target
    address: str
    limit: asyncio.Timeout | None
    """The time limit of the attempt to connect; None once it has succeeded."""


@dataclass
class _Check:
    """A claim, and what this member has found out about it."""

    claim: Claim
    former: Collection[str]
    """The addresses that were in use under the previous claim."""
    task: asyncio.Task[None] | None = None
    decided: asyncio.Event = field(default_factory=asyncio.Event)
    route: Sequence[str] = ()
    """The addresses to connect to. Empty before the first decision, and after the claim has ended."""
    confirmed: bool = False
    """Whether the last lookup of the name included the claimed address."""


class Routes:
    """Chooses the addresses for all connections of one member, and closes those that lead to a former address.

    Invariants:
    1. A connection to an address that only a claim names is closed when that claim ends.
    2. A claim causes a lookup or a connection only if this member connects to its host and port anyway.
    """

    def __init__(self, own: Sequence[Claim] = ()) -> None:
        """`own` are the claims of this member. Call `close` if any claim may have been noted."""
        self._own = own
        self._resolver = Resolver()
        self._checks: dict[Target, _Check] = {}
        self._links: dict[Connection, _Link] = {}
        self._wanted: set[Target] = set()
        """The targets that this member has tried to connect to."""
        self._closed = False

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the headers for the first call of a connection: this member's claims, and those that it passes on."""
        passed_on = (check.claim for check in self._checks.values() if check.task and not check.task.done())
        current = [claim for claim in (*self._own, *passed_on) if claim.is_current()]
        return ((claims.HEADER, claims.encode(current)),) if current else ()

    def note(self, claim: Claim) -> None:
        """Consider a claim that a caller has made or passed on."""
        if self._closed or not claim.is_current():
            return
        if any(
            own.port == claim.port and (own.host == claim.host or own.address == claim.address) for own in self._own
        ):
            return
        previous = self._checks.get(claim.target)
        if previous is None and len(self._checks) >= MAX_CLAIMS:
            self._checks = {target: check for target, check in self._checks.items() if target in self._wanted}
        if previous is not None and previous.claim.started >= claim.started:
            return
        self._checks[claim.target] = _Check(claim, (previous.route or previous.former) if previous else ())
        if previous is not None:
            self._end(previous, f"a member that started later claims the address {claim.address}")
        if claim.target in self._wanted:
            self._begin(self._checks[claim.target])

    async def addresses(self, host: str, port: int) -> Sequence[str]:
        """Return the addresses to try for a peer URL, at least one. Errors are those of `Resolver.addresses`."""
        self._wanted.add((host, port))
        while (check := self._checks.get((host, port))) is not None and not check.decided.is_set():
            self._begin(check)
            await check.decided.wait()
        return check.route if check is not None and check.route else await self._resolver.addresses(host)

    async def attempt(
        self, connection: Connection, target: Target, address: str, opening: Awaitable[object], seconds: float
    ) -> None:
        """Wait for a connection to open, and abort it, now or later, if its member turns out to be elsewhere.

        Args:
            connection: the connection, which the caller closes in any case.
            target: the host and the port of the URL.
            address: the IP address that is tried.
            opening: connects to that address.
            seconds: the time limit.

        Raises:
            TimeoutError: the time has passed, or the connection was aborted. Errors of `opening` are passed on.
        """
        connection.over.add_done_callback(lambda _: self._links.pop(connection, None))
        async with asyncio.timeout(seconds) as limit:
            link = self._links[connection] = _Link(target, address, limit)
            try:
                await opening
            except BaseException:
                self._links.pop(connection, None)
                raise
            link.limit = None

    async def close(self) -> None:
        """Stop checking claims."""
        self._closed = True
        for check in self._checks.values():
            self._end(check, "closed here")
        await asyncio.gather(*(check.task for check in self._checks.values() if check.task), return_exceptions=True)

    def _begin(self, check: _Check) -> None:
        if check.task is None:
            check.task = asyncio.create_task(self._keep_checking(check))

    def _end(self, check: _Check, reason: str) -> None:
        """Stop using a claim."""
        if check.route and not check.confirmed:
            self._abort(check.claim.target, check.route, reason)
        check.route = ()
        check.decided.set()
        if check.task is not None:
            check.task.cancel()

    async def _keep_checking(self, check: _Check) -> None:
        claim = check.claim
        reason = f"DNS has not confirmed the address {claim.address} within {claims.CLAIM_SECONDS:g} s"
        try:
            while claim.is_current():
                if rival := await self._check_once(check):
                    reason = f"{rival} accepts connections, so the claimed address {claim.address} is not used"
                    logger.info("%s:%d: %s", claim.host, claim.port, reason)
                    break
        finally:
            self._end(check, reason)

    async def _check_once(self, check: _Check) -> str | None:
        """Use a claim for `RECHECK_SECONDS`, unless another address of the name accepts. Return that address."""
        claim = check.claim
        try:
            resolved = await self._resolver.addresses(claim.host)
        except (OSError, UnicodeError):
            resolved = []
        route = resolved if claim.address in resolved else [claim.address]
        rivals = {*resolved, *check.former, *self._connected(claim.target)} - {*route, *self._reused(claim)}
        with contextlib.ExitStack() as stack:
            try:
                probes = {address: stack.enter_context(_probe(address, claim.port)) for address in sorted(rivals)}
            except OSError:
                # No socket is available, so the other address cannot be ruled out.
                return min(rivals)
            if probes:
                await asyncio.sleep(HEAD_START_SECONDS)
            if rival := _accepted(probes):
                return rival
            if route != check.route and claim.address not in resolved:
                answer = ", ".join(resolved) or "no address"
                logger.info("%s claims the address %s; using it while DNS gives %s", claim.host, claim.address, answer)
            check.route, check.confirmed = route, claim.address in resolved
            check.decided.set()
            # Leave an address that has appeared during the head start to the next check, which tries it first.
            self._abort(claim.target, (rivals | self._reused(claim)) - {*route}, f"it has moved to {claim.address}")
            await asyncio.sleep(RECHECK_SECONDS)
            return _accepted(probes)

    def _connected(self, target: Target) -> set[str]:
        return {link.address for link in self._links.values() if link.target == target}

    def _reused(self, claim: Claim) -> set[str]:
        """Return the addresses that other members claim. A new pod often gets the former address of another one."""
        known = (*self._own, *(check.claim for check in self._checks.values() if check.task and not check.task.done()))
        return {other.address for other in known if other.port == claim.port and other.host != claim.host}

    def _abort(self, target: Target, addresses: Collection[str], reason: str) -> None:
        for connection, link in list(self._links.items()):
            if link.target == target and link.address in addresses:
                connection.abort(reason)
                if link.limit is not None and not link.limit.expired():
                    link.limit.reschedule(0)


def _probe(address: str, port: int) -> socket.socket:
    """Begin to connect. The kernel completes the handshake, so a busy event loop cannot miss a member that runs."""
    probe = socket.socket(claims.family(address))
    probe.setblocking(False)
    with contextlib.suppress(OSError):
        probe.connect((address, port))
    return probe


def _accepted(probes: dict[str, socket.socket]) -> str | None:
    for address, probe in probes.items():
        with contextlib.suppress(OSError):
            probe.getpeername()
            return address
    return None


class NotingClaims:
    """An ASGI application that passes the claims of every request to `Routes`, and the request to another application.

    Only TLS restricts the callers: a member that has lost its data has no IDs, and must be reached to get them.
    """

    def __init__(self, app: ASGIApp, routes: Routes) -> None:
        self._app = app
        self._routes = routes
        self._try_inline = getattr(app, "try_inline", lambda _: False)
        self.stop_streams = getattr(app, "stop_streams", lambda: None)

    def try_inline(self, request: Stream) -> bool:
        """Start a unary call without a task, as `App.try_inline` does."""
        self._note(request.scope["headers"])
        return bool(self._try_inline(request))

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Coroutine[Any, Any, None]:
        self._note(scope["headers"])
        return self._app(scope, receive, send)

    def _note(self, headers: Iterable[tuple[bytes, bytes]]) -> None:
        for name, value in headers:
            if name == _HEADER:
                for claim in claims.decode(value)[:MAX_CLAIMS]:
                    self._routes.note(claim)
