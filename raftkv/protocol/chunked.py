"""Messages that are too large to be copied in one event loop iteration."""

from collections import deque
from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from typing import Final

CHUNK_BYTES = 128 << 10
"""Larger bodies are sent in chunks of this size. Otherwise, a body that a slow client reads would block the other
streams of its connection."""
_SMALL_BYTES: Final = 4 << 10
"""Size below which a part is joined with the next one, instead of being sent alone."""

type Part = tuple[list[bytes], int]


class ChunkedMessage:
    """A message created over several event-loop iterations, or a response body that is sent in several chunks.

    It is never joined as a whole. Each chunk is joined when it is sent, and each part is released afterwards.
    """

    __slots__ = ("bytes", "parts")

    def __init__(self, *chunks: bytes) -> None:
        self.bytes = 0
        self.parts: deque[Part] = deque()
        """Chunks that were added together, with their total size."""
        if chunks:
            self.add(list(chunks))

    def add(self, chunks: list[bytes], size: int = -1) -> None:
        """Append chunks, whose total size may be given. The list belongs to the message afterwards."""
        if size < 0:
            size = sum(map(len, chunks))
        self.bytes += size
        parts = self.parts
        if parts:
            last, last_size = parts[-1]
            if last_size + size <= CHUNK_BYTES:
                last += chunks
                parts[-1] = last, last_size + size
                return
        parts.append((chunks, size))

    def extend(self, other: ChunkedMessage) -> None:
        """Append another message, which must not be used afterwards."""
        for chunks, size in other.parts:
            self.add(chunks, size)

    def __len__(self) -> int:
        return self.bytes

    def __iter__(self) -> Iterator[bytes]:
        if len(self.parts) == 1:
            only, _size = self.parts[0]
            return iter(only)
        return chain.from_iterable(map(itemgetter(0), self.parts))

    def chunks(self) -> Iterator[bytes]:
        """Yield everything, once, in chunks of about `CHUNK_BYTES`."""
        parts = self.parts
        small: list[bytes] = []
        while parts:
            part, size = parts.popleft()
            if small or size < _SMALL_BYTES:
                part, small = [*small, *part], []
            if size < _SMALL_BYTES and parts:
                small = part
                continue
            # Use the average size: adding up the sizes would take as long as joining the chunks.
            step = max(1, CHUNK_BYTES * len(part) // max(size, 1))
            for begin in range(0, len(part), step):
                chunk = part[begin] if step == 1 else b"".join(part[begin : begin + step])
                if len(chunk) <= 2 * CHUNK_BYTES:
                    yield chunk
                else:
                    for at in range(0, len(chunk), CHUNK_BYTES):
                        yield chunk[at : at + CHUNK_BYTES]
