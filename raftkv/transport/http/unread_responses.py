"""The timeout of responses that a client has requested and does not read."""

import asyncio
from collections.abc import Callable

from raftkv.transport.http import limits
from raftkv.transport.http.frames import ErrorCode
from raftkv.transport.http.stream import Stream

UNREAD_STREAM_BYTES = 4 << 10
"""Overhead of a stream whose complete response waits for its client. It counts as in flight, like the data."""


class UnreadResponses:
    """The complete responses of one HTTP/2 connection that wait for the client to read them.

    A stream is reset if the client reads none of its response between two checks, `STALLED_RESPONSE_SECONDS` apart.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, reset: Callable[[Stream, ErrorCode], None]) -> None:
        self._loop = loop
        self._reset = reset
        self._unsent_bytes: dict[Stream, int | None] = {}
        """The waiting responses, and their unsent bytes when the timer was started; None for those added since."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, stream: Stream) -> None:
        """Watch a response until `discard`."""
        # If the timer is already running, record no size yet. It may fire at once, and would reset this stream for
        # making no progress.
        self._watch(stream, stream.unsent_bytes if self._timer is None else None)

    def discard(self, stream: Stream) -> None:
        """Forget a closed stream."""
        self._unsent_bytes.pop(stream, None)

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
