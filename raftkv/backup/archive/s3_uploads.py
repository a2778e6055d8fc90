"""Telling a slow upload from a dead one. obstore shows no progress, and sending does not reset its read timeout.

So a long upload has no read timeout, and ends in one of three ways instead:
- The server does not answer an empty upload, which is sent at intervals. A read would miss a server whose writes hang.
- TCP cannot deliver for 30 s. obstore's HTTP client sets TCP_USER_TIMEOUT on Linux, and keepalives everywhere.
- It takes far longer than its size explains. This is for a server that answers everything else.
"""

import asyncio
import time
from collections.abc import Callable

lazy from obstore.store import S3Store

from raftkv.backup.archive.s3_errors import response_of

SLOWEST_BYTES_PER_SECOND = 16_000
"""Lowest rate of a transfer that must succeed: that of a link of 1 Mbit/s, shared by eight."""
SLOWDOWN = 8
"""Factor by which an upload may be slower than the last one."""
MEASURED_BYTES = 1 << 20
"""Minimum size of an upload whose duration shows the rate of the link."""


class LongUploads:
    """Sends the objects that may take longer than the read timeout. Several threads may use it at once."""

    def __init__(self, silence_seconds: float) -> None:
        self.min_bytes = SLOWEST_BYTES_PER_SECOND * silence_seconds / 4
        """Size from which an upload counts as long."""
        self._silence_seconds = silence_seconds
        self._rate: float = SLOWEST_BYTES_PER_SECOND
        """Lowest rate that is expected of the next upload (bytes per second)."""

    def put(self, store: S3Store, name: str, data: bytes, ping: Callable[[], None]) -> None:
        """Upload an object. Blocks, and raises TimeoutError or obstore's errors.

        Args:
            store: a client that has no read timeout.
            ping: sends the empty upload, with a read timeout of `silence_seconds`.
        """
        started = time.monotonic()
        try:
            # Only obstore's asynchronous calls can be cancelled.
            asyncio.run(self._put(store, name, data, ping))
        except TimeoutError:
            self._rate = SLOWEST_BYTES_PER_SECOND
            raise
        if len(data) >= MEASURED_BYTES:
            seconds = max(time.monotonic() - started, 0.001)
            self._rate = max(len(data) / seconds / SLOWDOWN, SLOWEST_BYTES_PER_SECOND)

    async def _put(self, store: S3Store, name: str, data: bytes, ping: Callable[[], None]) -> None:
        seconds = self._silence_seconds + len(data) / self._rate
        until = time.monotonic() + seconds
        # `asyncio.run` cancels it if it has not ended.
        upload = asyncio.create_task(store.put_async(name, data, use_multipart=False))
        while True:
            await asyncio.wait([upload], timeout=min(self._silence_seconds / 3, until - time.monotonic()))
            if upload.done():
                upload.result()
                return
            if time.monotonic() >= until:
                raise TimeoutError(f"the server has not accepted {len(data)} bytes within {seconds:.0f} s")
            try:
                # The upload goes on in obstore's threads. A thread of asyncio would delay the exit of the process.
                ping()
            except Exception as error:
                # A refusal is a sign of life too.
                if response_of(error) is None and "Error performing" in str(error):
                    raise
