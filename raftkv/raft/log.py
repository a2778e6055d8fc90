"""The log in memory, and how far it is persisted, committed and applied.

    snapshot_index               durable        writing         last_index
          ├─────────────────────────┼──────────────┼────────────────┤
          ├───────────┼──────────────────┼──────────────┤
                   applied           applying         commit

A snapshot point (index and term) represents the log up to `snapshot_index`. Durability and commitment are independent:
the other members may commit an entry before it is durable here. It is then applied *early*, so that one slow disk
delays no client (docs/design.md#slow-disks). The state machine must not persist anything beyond `durable`.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from .messages import ConflictingHistories, Entry, EntryKind, InvariantViolation, LostEntries

_TERM: Final = attrgetter("term")

ENTRY_OVERHEAD_BYTES: Final = 512
"""Allowance for the memory of an entry that waits for the disk, besides its data."""


class RaftLog:
    """The entries after the snapshot point.

    Invariants:
    1. `_entries[k].index == snapshot_index + 1 + k`, and terms never decrease.
    2. `applied <= applying <= commit <= decided <= last_index` and `durable <= writing <= last_index`.
    3. Entries up to `decided` never change.
    4. `_writes` holds, for each write in progress, the last index of it that has not been replaced.
    5. `durable < snapshot_index` only while a received snapshot is not durable.
    6. `_early_bytes` is the size of the entries in (`durable`, `applying`], and at most `_max_early_bytes`.
    """

    def __init__(
        self,
        entries: Sequence[Entry],
        *,
        snapshot_index: int,
        snapshot_term: int,
        commit: int,
        applied: int,
        max_early_bytes: int,
    ) -> None:
        """Rebuild the log from durable state.

        Args:
            entries: the durable entries after the snapshot point, without gaps.
            snapshot_index: index of the last compacted entry; 0: none.
            snapshot_term: term of that entry.
            commit: the commit index.
            applied: index of the last entry that the state machine has applied.
            max_early_bytes: maximum size of the entries that are applied before they are durable.

        Raises:
            InvariantViolation: the entries have a gap or a decreasing term, or the indexes are out of order.
        """
        self.snapshot_index = snapshot_index
        self.snapshot_term = snapshot_term
        self._entries = list(entries)
        self._writes: deque[int] = deque()
        self._max_early_bytes = max_early_bytes
        self._early_bytes = 0
        term = snapshot_term
        for place, entry in enumerate(self._entries, snapshot_index + 1):
            if entry.index != place or entry.term < term:
                raise InvariantViolation(f"entry {entry.index} of term {entry.term} where {place} of {term} belongs")
            term = entry.term
        last = self.last_index
        if not snapshot_index <= applied <= commit <= last:
            raise InvariantViolation(
                f"snapshot {snapshot_index}, applied {applied}, commit {commit}, last {last} are out of order"
            )
        self.commit = commit
        """Commit index that the node acts on: it sends it to others and applies entries up to it."""
        self.decided = commit
        """Commit index that the node writes to its disk. It is ahead of `commit` only while a leader makes the
        commitment of a membership change durable."""
        self.replicated = 0
        """Highest committed index that a leader has found on all members; 0: unknown. Safety never depends on it."""
        self.applied = self.applying = applied
        self.durable = self.writing = last

    @property
    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot point if there are no entries."""
        return self.snapshot_index + len(self._entries)

    @property
    def last_term(self) -> int:
        """Term of the entry at `last_index`."""
        return self._entries[-1].term if self._entries else self.snapshot_term

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the log does not contain it."""
        place = index - self.snapshot_index
        if place == 0:
            return self.snapshot_term
        if 0 < place <= len(self._entries):
            return self._entries[place - 1].term
        return None

    def slice(self, lo: int, hi: int, max_bytes: int | None = None) -> list[Entry]:
        """Return the entries [lo, hi): at least one, and then as many as fit into `max_bytes` of data."""
        entries = self._entries[lo - self.snapshot_index - 1 : hi - self.snapshot_index - 1]
        if max_bytes is None:
            return entries
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.data)
            if size > max_bytes and count:
                return entries[:count]
        return entries

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a candidate's log with this last entry is at least as up to date as ours (section 3.6.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append new entries as the leader."""
        self._entries.extend(entries)

    def merge(self, entries: Sequence[Entry]) -> None:
        """Add a leader's entries after a matching one (section 3.5).

        Existing equal entries stay: only a conflict truncates the log. A message that was overtaken by a longer one
        must not shorten it.

        Raises:
            ConflictingHistories: an entry conflicts with one that is committed here.
            InvariantViolation: the entries would leave a gap.
        """
        for position, entry in enumerate(entries):
            if entry.index <= self.last_index:
                if self.term(entry.index) == entry.term:
                    continue
                self._truncate(entry.index)
            elif entry.index != self.last_index + 1:
                raise InvariantViolation(f"entry {entry.index} after {self.last_index}")
            self._entries.extend(entries[position:])
            return

    def _truncate(self, index: int) -> None:
        if index <= self.decided:
            raise ConflictingHistories(f"the leader replaces entry {index}, but {self.decided} is committed here")
        del self._entries[index - self.snapshot_index - 1 :]
        self.writing = min(self.writing, index - 1)
        self.durable = min(self.durable, index - 1)
        self._cut_writes(index - 1)

    def _cut_writes(self, standing: int) -> None:
        """Limit what the writes in progress make durable to index `standing`, because later entries were replaced."""
        self._writes = deque(min(last, standing) for last in self._writes)

    def take_to_persist(self) -> list[Entry]:
        """Return the entries that have not been handed to the disk yet."""
        entries = self._entries[self.writing - self.snapshot_index :]
        self.writing = self.last_index
        if entries:
            self._writes.append(self.last_index)
        return entries

    def persisted(self) -> None:
        """Record that the oldest write in progress is durable.

        Entries that were truncated during the write do not count as durable. That holds even if the same entry was
        appended again later, because a write that is queued in between will first remove it from the disk.
        """
        durable = max(self.durable, self._writes.popleft())
        if self._early_bytes:
            # Visit only the entries of this write: after a stall, thousands of writes end at once.
            for entry in self.slice(self.durable + 1, min(durable, self.applying) + 1):
                self._early_bytes -= _size(entry)
        self.durable = durable

    def snapshot_persisted(self, index: int) -> None:
        """Record that the received snapshot of `index` is durable."""
        self.durable = max(self.durable, index)

    def has_work(self) -> bool:
        """Whether there are entries to persist or to apply."""
        # Called for every message, so it avoids `last_index` and `min`.
        if self.writing < self.snapshot_index + len(self._entries):
            return True
        if self.commit <= self.applying:
            return False
        return self.durable > self.applying or self._may_apply_early(self._entries[self.applying - self.snapshot_index])

    def _may_apply_early(self, entry: Entry) -> bool:
        """Whether the next committed entry may be applied although it is not durable here."""
        return (
            # A restart must not take us back to voters that the cluster has since replaced.
            entry.kind is EntryKind.NORMAL
            # A durable entry of the same term proves that the term is durable, and that no snapshot is pending.
            and entry.term == self.term(self.durable)
            and self._early_bytes + _size(entry) <= self._max_early_bytes
        )

    def take_to_apply(self, max_bytes: int) -> list[Entry]:
        """Return the next committed entries that may be applied: at least one, and then up to `max_bytes` of data."""
        entries: list[Entry] = []
        size = 0
        while self.applying < self.commit:
            entry = self._entries[self.applying - self.snapshot_index]
            size += len(entry.data)
            if entries and size > max_bytes:
                break
            if entry.index > self.durable:
                if not self._may_apply_early(entry):
                    break
                self._early_bytes += _size(entry)
            entries.append(entry)
            self.applying = entry.index
        return entries

    def applied_to(self, index: int) -> None:
        """Record that the state machine has applied all entries up to `index`.

        Raises:
            InvariantViolation: the index moves backwards, or `take_to_apply` has not returned that entry.
        """
        if index <= self.snapshot_index:
            # A snapshot has replaced the entries that were being applied.
            return
        if not self.applied <= index <= self.applying:
            raise InvariantViolation(f"applied {index}, not in [{self.applied}, {self.applying}]")
        self.applied = index

    def commit_to(self, index: int) -> None:
        """Raise the commit index to `index`. A lower index is ignored.

        Raises:
            LostEntries: the log ends before `index`.
        """
        if index <= self.commit:
            return
        if index > self.last_index:
            raise LostEntries(f"it has acknowledged entry {index}, but its log ends at {self.last_index}")
        self.commit = index
        if index > self.decided:
            self.decided = index

    def commit_acknowledged(self, index: int, term: int) -> None:
        """Commit up to an entry that the leader knows we have acknowledged.

        Standard Raft does not check the entry's `term` here. We do, because a node that was started from an outdated
        copy of its log may hold an entry that has since been replaced. If the term is unknown (0), nothing is
        committed, and only the length of the log is checked.

        Raises:
            LostEntries: the log ends before this entry, or holds another one.
            ConflictingHistories: that other entry is committed here.
        """
        held = self.term(index)
        if held is None or held == term:
            self.commit_to(index)
        elif term and index <= self.commit:
            raise ConflictingHistories(f"committed entry {index} has term {term} on the leader, but term {held} here")
        elif term:
            raise LostEntries(f"it has acknowledged entry {index} of term {term}, but holds one of term {held}")

    def newest_not_after(self, index: int, term: int) -> tuple[int, int]:
        """Return the index and term of the newest entry that exceeds neither `index` nor `term`.

        This is the last point at which our log can match a log that contains (`index`, `term`). If no entry qualifies,
        return the snapshot point.
        """
        prefix = max(0, min(index, self.last_index) - self.snapshot_index)
        count = bisect_right(self._entries, term, hi=prefix, key=_TERM)
        if not count:
            return self.snapshot_index, self.snapshot_term
        return self.snapshot_index + count, self._entries[count - 1].term

    def retained_from(self, index: int, *, max_entries: int, max_bytes: int) -> int:
        """Return the index to compact to in order to keep a bounded number of entries that end at `index`.

        At most `max_entries` such entries are kept, with at most `max_bytes` of data.
        """
        size = 0
        lowest = max(self.snapshot_index, index - max_entries)
        while index > lowest:
            size += len(self._entries[index - self.snapshot_index - 1].data)
            if size > max_bytes:
                break
            index -= 1
        return index

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which must be applied and durable.

        Raises:
            InvariantViolation: the entry at `index` has not been applied, or is not durable.
        """
        if index > self.applied:
            raise InvariantViolation(f"compact to {index} beyond applied {self.applied}")
        if index <= self.snapshot_index:
            return
        if index > self.durable:
            raise InvariantViolation(f"compact to {index} beyond durable {self.durable}")
        term = self.term(index)
        assert term is not None
        del self._entries[: index - self.snapshot_index]
        self.snapshot_index, self.snapshot_term = index, term

    def restore(self, index: int, term: int) -> None:
        """Replace the log with a snapshot point. It counts as durable after `snapshot_persisted`."""
        self.durable = min(self.durable, self.commit)
        self._early_bytes = 0
        self._entries = []
        self._cut_writes(0)
        self.snapshot_index, self.snapshot_term = index, term
        self.commit = self.decided = self.applied = self.applying = self.writing = index


def _size(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES
