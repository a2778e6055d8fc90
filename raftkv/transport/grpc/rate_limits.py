"""Rate limits per user and method, enforced with token buckets."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raftkv.transport.grpc.inflight import CALL_BYTES

EVERY = "*"
MAX_BUCKETS = 10_000
"""Maximum number of buckets. Above it, full buckets are removed first, because a missing bucket counts as full. Then
the oldest are removed."""
MAX_WAITING_BYTES = 64 << 20
"""Memory of all calls that wait for their tokens, above which no further one may wait."""


@dataclass(frozen=True, slots=True)
class Rate:
    """A rule: calls per second, and the size of a burst. `user` and `method` may be `EVERY`."""

    user: str
    method: str
    per_second: float
    burst: float


def parse_rate(text: str) -> Rate:
    """Parse `USER[/METHOD]=RATE[:BURST]`. `*` as the user means each user separately, `*` as the method all together.

    Raises:
        ValueError: the text is malformed.
    """
    subject, equals, numbers = text.rpartition("=")
    user, slash, method = subject.rpartition("/")
    if not slash:
        user, method = subject, EVERY
    rate, colon, burst = numbers.partition(":")
    try:
        per_second = float(rate)
        most = float(burst) if colon else max(per_second, 1.0)
    except ValueError:
        per_second = most = 0.0
    if not (equals and user and method and 0 < per_second < float("inf") and 1 <= most < float("inf")):
        raise ValueError(
            f"{text!r} is not of the form USER[/METHOD]=RATE[:BURST], for example *=500, ann/Put=10 or ann/*=50:200 "
            "(calls per second; the burst is at least 1)"
        )
    return Rate(user, method, per_second, most)


class RateExceeded(Exception):
    """A call exceeds a rate limit."""

    def __init__(self, rate: Rate, seconds: float) -> None:
        """`seconds` is the time until the next call is allowed."""
        super().__init__(rate, seconds)
        self.rate = rate
        self.seconds = seconds


class RateLimiter:
    """Enforces rate limits.

    A call is subject to up to two rules: one for its method and one for all methods. A rule for the user takes
    precedence over the same rule for `EVERY` user. Methods in `separate` are only subject to rules that name them.
    """

    def __init__(self, rates: Iterable[Rate], clock: Callable[[], float], separate: Iterable[str] = ()) -> None:
        """`clock` returns seconds. Of two rules for the same user and method, the last one applies."""
        self._rates = {(rate.user, rate.method): rate for rate in rates}
        self._clock = clock
        self._separate = frozenset(separate)
        self._buckets: dict[tuple[Rate, str], tuple[float, float]] = {}
        """Token buckets by rule and caller: the number of tokens at the last call, and its time. The number is
        negative while calls wait, because they have taken their tokens in advance."""
        self._waiting_bytes = 0

    def applies_to(self, method: str) -> bool:
        """Return whether any rule limits this method, for any user."""
        return any(named == method or (named == EVERY and method not in self._separate) for _, named in self._rates)

    def acquire(self, user: str, who: str, method: str, max_wait_seconds: float = 0.0) -> float:
        """Count a call, and return the seconds for which it must `wait` first.

        Args:
            user: selects the rules; empty if the caller has no name.
            who: identifies the caller. Each has its own buckets.
            method: the name of the method.
            max_wait_seconds: the longest wait that the call accepts.

        Raises:
            RateExceeded: the call would have to wait for longer, or too many calls wait. It is not counted.
        """
        if self._waiting_bytes >= MAX_WAITING_BYTES:
            max_wait_seconds = 0.0
        now, seconds = self._clock(), 0.0
        used = {}
        for name in (method,) if method in self._separate else (method, EVERY):
            rate = self._rates.get((user, name)) or self._rates.get((EVERY, name))
            if rate is not None:
                tokens = self._tokens(rate, who, now)
                seconds = max(seconds, (1 - tokens) / rate.per_second)
                if seconds > max(max_wait_seconds, 0.0):
                    raise RateExceeded(rate, seconds)
                used[rate, who] = tokens - 1, now
        self._buckets.update(used)
        if len(self._buckets) > MAX_BUCKETS:
            self._remove_buckets(now)
        return seconds

    async def wait(self, seconds: float, request_bytes: int) -> None:
        """Wait for the time that `acquire` has returned, and count the call's memory meanwhile."""
        self._waiting_bytes += CALL_BYTES + request_bytes
        try:
            await asyncio.sleep(seconds)
        finally:
            self._waiting_bytes -= CALL_BYTES + request_bytes

    def _tokens(self, rate: Rate, who: str, now: float) -> float:
        tokens, when = self._buckets.get((rate, who), (rate.burst, now))
        return min(rate.burst, tokens + (now - when) * rate.per_second)

    def _remove_buckets(self, now: float) -> None:
        for rate, who in list(self._buckets):
            if self._tokens(rate, who, now) >= rate.burst:
                del self._buckets[rate, who]
        for key in list(self._buckets)[: max(0, len(self._buckets) - MAX_BUCKETS // 2)]:
            del self._buckets[key]
