"""Decide which endpoint a call goes to, how long it may take, and whether it may be sent again. Without I/O.

Each call uses one `Attempts`. The rules:

1. A request goes only to an endpoint that is ready: it has answered a probe since the last failure. Until a request is
   sent, it may go to any other endpoint. If none can be reached in time, the call fails with `NotConnected`.
2. A read that failed with UNAVAILABLE is sent again, to another endpoint if there is one, and at most once to each.
3. If there is another endpoint, a read moves on once when a quarter of its time has passed without a response, because
   the member may be frozen. The next attempt gets the remaining time, because the read may simply be slow.
4. A write is sent again only if it was certainly not proposed: the member has no leader, drains its clients, is a
   learner or is overloaded. In the first two cases, attempts continue until the call's time is up, since an election
   takes about a second. A read that meets a damaged store also moves on.
5. The next call begins at another endpoint if this one could not be reached, did not respond or refused in that way.
6. An endpoint that was left gets a new connection, because a balancer or a DNS name may lead to another member.
"""

import math
from collections import Counter
from collections.abc import Iterable

from raftkv import errors
from raftkv.client._core import causes
from raftkv.client.errors import ClientError, NotConnected, awaits_leader, classify, concerns_member
from raftkv.protocol.status import Code

PAUSE_SECONDS = 0.1
"""Pause before an operation is repeated at the same endpoint."""
FIRST_PROBE_SECONDS = 0.5
"""Time limit of a probe in the first round over several endpoints. It doubles with each round."""
MAX_ATTEMPT_TIMEOUT_SECONDS = 2.0
"""Maximum wait for the response to a read before another endpoint is tried (rule 3)."""
MAX_RESERVE_SECONDS = 1.0
"""Maximum time at the end of a call in which no attempt begins. A write that is cut off has an unknown outcome."""
RECONNECT_SECONDS = 0.5
"""Minimum average time between a client's new connections (rule 6). Without a quorum, all clients leave all members."""
FIRST_HANDSHAKE_SECONDS = 2.0
"""Time limit of the first attempt to replace a connection."""

_UNANSWERED = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


class Rotation:
    """The endpoints of a client, of which one is current. Threads may share it: a race costs at most an attempt."""

    def __init__(self, targets: Iterable[str]) -> None:
        self._given = self.targets = tuple(targets)
        self.current = self.targets[0]
        """The endpoint that the next call tries first."""
        self._ready: set[str] = set()
        self._answered: set[str] = set()
        """Targets whose current connection has answered. The others may be in a slow handshake, which must continue."""
        self._left: set[str] = set()
        self._replaced_at: dict[str, float] = {}
        self.reconnects = Counter[str]()
        """Number of connections that were given up, for each target."""

    def is_ready(self, target: str) -> bool:
        """Return whether `target` can be used without a probe."""
        return target in self._ready

    def responded(self, target: str) -> None:
        """Record that `target` has answered a probe."""
        self._ready.add(target)
        self._answered.add(target)

    def begin_reconnect(self, target: str, now: float) -> bool:
        """Return whether `target` must get a new connection before it is probed, and count that if so."""
        pause = RECONNECT_SECONDS * len(self.targets)
        if target not in self._left or now < self._replaced_at.get(target, -math.inf) + pause:
            return False
        for targets in (self._left, self._answered, self._ready):
            targets.discard(target)
        self._replaced_at[target] = now
        self.reconnects[target] += 1
        return True

    def handshake_seconds(self, target: str, longest: float, now: float) -> float:
        """Return the time limit of the next attempts to connect to `target`, up to `longest`.

        A balancer may pass a replacement to a frozen member, so the limit begins low. It doubles as time passes,
        because the link may only be slow.
        """
        seconds = FIRST_HANDSHAKE_SECONDS
        while seconds < min(longest, now - self._replaced_at.get(target, -math.inf)):
            seconds *= 2
        return min(seconds, longest)

    def doubt(self, target: str) -> None:
        """Require a new probe of `target`."""
        self._ready.discard(target)

    def leave(self, target: str) -> None:
        """Record a failure of `target`. If it is the current endpoint, advance to the next one and probe that first."""
        self._ready.discard(target)
        if target in self._answered:
            self._left.add(target)
        if self.current == target:
            targets = self.targets
            following = targets[(targets.index(target) + 1) % len(targets)] if target in targets else targets[0]
            self._ready.discard(following)
            self.current = following

    def learn(self, members: Iterable[str]) -> None:
        """Use the targets of the current members, besides those that were given."""
        self.targets = tuple(dict.fromkeys((*self._given, *members)))
        if self.current not in self.targets:
            self.leave(self.current)


