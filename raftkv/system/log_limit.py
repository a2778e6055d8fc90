"""The rate limit for log lines that callers or retries can repeat."""

import logging
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Mapping
from functools import partial
lazy import asyncio

from raftkv.system.token_bucket import TokenBucket

BURST_LINES, LINES_PER_SECOND = 50, 0.1
"""Lines that one statement may write at once about one host, and the rate at which it may continue."""
TOTAL_BURST_LINES, TOTAL_LINES_PER_SECOND = 200, 1.0
"""The same for all hosts together. New hosts have a second allowance of this size."""
NEW_HOST_SECONDS = 600.0
"""Time without a line after which a host is new again."""
MAX_SOURCES = 1024
"""Maximum number of pairs of a statement and a host that a limit remembers."""
MAX_MESSAGE_CHARACTERS = 1000
"""Length at which messages are cut, because they may quote the caller."""
_EXPOSED = ("raftkv.transport.", "raftkv.server.gateway.", "raftkv.server.monitoring.", "raftkv.load.", "asyncio")
"""Prefixes of the loggers whose code runs for callers without credentials."""


def _now() -> float:
    try:
        return asyncio.get_running_loop().time()
    except RuntimeError:
        return time.monotonic()


class _Source:
    """The lines of one statement about one host."""

    def __init__(self) -> None:
        self.allowance = TokenBucket(BURST_LINES, LINES_PER_SECOND)
        self.logged_at = float("-inf")
        self.suppressed = 0


class LogLimit(logging.Filter):
    """Limits the lines of each statement about each host. The next line counts the suppressed ones.

    `log` works with any configuration of `logging`, and creates no record for a suppressed line. As the filter of a
    handler, it limits the other lines of `_EXPOSED` loggers, except at the level debug.
    """

    def __init__(self, repeat_seconds: float = 0.0, clock: Callable[[], float] = _now) -> None:
        """`log` ignores an unchanged line for `repeat_seconds`. The default clock is the event loop's."""
        super().__init__()
        self._repeat_seconds = repeat_seconds
        self._clock = clock
        self._sources: OrderedDict[object, _Source] = OrderedDict()
        """By statement and host, least recently seen first."""
        self._totals: dict[object, TokenBucket] = defaultdict(
            partial(TokenBucket, TOTAL_BURST_LINES, TOTAL_LINES_PER_SECOND)
        )
        self._held_until: dict[object, float] = {}
        """Time at which each recent line may be repeated."""

    def log(
        self,
        logger: logging.Logger,
        message: str,
        *args: object,
        remote: str = "",
        host: str = "",
        level: int = logging.WARNING,
        fields: Callable[[], Mapping[str, object]] = dict,
    ) -> None:
        """Log a line, if the limit allows it.

        Args:
            logger, message, args, level: as for `Logger.log`.
            remote: the host:port of the caller, which becomes a field.
            host: the host that the line is about, if there is no `remote`.
            fields: returns further fields. It is not called for a suppressed line.
        """
        now, host = self._clock(), host or remote.rpartition(":")[0]
        text = (message % args)[:MAX_MESSAGE_CHARACTERS] if args else message
        if now < self._held_until.get((text, host), now) or (counted := self._admit(message, host, now)) is None:
            return
        if self._repeat_seconds:
            self._held_until = {line: until for line, until in self._held_until.items() if until > now}
            self._held_until[text, host] = now + self._repeat_seconds
        named = {"remote": remote} if remote else {}
        logger.log(level, text, extra={"fields": {**named, **fields(), **counted}, "admitted": True}, stacklevel=2)

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether a record may be written, and add the count to it."""
        if record.levelno <= logging.DEBUG or hasattr(record, "admitted") or not record.name.startswith(_EXPOSED):
            return True
        # Compiled code has no frames, so only the format tells its statements apart. asyncio formats its messages
        # itself, so they differ each time.
        statement = record.pathname, record.lineno, "" if record.name == "asyncio" else record.msg
        # A line about a peer names it first, so that one peer cannot use up the lines of another.
        peer = str(next(iter(record.args or ()), "")) if record.name.startswith("raftkv.transport.peer") else ""
        counted = self._admit(statement, peer, record.created)
        if counted is None:
            return False
        record.msg, record.args = record.getMessage()[:MAX_MESSAGE_CHARACTERS], ()
        record.fields = {**getattr(record, "fields", {}), **counted}
        return True

    def _admit(self, statement: object, host: str, now: float) -> dict[str, int] | None:
        """Return the field that counts the suppressed lines, if any; None if this line is suppressed too."""
        # Threads may log at the same time, so no step relies on the key still being there.
        known = self._sources.pop((statement, host), None)
        source = self._sources[statement, host] = known or _Source()
        if len(self._sources) > MAX_SOURCES:
            self._sources.popitem(last=False)
        is_new = now - source.logged_at > NEW_HOST_SECONDS
        if not (source.allowance.take(now) and self._totals[statement, is_new].take(now)):
            source.suppressed += 1
            return None
        suppressed, source.suppressed, source.logged_at = source.suppressed, 0, now
        return {"suppressed": suppressed} if suppressed else {}
