"""Finds out for the leader what runs at a peer URL (raftkv/replica/members/reconciler.py).

An answer proves little, because a copy of a member's data answers under the same ID. Raft's record of a follower may
describe a process that has since stopped or been cut off. So the probed process makes a linearizable read. Only the
process that exchanges Raft messages with the leader now can complete one.
"""

import asyncio
import random
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import NamedTuple

from raftkv import errors
from raftkv.pb.peer_pb2 import DescribeRequest, ProbeRequest, ProbeResponse
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId, RaftNode
from raftkv.replica.runtime.protocols import Linearizable
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import STRANGER
from raftkv.transport.peer.client import NoAnswer, PeerClient

READ_SECONDS = 1.0
"""Time in which a healthy member completes a linearizable read."""
CALL_SECONDS = 1.5 * READ_SECONDS


class Presence(IntEnum):
    """What runs at a URL. Among several URLs the highest counts, because other members may use any that answers."""

    ABSENT = auto()
    """Nothing, or a process without usable data."""
    CONNECTED = auto()
    """The member itself: it has just read through the leader, or is the leader."""
    DETACHED = auto()
    """A process with the member's data that cannot read: a copy, or the member if it has moved or lags."""
    OUTDATED = auto()
    """A detached process that lacks entries that the member has acknowledged to this leader."""
    FOREIGN = auto()
    """Another member, or one of another cluster or history."""


class Finding(NamedTuple):
    """The result of a probe."""

    presence: Presence
    url: str
    problem: str = ""
    """Cause and remedy unless the member is connected, as the end of a sentence that begins with its name."""
    has_no_data: bool = False
    """Whether a process answers that lacks the member's log."""


@dataclass(eq=False, repr=False)
class Prober:
    """Makes and answers the calls of `Peer.Probe`."""

    node: RaftNode
    membership: Membership
    linearizable: Linearizable
    peers: PeerClient
    rng: random.Random

    def __post_init__(self) -> None:
        self._nonces: set[int] = set()
        """The probes in progress. They tell this process from a copy of a sole voter, which leads and reads too."""

    async def probe(self, member: NodeId, urls: Sequence[str]) -> Finding:
        """As the leader, look for a member at these URLs, with calls of at most `CALL_SECONDS`. It may be this one."""
        return max(await asyncio.gather(*(self._probe(member, url) for url in urls)))

    async def _probe(self, member: NodeId, url: str) -> Finding:
        # Read the progress before the call, because the member may acknowledge more after it has answered.
        progress = self.node.followers().get(member)
        losses, match = (0, 0) if progress is None else (progress.losses, progress.match)
        term, nonce = self.node.log.term(match) or 0, self.rng.getrandbits(64)
        self._nonces.add(nonce)
        try:
            found = await self.peers.call(member, rpcs.PROBE, ProbeRequest(nonce=nonce), timeout=CALL_SECONDS, url=url)
        except NoAnswer as error:
            is_stopped = error.status is not None and error.status.message == errors.Stopped.TEXT
            if is_stopped and await self._lacks_data(member, url):
                return Finding(Presence.ABSENT, url, f"has no usable data at {url}: see its log", has_no_data=True)
            return _unanswered(url, error)
        finally:
            self._nonces.discard(nonce)
        if found.connected:
            return Finding(Presence.CONNECTED, url)
        # A member that has counted a new loss of entries, after a power failure, recovers by itself.
        shorter = found.last_index < match or found.last_term < term
        if found.losses < losses or (found.losses == losses and shorter):
            problem = (
                f"lacks entries that it has acknowledged, so {url} runs an old copy of its data. Start it there with "
                "its current data, or remove it (`raftctl member remove`) and start it empty"
            )
            return Finding(Presence.OUTDATED, url, problem)
        problem = f"has not caught up yet at {url}. If this lasts, check that it can reach the leader's peer URL"
        return Finding(Presence.DETACHED, url, problem)

    async def _lacks_data(self, member: NodeId, url: str) -> bool:
        """Return whether a process without a replica lacks a member's log. It may only be starting, or in repair."""
        try:
            found = await self.peers.call_at(url, rpcs.DESCRIBE, DescribeRequest(), timeout=CALL_SECONDS)
        except NoAnswer, errors.NotLeader:
            return False
        return found.empty or found.identity.member_id != member

    async def answer(self, sender: NodeId, request: ProbeRequest) -> ProbeResponse:
        """Describe this process to the leader `sender`."""
        node = self.node
        if sender == node.id:
            connected = request.nonce in self._nonces
        else:
            connected = node.leader == sender and await self.can_read()
        return ProbeResponse(
            connected=connected, last_index=node.log.last_index, last_term=node.log.last_term, losses=node.losses
        )

    async def can_read(self) -> bool:
        """Return whether this member completes a linearizable read within `READ_SECONDS`."""
        as_of = None
        try:
            async with asyncio.timeout(READ_SECONDS):
                # Read again after a membership change, which may have moved the leader out of reach.
                while as_of != self.membership.changed_at:
                    as_of = self.membership.changed_at
                    await self.linearizable()
        except TimeoutError, StatusError:
            return False
        return True


def _unanswered(url: str, error: NoAnswer) -> Finding:
    status = error.status
    if status is None:
        return Finding(Presence.ABSENT, url, f"does not answer at {url}: {error}")
    if status.code is not Code.FAILED_PRECONDITION:
        return Finding(Presence.ABSENT, url, f"is starting at {url}, or has no usable data there: see its log")
    if status.message == errors.ClusterIDMismatch.TEXT:
        cause = "belongs to another cluster"
    elif status.message.startswith(STRANGER):
        cause = "belongs to another history: it or this cluster was restored, forced or founded again"
    else:
        cause = "is another member of this cluster, or a former one"
    remedy = "Correct the list, or stop that process and start the right one"
    return Finding(Presence.FOREIGN, url, f"is not at {url}: the process there {cause}. {remedy}")
