"""Reads a stream ahead of a slow consumer, into a private temporary file that has no name.

The client pauses a watch whose events are not read, and requests them again later. A compaction may remove them
meanwhile, so `watch` must not wait for the reader of its output, or for its COMMAND.
"""

import contextlib
import tempfile
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import IO

MEMORY_BYTES = 1 << 20
"""Bytes of unread records in memory at which further ones go to the file."""
FILE_BYTES = 1 << 30
"""Maximum size of the file."""
_LENGTH_BYTES = 4
_WAIT_SECONDS = 0.5
"""Maximum time of one wait of the consumer. Not every signal interrupts a wait, so some are handled only after it."""


def read_ahead(read: Callable[[], bytes], file_bytes: int = FILE_BYTES) -> Iterator[bytes]:
    """Yield the results of `read`, which another thread calls, up to the first empty one. Raise its exception in order.

    While the file has reached `file_bytes` or cannot be written, that thread waits for the consumer.
    """
    backlog = _Backlog(file_bytes)
    threading.Thread(target=backlog.fill, args=(read,), daemon=True).start()
    with contextlib.closing(backlog):
        yield from iter(backlog.take, b"")


class _Backlog:
    """A queue between two threads. The oldest records are in memory, and the others in the file."""

    def __init__(self, file_bytes: int) -> None:
        self._changed = threading.Condition()
        self._memory: deque[bytes] = deque()
        self._memory_bytes = 0
        self._ring = _Ring(file_bytes)
        self._error: Exception | None = None
        self._closed = False

    def fill(self, read: Callable[[], bytes]) -> None:
        try:
            record = None
            while not self._closed and record != b"":
                record = read()
                with self._changed:
                    while not self._closed and not self._add(record):
                        self._changed.wait()
                    self._changed.notify()
        except Exception as error:
            with self._changed:
                self._error = error
                self._changed.notify()

    def _add(self, record: bytes) -> bool:
        if self._ring.unread or self._memory_bytes >= MEMORY_BYTES:
            return self._ring.add(record)
        self._memory.append(record)
        self._memory_bytes += len(record)
        return True

    def take(self) -> bytes:
        with self._changed:
            while not self._memory and not self._ring.unread:
                if self._error is not None:
                    raise self._error
                self._changed.wait(_WAIT_SECONDS)
            self._changed.notify()
            if not self._memory:
                return self._ring.take()
            self._memory_bytes -= len(self._memory[0])
            return self._memory.popleft()

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._ring.close()
            self._changed.notify()


class _Ring:
    """A ring buffer of records, each after its length. Its file is created on demand, and removed when it is empty."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._file: IO[bytes] | None = None
        self._start = 0
        """Offset of the oldest record."""
        self.unread = 0
        """Bytes in use."""

    def add(self, record: bytes) -> bool:
        """Append a record, and return whether there was room for it."""
        data = len(record).to_bytes(_LENGTH_BYTES) + record
        if self.unread + len(data) > self._capacity:
            return False
        offset = (self._start + self.unread) % self._capacity
        fitting = self._capacity - offset
        try:
            # Disable buffering: data left in the buffer by a failed write would make later reads fail too.
            self._file = self._file or tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
            for place, part in ((offset, data[:fitting]), (0, data[fitting:])):
                if part:
                    self._file.seek(place)
                    if self._file.write(part) != len(part):
                        return False
        except OSError:
            return False
        self.unread += len(data)
        return True

    def take(self) -> bytes:
        record = self._read(int.from_bytes(self._read(_LENGTH_BYTES)))
        if not self.unread:
            self.close()
        return record

    def _read(self, size: int) -> bytes:
        assert self._file is not None
        self._file.seek(self._start)
        data = self._file.read(min(size, self._capacity - self._start))
        if self._start + size > self._capacity:
            self._file.seek(0)
            data += self._file.read(size - len(data))
        assert len(data) == size
        self._start = (self._start + size) % self._capacity
        self.unread -= size
        return data

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file, self._start, self.unread = None, 0, 0
