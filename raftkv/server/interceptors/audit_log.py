"""The audit log: a file of JSON lines, written by a thread and rotated by size, which never loses a line silently.

Lines are buffered until they have been written. While the file cannot be written (for example because the disk is full)
or the buffer is full, `admits` returns False and new audited calls are refused. Lines about calls that have already
begun are kept, and written later. A line with the number of refused calls marks the gap.

Lines about unauthenticated callers are rationed, so that they cannot rotate others away. Those left out are counted.
"""

import asyncio
import contextlib
import logging
import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import NamedTuple

from raftkv.system import files
from raftkv.system.logs import json_line, timestamp
from raftkv.system.timeouts import AUDIT_CLOSE_SECONDS
from raftkv.system.token_bucket import TokenBucket

logger = logging.getLogger(__name__)

MAX_WAITING_BYTES = 16 << 20
"""Maximum size of the buffer. It only fills up when the disk hangs."""
RETRY_SECONDS = 1.0
"""Pause before a failed write is retried."""
BURST_LINES = 100
"""Rationed lines that one source may add at once."""
RATION_SECONDS = 10.0
"""Interval of its further lines, and of the lines that count those left out."""
_MODE = 0o600

type Record = Mapping[str, object]

type Run = Callable[[Callable[[], None], Callable[[BaseException | None], None]], None]
"""Runs a blocking function in a thread, then calls the second function in the event loop with its exception or None."""


class RotatingFile:
    """An append-only file that is rotated by size.

    When it would exceed its maximum size, FILE is renamed to FILE.1, FILE.1 to FILE.2, and so on.

    A failed write is undone. If another program has moved the file away, a new one is created.
    """

    def __init__(self, path: str, *, max_bytes: int, backups: int) -> None:
        """Open or create the file, readable only by its owner.

        Raises:
            OSError: the file cannot be opened or created.
        """
        self._path = path
        self._max_bytes = max_bytes
        self._backups = backups
        self._file = -1
        self._size = 0
        self._open()

    def append(self, data: bytes) -> None:
        """Append all of the data.

        Raises:
            OSError: the write fails. Nothing is appended.
        """
        if self._moved():
            self._open()
        if self._size and self._size + len(data) > self._max_bytes:
            self._rotate()
        written = 0
        try:
            while written < len(data):
                written += os.write(self._file, memoryview(data)[written:])
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(self._file, self._size)
            raise
        self._size += len(data)

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _moved(self) -> bool:
        try:
            return not os.path.samestat(os.stat(self._path), os.fstat(self._file))
        except FileNotFoundError:
            return True

    def _open(self) -> None:
        opened = files.open_file(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, _MODE)
        if self._file >= 0:
            os.close(self._file)
        self._file = opened
        self._size = os.fstat(opened).st_size

    def _rotate(self) -> None:
        # Shift only up to a gap. Otherwise each retry of a failed rotation would drop another backup.
        gaps = (number for number in range(1, self._backups) if not os.path.exists(f"{self._path}.{number}"))
        for number in range(next(gaps, self._backups) - 1, 0, -1):
            with contextlib.suppress(FileNotFoundError):
                files.rename(f"{self._path}.{number}", f"{self._path}.{number + 1}")
        if self._backups:
            files.rename(self._path, f"{self._path}.1")
        else:
            os.unlink(self._path)
        self._open()


class _Lines(NamedTuple):
    """Lines that wait to be written."""

    size_bytes: int
    encode: Callable[[], bytes]


def _encode(time: float, record: Record) -> bytes:
    return json_line({"ts": timestamp(time), **record}, (",", ":")).encode() + b"\n"


