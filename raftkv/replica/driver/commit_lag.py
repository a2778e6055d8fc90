"""Notices when entries take long to be committed, for example behind an import on a full link."""

from collections import deque

from raftkv.raft import RaftNode


class CommitLag:
    """Compares the commit index with the end of the log an election timeout ago."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._last_indexes = deque([0], maxlen=node.config.election_ticks)

    def tick(self) -> None:
        """Advance time by one tick."""
        self._last_indexes.append(self._node.log.last_index)

    def is_high(self) -> bool:
        """Return whether an entry has been uncommitted for an election timeout."""
        return self._node.log.commit < min(self._last_indexes)
