"""The changes that a member has applied, and does not know to be archived.

Followers keep them too, so that a new leader can continue without a gap. The memory is bounded: when the archive falls
too far behind, the oldest changes are dropped, and a new base backup makes up for them.
"""

from collections import deque
from itertools import islice

from raftkv.backup.archive.blocks import Applied
from raftkv.backup.archive.limits import MAX_ENTRY_BYTES
from raftkv.load.memory import Holding
from raftkv.replica.archive_source import is_timeline_marker
from raftkv.replica.state.changes import EntryChanges

ENTRY_BYTES, CHANGE_BYTES = 640, 100
"""Memory of an entry and of each of its changes, besides keys and values."""
TOMBSTONE_BYTES = 24
"""Maximum size of a deletion in a log segment, besides its key."""


class Backlog:
    """Consecutive entries, up to the last one that was applied."""

    def __init__(self, start: int, max_bytes: int, memory: Holding) -> None:
        """Keep up to `max_bytes`, or the allowance of `memory` if that is less."""
        self._memory = memory
        self.capacity_bytes = max_bytes
        """The size to which the last `add` has kept."""
        self.start = start
        """Index before that of the first entry."""
        self.size_bytes = 0
        self._max_bytes = max_bytes
        self._entries: deque[Applied] = deque()

    def add(self, changes: EntryChanges, stamp: tuple[int, int], applied_at: float) -> Applied:
        """Append an entry and return it, and drop the oldest ones that no longer fit. `stamp` is its time and epoch."""
        if changes.applied_index != self.start + len(self._entries) + 1:
            self.trim(changes.applied_index - 1)
            self.start = changes.applied_index - 1
        self.capacity_bytes = min(self._max_bytes, self._memory.allowance())
        _, keys, values, tables = changes.journal
        size = ENTRY_BYTES + CHANGE_BYTES * len(keys) + sum(map(len, keys)) + sum(map(len, values))
        is_write = bool(keys)
        for table, key, value, _place in tables:
            size += CHANGE_BYTES + len(key) + len(value or b"")
            is_write = is_write or not is_timeline_marker(table, key)
        too_large = size - (CHANGE_BYTES - TOMBSTONE_BYTES) * len(keys) > MAX_ENTRY_BYTES
        # Cap the counted size, so that deleting a million keys does not overflow the backlog and cause a gap. The
        # journal of such an entry shares its keys with the store.
        size = min(size, self.capacity_bytes // 2)
        entry = Applied(changes, *stamp, applied_at, size, is_write, too_large)
        self._entries.append(entry)
        self.size_bytes += size
        while self.size_bytes > self.capacity_bytes:
            self.trim(self.start + 1)
        self._memory.resize(self.size_bytes)
        return entry

    def trim(self, index: int) -> None:
        """Drop the entries up to an index."""
        while self._entries and self.start < index:
            self.size_bytes -= self._entries.popleft().size_bytes
            self.start += 1
        self._memory.resize(self.size_bytes)

    def after(self, index: int, max_bytes: int) -> list[Applied]:
        """Return the oldest entries after `index`, until their size reaches `max_bytes`.

        The result begins later than `index + 1` if that entry has been dropped.
        """
        found = []
        for entry in islice(self._entries, max(0, index - self.start), None):
            found.append(entry)
            max_bytes -= entry.size_bytes
            if max_bytes <= 0:
                break
        return found

    def first_write(self, index: int) -> Applied | None:
        """Return the first write after an index, if there is one."""
        later = islice(self._entries, max(0, index - self.start), None)
        return next((entry for entry in later if entry.is_write), None)