class Attempts:
    """The attempts of one call. `now` is always the time in seconds on the same monotonic clock."""

    def __init__(
        self,
        rotation: Rotation,
        only: str | None = None,
        *,
        repeatable: bool,
        now: float,
        timeout: float,
        dial_timeout: float = math.inf,
    ) -> None:
        """Set the deadlines of a call.

        Args:
            rotation: the client's endpoints, shared by all its calls.
            only: the only endpoint to try; None: any in `rotation`.
            repeatable: whether a request without a response may be sent again.
            now: time at which the call begins.
            timeout: seconds for the whole call.
            dial_timeout: seconds for each search for an endpoint.
        """
        self._rotation = rotation
        self._only = only
        self._repeatable = repeatable
        self.deadline = now + timeout
        # Every call runs this, and a comparison is much cheaper than `min`.
        quarter = timeout / 4
        self._last_start = self.deadline - (quarter if quarter < MAX_RESERVE_SECONDS else MAX_RESERVE_SECONDS)
        self._dial_timeout = dial_timeout
        self._dial_until = self._last_start if dial_timeout >= timeout else min(self._last_start, now + dial_timeout)
        self._endpoints = 1 if only else len(rotation.targets)
        self._attempt_timeout = (
            min(quarter, MAX_ATTEMPT_TIMEOUT_SECONDS) if repeatable and self._endpoints > 1 else math.inf
        )
        self._failed_connects = 0
        self._failed_calls = 0
        self._causes: dict[str, str] = {}
        self._refusals: dict[str, ClientError] = {}
        self._pauses_left = timeout
        """Seconds left for pauses between attempts. This ends the call even if a test has frozen the clock."""

    @property
    def target(self) -> str:
        """The endpoint to try now."""
        return self._only or self._rotation.current

    def for_login(self, now: float) -> Attempts:
        """Return the attempts of the login that this call needs first. Any member may issue the token."""
        timeout = max(self.deadline - now, PAUSE_SECONDS)
        return Attempts(self._rotation, repeatable=True, now=now, timeout=timeout, dial_timeout=self._dial_timeout)

    def connect_seconds(self, now: float) -> float:
        """Return how long to wait for `target` to answer a probe."""
        left = max(0.0, self._dial_until - now)
        if self._endpoints == 1:
            return left
        rounds, tried = divmod(self._failed_connects, self._endpoints)
        return min(left / (self._endpoints - tried), FIRST_PROBE_SECONDS * (1 << min(rounds, 4)))

    def call_seconds(self, now: float) -> float:
        """Return how long the request may take once it is sent."""
        return max(0.0, min(self.deadline - now, self._attempt_timeout))

    def connect_failed(self, target: str, cause: str, now: float) -> float:
        """Record why `target` could not be reached. Return the seconds to wait before the next attempt.

        Raises:
            ClientError: the time to connect is up. This is the refusal of another member, or else `NotConnected`.
        """
        self._rotation.leave(target)
        self._failed_connects += 1
        # The last probes have almost no time, so their timeouts say less than an earlier error.
        if cause != causes.NO_RESPONSE or target not in self._causes:
            self._causes[target] = causes.combine(target, self._causes.get(target, ""), cause)
        if cause != causes.NO_RESPONSE:
            self._refusals.pop(target, None)
        if now >= self._dial_until or self._pauses_left <= 0:
            # Without a quorum, the error must not depend on which endpoint happens to be tried last.
            raise next(iter(self._refusals.values()), None) or NotConnected(self._causes)
        pause = 0.0 if self._failed_connects % self._endpoints else min(PAUSE_SECONDS, self._dial_until - now)
        self._pauses_left -= pause
        return pause

    def call_failed(self, target: str, code: Code, message: str, now: float) -> float:
        """Record how a request failed. Return the seconds to wait before it is sent again.

        Args:
            target: the endpoint that was tried.
            code, message: the status that gRPC reported.
            now: time of the failure.

        Raises:
            ClientError: it must not be sent again.
        """
        if causes.was_not_sent(code, message):
            return self.connect_failed(target, causes.explain(target, code, message), now)
        error = classify(code, causes.describe(target, code, message), repeatable=self._repeatable)
        if code in _UNANSWERED or concerns_member(error):
            self._rotation.leave(target)
        pause = None if self._only else self._pause(target, error)
        if pause is None or now + pause >= self._last_start or self._pauses_left <= 0:
            raise error
        self._pauses_left -= pause
        self._dial_until = min(self._last_start, now + self._dial_timeout)
        return pause

    def _pause(self, target: str, error: ClientError) -> float | None:
        """Return the seconds after which a request that failed may be sent again; None: never."""
        if concerns_member(error):
            again = target in self._refusals
            self._refusals[target] = error
            if any(map(awaits_leader, self._refusals.values())):
                return PAUSE_SECONDS
            return None if len(self._refusals) >= self._endpoints else PAUSE_SECONDS if again else 0.0
        if self._repeatable and isinstance(error, errors.LeaderChanged):
            return PAUSE_SECONDS
        if error.code is Code.DEADLINE_EXCEEDED:
            self._attempt_timeout = math.inf
        self._failed_calls += 1
        may_repeat = self._repeatable and error.code in _UNANSWERED and self._failed_calls < max(2, self._endpoints)
        return 0.0 if may_repeat else None
