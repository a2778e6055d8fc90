"""The consistency check: members compare their state at one applied index (docs/design.md#repair).

Every member proposes a `state_check` entry after its start, and the leader does so periodically. Each member that
applies the check asks the others for their hashes. A member whose hash differs from that of a majority of the voters
stops serving, and is repaired. If the hashes differ and none has a majority, the correct state is unknown. The member
that began the check then raises CORRUPT for all that answered, after giving missing voters time to start.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from itertools import count
from typing import NamedTuple

from raftkv.pb import peer_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import NodeId, Role
from raftkv.replica.integrity.state_hashes import StateHashes
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.replica.runtime.protocols import Proposer, RaftView
from raftkv.replica.state.alarms import CORRUPT, Alarms, raise_alarm
from raftkv.replica.state.changes import StateHash
from raftkv.system.backoff import Backoff
from raftkv.system.timeouts import HASH_CALL_SECONDS
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)

PAUSE_SECONDS = (0.25, 30.0)
"""Shortest and longest pause between attempts to compare."""
ATTEMPTS_BEFORE_ALARM = 7
"""Number of inconclusive comparisons before CORRUPT is raised without the missing voters: about half a minute."""


class Comparison(NamedTuple):
    """The hashes of the members that have answered, at one index."""

    applied_index: int
    voters: Collection[NodeId]
    digests: dict[NodeId, bytes]
    damaged: Collection[NodeId] = ()
    """The members that know of damage in their files. Their hashes count, because no hash depends on a file."""

    def majority(self, without: Collection[NodeId] = ()) -> bytes | None:
        """Return the hash of more than half of all voters, or None. The hashes of `without` do not count."""
        votes = Counter(
            digest for member, digest in self.digests.items() if member in self.voters and member not in without
        )
        return next((digest for digest, number in votes.items() if number * 2 > len(self.voters)), None)

    @property
    def undecided(self) -> bool:
        """Whether members differ, and no majority agrees."""
        return len(set(self.digests.values())) > 1 and self.majority() is None


@dataclass(eq=False, repr=False)
class ConsistencyChecker:
    """Compares the state of this member with that of the others."""

    node: RaftView
    alarms: Alarms
    hashes: StateHashes
    is_damaged: Callable[[], bool]
    """Returns whether this member's store has known damage."""
    wait_for_leader: Callable[[], Awaitable[None]]
    """Waits until a leader is known."""
    peers: PeerClient
    propose: Proposer
    fail: Callable[[StateDiffers], None]
    """Stops this member if its state differs from that of a majority."""

    async def answer(self, index: int) -> peer_pb2.StateHash:
        """Return this member's hash at a state check, with the errors of `StateHashes.at`."""
        found = await self.hashes.at(index)
        return peer_pb2.StateHash(version=found.version, digest=found.digest, damaged=self.is_damaged())

    async def compare(self, index: int, enough: Callable[[Comparison], object] = Comparison.majority) -> Comparison:
        """Collect hashes at a state check until they are `enough`. Stop this member if it differs from a majority.

        Raises:
            StatusError: this member has no hash there.
        """
        own_id, conf_state = self.node.id, self.node.conf_state
        request = peer_pb2.StateHashRequest(index=index)
        others = [member for member in conf_state.members() if member != own_id]
        answers: asyncio.Queue[tuple[NodeId, peer_pb2.StateHash | None]] = asyncio.Queue()

        async def ask(member: NodeId) -> None:
            answers.put_nowait((member, await self._ask(member, request)))

        asking = [asyncio.ensure_future(ask(member)) for member in others]
        try:
            own = await self.answer(index)
            damaged = [own_id] if own.damaged else []
            comparison = Comparison(index, conf_state.voters, {own_id: own.digest}, damaged)
            for _ in others:
                if enough(comparison):
                    break
                member, answer = await answers.get()
                if answer is not None and answer.version == own.version:
                    comparison.digests[member] = answer.digest
                    if answer.damaged:
                        damaged.append(member)
        finally:
            for task in asking:
                task.cancel()
        if comparison.majority() not in (None, own.digest):
            self.fail(StateDiffers(f"its state at index {index} differs from that of a majority"))
        return comparison

    async def agreed_hash(self) -> StateHash | None:
        """Propose a state check, and return this member's hash there; None unless a majority has the same.

        Raises:
            StatusError: the check is not committed, or this member has no hash there.
        """
        own = await self.hashes.at(await self.hashes.check())
        return own if (await self.compare(own.applied_index)).majority() == own.digest else None

    async def _ask(self, member: NodeId, request: peer_pb2.StateHashRequest) -> peer_pb2.StateHash | None:
        try:
            return await self.peers.call(member, rpcs.HASH_STATE, request, timeout=HASH_CALL_SECONDS)
        except NoAnswer as error:
            logger.debug("no hash from member %x: %s", member, error)
            return None

    async def follow(self) -> None:
        """Compare this member's hash with those of its peers at every state check in the log, until cancelled."""
        while True:
            index = await self.hashes.next_check()
            try:
                await self.compare(index)
            except StatusError as error:
                logger.debug("not compared with the others: %s", error)

    async def run(self, *, at_start: bool, interval_seconds: float) -> None:
        """Begin checks: once after the start, and periodically while this member leads (0: never).

        Runs until cancelled, or until nothing remains to be done.
        """
        if at_start:
            await self._check(logging.INFO)
        while interval_seconds:
            await asyncio.sleep(interval_seconds)
            if self.node.role is Role.LEADER:
                await self._check(logging.DEBUG)

    async def _check(self, log_level: int) -> None:
        """Compare until a majority agrees, or CORRUPT has been raised."""
        backoff = Backoff(*PAUSE_SECONDS)
        for attempt in count():
            await self.wait_for_leader()
            if self.node.conf_state.members() == (self.node.id,):
                return
            try:
                found = await self.compare(await self.hashes.check())
                heard = len(found.digests.keys() & found.voters)
                if found.majority() == found.digests[self.node.id]:
                    text = "the store's hash was compared with %d of %d voters at index %d, and a majority agrees"
                    logger.log(log_level, text, heard, len(found.voters), found.applied_index)
                if found.majority() is not None:
                    return
                if found.undecided and (heard == len(found.voters) or attempt >= ATTEMPTS_BEFORE_ALARM):
                    await self._raise_alarms(found)
                    return
            except StatusError as error:
                logger.debug("not compared with the others yet: %s", error)
            await asyncio.sleep(backoff.next_delay())

    async def _raise_alarms(self, found: Comparison) -> None:
        for member in sorted(found.digests):
            if not self.alarms.is_on(CORRUPT, member):
                logger.error(
                    "the members differ at index %d, and no majority agrees with member %x. Save a snapshot of each "
                    "(`raftctl snapshot save`), and restore all from the one that you want to keep",
                    *(found.applied_index, member),
                )
                await raise_alarm(self.propose, CORRUPT, member)
