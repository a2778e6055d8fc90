"""Tells the operator about a member that may have lost acknowledged entries (docs/design.md#a-shortened-log)."""

import logging

from raftkv.raft import RaftNode

logger = logging.getLogger(__name__)

FIRST_ELECTIONS = 5
"""Election timeouts without a leader before the log explains the wait."""
REPEAT_ELECTIONS = 60
"""Election timeouts between repeated log lines that explain why there is no leader."""


class RecoveryLog:
    """Logs the start and the end of a recovery, and how to end the wait if no leader is elected."""

    def __init__(self, node: RaftNode) -> None:
        """Log a warning if `node` starts in recovery. The node is only read."""
        self._node = node
        self._recovering = node.recovering
        self._leaderless_ticks = 0
        if node.recovering and node.electorate() == (node.id,):
            logger.warning(
                "member %x may have lost acknowledged writes after entry %d. It is the only voter, so it continues "
                "without them. After a power failure, this is normally a write that was never acknowledged",
                node.id,
                node.log.last_index,
            )
            self._recovering = False
        elif node.recovering:
            logger.warning(
                "member %x is recovering: it may have lost acknowledged entries after %d. Until a leader has sent them "
                "again, its vote counts only if every voter grants its own",
                node.id,
                node.log.last_index,
            )

    def tick(self) -> None:
        """Log the end of the recovery, or the remedy if there has been no leader for a long time."""
        node = self._node
        if not self._recovering:
            return
        if not node.recovering:
            self._recovering = False
            logger.info("member %x has recovered its log, and votes normally again", node.id)
            return
        self._leaderless_ticks = 0 if node.leader else self._leaderless_ticks + 1
        ticks = node.config.election_ticks
        if self._leaderless_ticks % (REPEAT_ELECTIONS * ticks) == FIRST_ELECTIONS * ticks:
            logger.warning(
                "member %x is still recovering, and there is no leader: start all voters (%s), and any member that was "
                "just being added or promoted. If one is gone for good, stop this member, run `raftkv wal accept-loss "
                "DATA_DIR`, and start it again. Acknowledged writes after entry %d are then lost, unless the new "
                "leader holds them",
                node.id,
                ", ".join(f"{voter:x}" for voter in node.electorate()),
                node.log.last_index,
            )