class AuditLog:
    """Buffers lines for the file, and decides whether new calls may begin."""

    def __init__(
        self,
        file: RotatingFile,
        run: Run,
        *,
        max_waiting_bytes: int = MAX_WAITING_BYTES,
        clock: Callable[[], float],
        on_blocked: Callable[[bool], None] = lambda blocked: None,
    ) -> None:
        """Create a log with an empty buffer.

        Args:
            file: receives the lines. The caller closes it after `close`.
            run: runs the writes, all in one thread.
            max_waiting_bytes: the size of the unwritten lines above which calls are refused.
            clock: returns the Unix time in seconds.
            on_blocked: called with each new value of `blocked`.
        """
        self.blocked = False
        """Whether the file cannot be written, or the buffer is full."""
        self._on_blocked = on_blocked
        self._file = file
        self._run = run
        self._clock = clock
        self._max_waiting_bytes = max_waiting_bytes
        self._waiting: list[_Lines] = []
        self._waiting_bytes = 0
        self._writing = False
        self._failing = False
        self._refused = 0
        self._retry: asyncio.TimerHandle | None = None
        self._rations: dict[str, TokenBucket] = {}
        self._suppressed: Counter[str] = Counter()
        self._summary: asyncio.TimerHandle | None = None
        self._idle = asyncio.Event()
        self._idle.set()

    def _update_blocked(self) -> None:
        # A slow disk must not toggle the member's state with each write.
        limit = self._max_waiting_bytes // (2 if self.blocked else 1)
        if self.blocked != (self._failing or self._waiting_bytes > limit):
            self.blocked = not self.blocked
            self._on_blocked(self.blocked)

    def admits(self) -> bool:
        """Return whether a call that must be recorded may begin. If not, it is counted as refused."""
        if self.blocked:
            self._refused += 1
            return False
        return True

    def take_ration(self, source: str) -> bool:
        """Return whether a source may add another rationed line. If not, the line is counted as suppressed."""
        if self._rations.setdefault(source, TokenBucket(BURST_LINES, 1 / RATION_SECONDS)).take(self._clock()):
            return True
        self.suppress(source)
        return False

    def suppress(self, source: str) -> None:
        """Count a line of a source that is left out."""
        self._suppressed[source] += 1
        self._summary = self._summary or asyncio.get_running_loop().call_later(RATION_SECONDS, self._summarize)

    def _summarize(self) -> None:
        self.add({"event": "suppressed", "lines": dict(self._suppressed)})
        self._suppressed.clear()
        self._summary = None

    def add(self, record: Record) -> None:
        """Add a line. Never blocks or fails."""
        data = _encode(self._clock(), record)
        if self._refused and not self._failing:
            refused, self._refused = self._refused, 0
            data = _encode(self._clock(), {"event": "gap", "refused": refused}) + data
        self._append(_Lines(len(data), lambda: data))

    def add_in_thread(self, records: Callable[[], Iterable[Record]], size_bytes: int) -> None:
        """Add lines that would take the event loop too long to build, from an input of `size_bytes`."""
        encode = partial(_encode, self._clock())
        self._append(_Lines(size_bytes, lambda: b"".join(map(encode, records()))))

    def _append(self, lines: _Lines) -> None:
        self._waiting.append(lines)
        self._waiting_bytes += lines.size_bytes
        self._update_blocked()
        if not self._writing and self._retry is None:
            self._write()

    def _write(self) -> None:
        self._retry = None
        self._writing = True
        self._idle.clear()
        lines = self._waiting.copy()
        self._run(lambda: self._file.append(b"".join(some.encode() for some in lines)), partial(self._written, lines))

    def _written(self, lines: list[_Lines], error: BaseException | None) -> None:
        self._writing = False
        if error is not None:
            if not self._failing:
                self._failing = True
                logger.error("cannot write the audit log, refusing calls until it works again: %s", error)
            self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self._write)
            self._update_blocked()
            return
        del self._waiting[: len(lines)]
        self._waiting_bytes -= sum(some.size_bytes for some in lines)
        if self._failing:
            self._failing = False
            logger.warning("the audit log works again; %d calls were refused in the meantime", self._refused)
        if self._waiting:
            self._write()
        else:
            self._idle.set()
        self._update_blocked()

    async def close(self) -> None:
        """Write the remaining lines. Lines that cannot be written go to the member's own log instead."""
        if self._summary is not None:
            self._summary.cancel()
            self._summarize()
        if refused := self._refused:
            self._refused = 0
            self.add({"event": "gap", "refused": refused})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(AUDIT_CLOSE_SECONDS):
                await self._idle.wait()
        if self._retry is not None:
            self._retry.cancel()
        for line in b"".join(some.encode() for some in self._waiting).splitlines():
            logger.error("missing from the audit log: %s", line.decode())
        self._waiting = []
