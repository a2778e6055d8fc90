"""Limits the memory that a client can occupy by requesting responses and not reading them."""

import asyncio
from collections.abc import Callable

from raftkv.transport.http import limits
from raftkv.transport.http.frames import ErrorCode
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.stream import Stream

UNREAD_STREAM_BYTES = 4 << 10
"""Overhead of a stream whose complete response waits for its client. It counts as in flight, like the data."""
MAX_UNREAD_ABOVE_LIMIT = 8
"""Maximum number of unread responses that a connection may add while the limit on bytes in flight is reached."""


class UnreadResponses:
    """The complete responses of one HTTP/2 connection that wait for the client to read them.

    A stream is reset if the client reads none of its response between two checks, `STALLED_RESPONSE_SECONDS` apart.

    Invariants:
    1. The timer runs whenever a response waits.
    2. A waiting stream has `UNREAD_STREAM_BYTES` in its `counted_bytes`. The connection releases them when it closes
       the stream, and calls `discard`.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, load: ServerLoad, reset: Callable[[Stream, ErrorCode], None]
    ) -> None:
        self._loop = loop
        self._load = load
        self._reset = reset
        self._unsent_bytes: dict[Stream, int | None] = {}
        """The waiting responses, and their unsent bytes when the timer was started; None for those added since."""
        self._above_limit: set[Stream] = set()
        """The waiting responses that count towards `MAX_UNREAD_ABOVE_LIMIT`."""
        self._timer: asyncio.TimerHandle | None = None

    def try_add(self, stream: Stream) -> bool:
        """Let a response wait. Return False if the limit on bytes in flight is reached, and too many already wait.

        A small response to a request that arrived below the limit may always wait, because it is likely to acknowledge
        a write.
        """
        load, size = self._load, stream.unsent_bytes
        if stream.above_limit or (
            size > UNREAD_STREAM_BYTES and load.memory.used_bytes - size >= load.memory.max_bytes
        ):
            if len(self._above_limit) >= MAX_UNREAD_ABOVE_LIMIT:
                return False
            self._above_limit.add(stream)
        stream.counted_bytes += UNREAD_STREAM_BYTES
        load.memory.reserve(UNREAD_STREAM_BYTES)
        # If the timer is already running, record no size yet. It may fire at once, and would reset this stream for
        # making no progress.
        self._watch(stream, size if self._timer is None else None)
        return True

    def discard(self, stream: Stream) -> None:
        """Forget a closed stream."""
        self._unsent_bytes.pop(stream, None)
        self._above_limit.discard(stream)

    def close(self) -> None:
        """Cancel the timer after the connection is lost."""
        if self._timer is not None:
            self._timer.cancel()

    def _watch(self, stream: Stream, unsent_bytes: int | None) -> None:
        self._unsent_bytes[stream] = unsent_bytes
        if self._timer is None:
            self._timer = self._loop.call_later(limits.STALLED_RESPONSE_SECONDS, self._check_progress)

    def _check_progress(self) -> None:
        self._timer = None
        waiting, self._unsent_bytes = self._unsent_bytes, {}
        for stream, before in waiting.items():
            if stream.unsent_bytes == before and stream.unsent:
                self._reset(stream, ErrorCode.CANCEL)
            elif stream.unsent:
                self._watch(stream, stream.unsent_bytes)
