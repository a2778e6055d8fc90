"""Responses that differ only in their first bytes, and share the rest (raftkv/replica/reads/shared_ranges.py).

This module is not compiled, because the JSON gateway keeps weak references to bodies.
"""

from collections.abc import Iterator, Sequence


class SharedBody:
    """Encoded fields that end the responses of many calls. They never change, and are compared by identity."""

    __slots__ = ("__weakref__", "bytes", "chunks")

    def __init__(self, chunks: Sequence[bytes]) -> None:
        """Wrap chunks that are small enough to be sent at once. They may end in the middle of a field."""
        self.chunks = tuple(chunks)
        self.bytes = sum(map(len, chunks))


class SharedMessage:
    """The response of one call: fields of its own, followed by a shared body.

    >>> message = SharedMessage(b"a", SharedBody([b"bc", b"d"]))
    >>> len(message), b"".join(message)
    (4, b'abcd')
    """

    __slots__ = ("body", "head")

    def __init__(self, head: bytes, body: SharedBody) -> None:
        self.head = head
        self.body = body

    def __len__(self) -> int:
        return len(self.head) + self.body.bytes

    def __iter__(self) -> Iterator[bytes]:
        return iter((self.head, *self.body.chunks))
