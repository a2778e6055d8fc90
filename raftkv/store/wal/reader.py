"""Reads a segment chunk by chunk, so that it is never in memory as a whole."""

from typing import Final

from raftkv.system.disk import File

WINDOW_BYTES: Final = 64 << 10
"""Minimum size of a read from the file."""
_ZEROS: Final = bytes(WINDOW_BYTES)


class Reader:
    """Buffered reads of an open file that does not change. All methods raise OSError."""

    def __init__(self, file: File) -> None:
        self._file = file
        self.size = file.size()
        self._start = 0
        self._window = b""

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes at `offset`, or fewer at the end of the file."""
        at = offset - self._start
        if at >= 0 and at + length <= len(self._window):
            return self._window[at : at + length]
        if length >= WINDOW_BYTES:
            return self._file.read(offset, length)
        self._start, self._window = offset, self._file.read(offset, WINDOW_BYTES)
        return self._window[:length]

    def used_end(self, start: int) -> int:
        """Return the offset after the last byte that is not zero; `start` if there is none from there on."""
        end, last = start, b""
        # Ask first, because a hole that the kernel has read ahead counts as data.
        data_end = self._file.data_end()
        # Scan forwards, because the kernel reads ahead only in that direction.
        for offset in range(start, self.size, WINDOW_BYTES):
            chunk = self._file.read(offset, WINDOW_BYTES)
            if not _ZEROS.startswith(chunk):
                end, last = offset, chunk
            elif offset >= data_end:
                # Some file systems have reported data as a hole, so the scan ends only where it has seen zeros.
                break
        return end + len(last.rstrip(b"\0"))
