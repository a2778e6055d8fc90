"""Draws choices from the bytes of an input, so that changing one byte changes one choice."""

from collections.abc import Iterator, Sequence


class Choices:
    """Reads an input from the start. After its end, all bytes are zero."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def byte(self) -> int:
        self._at += 1
        return self._data[self._at - 1] if self._at <= len(self._data) else 0

    def choose[T](self, options: Sequence[T]) -> T:
        return options[self.byte() % len(options)]

    def text(self) -> bytes:
        """Return as many bytes as the next byte says."""
        size = self.byte()
        self._at += size
        return self._data[self._at - size : self._at]

    def rest(self) -> bytes:
        """Return the remaining bytes."""
        at, self._at = self._at, len(self._data)
        return self._data[at:]

    def chunks(self) -> Iterator[bytes]:
        """Return the remaining bytes as a whole, or in chunks of one size."""
        size = self.choose((1 << 30, 1, 2, 5, 9, 64))
        rest = self.rest()
        return (rest[at : at + size] for at in range(0, len(rest), size))
