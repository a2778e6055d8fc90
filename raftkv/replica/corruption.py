"""Corruption checks: members compare the hashes of their history, and raise CORRUPT for those that differ.

Every member does this after its start, with the data it found on disk, and the leader does it periodically. Only hashes
at the same revision and the same compacted revision are compared. Learners are asked, but do not vote. A member that
differs from a majority of the voters is corrupt. Without a majority nobody can tell who is right, and every member that
answered gets the alarm. A starting member first gives the others time to start as well.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from itertools import count

from raftkv.mvcc import HistoryHash
from raftkv.pb import rpc_pb2
from raftkv.raft import NodeId, Role
from raftkv.replica.alarms import CORRUPT, Alarms, raise_alarm
from raftkv.replica.protocols import CallPeer, Proposer, RaftView
from raftkv.status import StatusError

logger = logging.getLogger(__name__)

PEER_HASH_KV = "/raftkvpb.Peer/HashKV"
CALL_SECONDS = 30.0
START_PAUSE_SECONDS = (0.25, 30.0)
"""Shortest and longest pause between attempts to compare after a start."""
PATIENT_ATTEMPTS = 7
"""Number of attempts that wait for missing voters when the others disagree. They take about half a minute."""


def majority(hashes: Mapping[NodeId, int], voters: Collection[NodeId]) -> int | None:
    """Return the hash of more than half of the voters, or None."""
    crcs = [crc for member, crc in hashes.items() if member in voters]
    crc, votes = Counter(crcs).most_common(1)[0] if crcs else (0, 0)
    return crc if votes * 2 > len(voters) else None


def divergent(hashes: Mapping[NodeId, int], voters: Collection[NodeId]) -> set[NodeId]:
    """Return the members whose hash differs from the majority's, or all of them if they differ without a majority."""
    if len(set(hashes.values())) < 2:
        return set()
    right = majority(hashes, voters)
    return {member for member, crc in hashes.items() if crc != right}


class CorruptionCheck:
    """Compares the history of this member with that of the others."""

    def __init__(
        self,
        node: RaftView,
        alarms: Alarms,
        *,
        hash_history: Callable[[int], Awaitable[HistoryHash]],
        wait_for_leader: Callable[[], Awaitable[None]],
        call_peer: CallPeer,
        propose: Proposer,
    ) -> None:
        """`hash_history` is `Maintenance.hash`. `alarms` is only read."""
        self._node = node
        self._alarms = alarms
        self._hash_history = hash_history
        self._wait_for_leader = wait_for_leader
        self._call_peer = call_peer
        self._propose = propose

    async def run(self, *, at_start: bool, interval_seconds: float) -> None:
        """Compare the members: once after the start, and periodically while this member leads (0: never).

        Runs until cancelled, or until nothing remains to be done.
        """
        if at_start:
            await self._check_at_start()
        while interval_seconds:
            await asyncio.sleep(interval_seconds)
            if self._node.role is Role.LEADER:
                try:
                    await self._raise_alarms(*await self._hashes())
                except StatusError as error:
                    logger.warning("could not compare the members: %s", error)

    async def _check_at_start(self) -> None:
        """Compare until a majority agrees or all voters have answered, and raise CORRUPT for those that differ."""
        first, longest = START_PAUSE_SECONDS
        for attempt in count():
            await self._wait_for_leader()
            voters = set(self._node.conf_state.voters)
            if not voters - {self._node.id}:
                return
            try:
                revision, hashes = await self._hashes()
                conclusive = majority(hashes, voters) is not None or voters <= hashes.keys()
                if conclusive or attempt >= PATIENT_ATTEMPTS:
                    await self._raise_alarms(revision, hashes)
                if conclusive:
                    heard = len(hashes.keys() & voters)
                    logger.info("compared with %d of %d voters at revision %d", heard, len(voters), revision)
                    return
            except StatusError as error:
                logger.debug("not compared with the others yet: %s", error)
            await asyncio.sleep(min(first * 2.0 ** min(attempt, 20), longest))

    async def _hashes(self) -> tuple[int, dict[NodeId, int]]:
        """Return the newest revision here, and the hash at it of this member and of each one that answers.

        Raises:
            StatusError: this member could not compute its hash.
        """
        own = await self._hash_history(0)
        request = rpc_pb2.HashKVRequest(revision=own.revision).SerializeToString()
        others = [member for member in self._node.conf_state.members() if member != self._node.id]
        answers = await asyncio.gather(*(self._ask(member, request) for member in others))
        hashes = {self._node.id: own.hash}
        for member, answer in zip(others, answers, strict=True):
            if answer is not None and answer.compact_revision == own.compacted_revision:
                hashes[member] = answer.hash
        return own.revision, hashes

    async def _ask(self, member: NodeId, request: bytes) -> rpc_pb2.HashKVResponse | None:
        try:
            answer = await self._call_peer(member, PEER_HASH_KV, request, CALL_SECONDS)
            return rpc_pb2.HashKVResponse.FromString(answer)
        except (ConnectionError, StatusError) as error:
            # The member is unreachable, lags behind, or has compacted this revision: try again later.
            logger.debug("no hash from member %x: %s", member, error)
            return None

    async def _raise_alarms(self, revision: int, hashes: Mapping[NodeId, int]) -> None:
        """Raise CORRUPT for each member that differs.

        Raises:
            StatusError: an alarm was not committed.
        """
        for member in sorted(divergent(hashes, self._node.conf_state.voters)):
            if not self._alarms.is_on(CORRUPT, member):
                logger.error("member %x differs from the others at revision %d", member, revision)
                await raise_alarm(self._propose, CORRUPT, member)
