"""The policy for compacting the log."""

from collections.abc import Callable
from dataclasses import dataclass

from raftkv.load.memory import Holding
from raftkv.raft import RaftNode, SnapshotMetadata

LOG_BYTES = 16 << 20
"""Growth of the log after which it is compacted, however few entries it holds. Raft keeps the entries in memory."""
KEPT_BYTES = 32 << 20
"""Maximum size of the entries that are kept for followers."""
KEPT_ALONE_BYTES = 4 << 20
"""Maximum size of the entries that are kept in a cluster of one, or on a full disk."""
HELD_BYTES = 512 << 20
"""Growth of the log after which it is compacted even during a snapshot transfer."""


@dataclass(eq=False, repr=False)
class LogRetention:
    """Decides when the log is compacted and how much of it stays.

    An entry can be dropped once the store has applied it and is durable. Compacting the log is expensive, so each
    compaction drops many entries. The newest entries stay, so that a follower that was briefly unreachable can catch up
    from the log, and needs no snapshot.
    """

    node: RaftNode
    snapshot_count: int
    """The number of new entries after which the log is compacted."""
    catch_up_entries: int
    """The number of entries that stay."""
    memory: Holding
    """Counts the log. A small allowance lowers this module's limits in bytes."""
    spare_bytes: Callable[[], int]
    """Returns the disk space beyond the reserve. The log must not take all of that space."""

    def __post_init__(self) -> None:
        self._allowance = self.memory.allowance()
        """Bytes that the log may take, as of the last call of `point`."""
        self._grown_bytes = 0
        self._latest_index = 0
        """Index of the latest point. The node learns of it only when it is durable."""

    def logged(self, size_bytes: int) -> None:
        """Record that the log has grown."""
        self._grown_bytes += size_bytes
        self.memory.resize(self.memory.size_bytes + size_bytes)

    def _disk_share_bytes(self) -> int:
        return max(KEPT_ALONE_BYTES, self.spare_bytes() // 4)

    def fills_disk(self) -> bool:
        """Return whether the log has grown by more than the disk can spare. Only a flush lets it shrink."""
        return self._grown_bytes > KEPT_ALONE_BYTES and self._grown_bytes > self.spare_bytes()

    def is_due(self, durable_index: int, *, disk_full: bool) -> bool:
        """Return whether the log is long enough for `point` to compact it."""
        entries, allowance = durable_index - self.node.log.snapshot_index, self._allowance
        most = 1 if disk_full else self.catch_up_entries + self.snapshot_count
        due_bytes = min(LOG_BYTES, allowance // 4, self._disk_share_bytes())
        is_large = self._grown_bytes >= due_bytes or self.memory.size_bytes >= allowance // 2
        return entries > 0 and (entries >= most or is_large)

    def point(self, durable_index: int, *, disk_full: bool, sending: bool) -> SnapshotMetadata | None:
        """Return the point to compact to, given that the store is durable up to `durable_index`; None: not yet.

        A compaction is due when the log holds `catch_up_entries` + `snapshot_count` entries, or has grown by
        `LOG_BYTES`. It keeps at most `catch_up_entries` of the entries up to `durable_index`.

        While this member is `sending` a snapshot, the compaction waits until the log has grown by `HELD_BYTES`, because
        the follower needs the entries after the snapshot. On a full disk, a compaction is always due and never waits.
        """
        node = self.node
        self._allowance = self.memory.allowance()
        quarter = self._allowance // 4
        if not self.is_due(durable_index, disk_full=disk_full):
            return None
        if sending and not disk_full and self._grown_bytes < min(HELD_BYTES, 3 * quarter, self.spare_bytes()):
            return None
        keeps_few = len(node.conf_state.members()) <= 1 or disk_full
        kept_bytes = min(KEPT_ALONE_BYTES if keeps_few else KEPT_BYTES, quarter, self._disk_share_bytes())
        point = node.snapshot_point(durable_index, max_entries=self.catch_up_entries, max_bytes=kept_bytes)
        # More entries may stay than last time, but an earlier point would leave a gap in the log on disk.
        advances = point.index > max(node.log.snapshot_index, self._latest_index)
        self._latest_index = max(node.log.snapshot_index, self._latest_index, point.index)
        size_bytes = sum(len(entry.data) for entry in node.log.slice(self._latest_index + 1, node.log.last_index + 1))
        self.memory.resize(size_bytes)
        # The leader's snapshot or a conflict may have removed entries. No flush frees those, so they must cause none.
        self._grown_bytes = 0 if advances else min(self._grown_bytes, size_bytes)
        return point if advances else None
