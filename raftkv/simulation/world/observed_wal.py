"""A wrapper of the write-ahead log that tells the checks which entries are durable."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.wal import Cursor, Wal, WalContents
from raftkv.store.wal.log import EntryLike, RecordGroup


class ObservedWal:
    """A write-ahead log that records which entries are durable, to check what the Raft core assumes about its disk."""

    def __init__(self, wal: Wal, contents: WalContents | None, disk: FaultyDisk) -> None:
        self._wal = wal
        self._disk = disk
        self._encoded: deque[tuple[int, list[tuple[int, int]]]] = deque()
        """For each group that waits: the index of its snapshot or 0, and the index and term of its entries."""
        self._snapshot_index = 0 if contents is None else contents.snapshot.index
        self._terms = {index: term for term, index, _, _ in contents.entries} if contents is not None else {}
        self._last = max(self._terms, default=0)
        self.written = set(self._terms.items())
        """Index and term of every entry that has been durable, even if it was replaced later."""
        self._point = contents.snapshot.index if contents is not None else 0

    def encode(
        self, hard_state: tuple[int, int, int] | None, entries: Iterable[EntryLike], **options: Any
    ) -> RecordGroup:
        """Encode records as `Wal.encode` does, and remember their entries."""
        index = 0
        if snapshot := options.get("snapshot"):
            index, _, _ = snapshot
            # Otherwise this would show only if the member restarted before its next compaction.
            assert index >= self._point, f"the start of the log moves back from {self._point} to {index}"
            self._point = index
        self._encoded.append((index, [(entry.index, entry.term) for entry in entries]))
        return self._wal.encode(hard_state, entries, **options)

    def write(self, groups: Sequence[RecordGroup], reserve_bytes: Callable[[], int] = int) -> None:
        """Write groups durably. Their entries replace all entries with the same or a higher index."""
        self._wal.write(groups, reserve_bytes)
        if any(group.recovered for group in groups):
            self._disk.torn_log = False
        for _ in groups:
            snapshot_index, entries = self._encoded.popleft()
            self._snapshot_index = max(self._snapshot_index, snapshot_index)
            self.written.update(entries)
            for index, term in entries:
                self._terms[index] = term
                self._last = index

    def release(self, index: int) -> bool:
        """Forward to `Wal.release`."""
        return self._wal.release(index)

    def trim(self, keep_from: int, keep_bytes: int) -> int:
        """Forward to `Wal.trim`."""
        return self._wal.trim(keep_from, keep_bytes)

    def open_cursor(self, first: int) -> tuple[Cursor, int]:
        """Forward to `Wal.open_cursor`."""
        return self._wal.open_cursor(first)

    def holds(self, index: int, term: int) -> bool:
        """Whether an entry is durable, or a snapshot that contains it."""
        return index <= self._snapshot_index or (index <= self._last and self._terms.get(index) == term)
