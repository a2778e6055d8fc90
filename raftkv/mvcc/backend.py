"""The interface of a store's tables on disk, which `lmdb_backend` implements."""

import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Protocol

META = b"meta"
REVISIONS = b"revisions"
LEASES = b"leases"
AUTH = b"auth"
TABLES = (META, REVISIONS, LEASES, AUTH)

RECORD = struct.Struct(">12sI")
"""Header of a record of the revision table: its key and the length of its value."""


@dataclass(frozen=True, slots=True)
class Flush:
    """Frozen changes."""

    write: Callable[[], None]
    """Writes the changes durably. Blocks: call it in a thread.

    Raises:
        OSError: the disk is full (ENOSPC). Nothing has changed, and `write` can be called again.
    """
    size_bytes: int
    """Estimate of how much `write` writes, including records that it rewrites to remove others."""


class Tables(Protocol):
    """Tables of bytes, ordered by key."""

    def get(self, table: bytes, key: bytes) -> bytes | None: ...

    def scan(self, table: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a whole table, by key."""

    def revisions(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the revision table, starting at key `first`."""


class View(Tables, Protocol):
    """The tables as of one flush. One thread may use it while the backend changes."""

    def close(self) -> None:
        """Let LMDB reuse the pages of this view."""


class Backend(Tables, Protocol):
    """Tables whose changes are visible immediately, and durable after a flush.

    `scan` may only be used at the start, while nothing is pending. The tables must not change during `revisions`.
    """

    @property
    def pending_bytes(self) -> int:
        """Size of the changes since the last flush began."""

    @property
    def size_bytes(self) -> int:
        """Size of the store on disk."""

    @property
    def size_in_use_bytes(self) -> int:
        """Size of the pages in use."""

    @property
    def quota_bytes(self) -> int:
        """Size for the quota: that of the file, or that of used pages and pending changes if it is larger."""

    def put(self, table: bytes, key: bytes, value: bytes) -> None: ...

    def put_revisions(self, records: Mapping[bytes, bytes]) -> None:
        """Append many revisions, in ascending order."""

    def delete(self, table: bytes, key: bytes) -> None: ...

    def history(self) -> Iterator[bytes]:
        """Return the current revision table, including pending changes, as runs of whole records in order.

        A thread can iterate over it while the store changes. A record is a `RECORD` header followed by the value.
        """

    def view(self) -> View:
        """Return a view of the last flush, without pending changes."""

    def begin_flush(self) -> Flush | None:
        """Freeze the pending changes; None if there are none. Only one flush may be in progress."""

    def end_flush(self, flush: Flush) -> None:
        """Drop the frozen changes, which are durable now."""

    def copy_to(self, directory: str) -> None:
        """Write a compacted copy of the last flush to a directory, without syncing it. Blocks."""

    def copy_compacted(self, scratch: str) -> object:
        """Write a compacted and synced copy of the last flush to a new directory in `scratch`. Blocks."""

    def switch_to(self, copied: object, directory: str) -> Callable[[], None]:
        """Replace the current file in `directory` with a copy of it. There must have been no flush since the copy.

        The returned function makes this durable. It blocks, and must be called before the next flush.
        """

    def discard_copy(self, copied: object) -> None:
        """Delete a copy that is not needed. Blocks."""

    def close(self) -> None: ...
