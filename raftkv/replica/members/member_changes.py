"""Membership changes, which the leader checks and replicates one at a time (dissertation section 4.1).

Other members forward changes to the leader, because only the leader knows which members are reachable and how far
learners have caught up. The checks ensure that a majority of working members remains; the errors are etcd's.
`membership` applies the entry of a change, and may still refuse it then.

A leader that is being removed or moved first transfers leadership, and its successor makes the change.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.urls import url_problem
from raftkv.raft import NOBODY, NodeId, ProposalDropped, RaftNode, Role
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.members import replacement
from raftkv.replica.runtime.protocols import Linearizable, Until
from raftkv.replica.state.membership import Membership
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)


READY_SHARE = 0.9
"""A learner may be promoted once its log is at least this fraction of the leader's, as in etcd."""
PROMOTE_SECONDS = 1.0
"""Shortest time between two attempts to promote a learner automatically."""
PROMOTE_LAG = 100
"""Maximum number of entries that a learner may lack to be promoted automatically."""
_CANNOT_GROW = (
    "raftkv: the only voter cannot send its damaged store to a second one, so the cluster would lose its quorum. First "
    "remove the damage, as the member's log describes"
)
_STILL_SCRUBBING = "raftkv: the only voter is still verifying the store that it must send to a second one: try again"
SCRUB_WAIT_SECONDS = 3.0
"""Longest wait for the scrub before a second voter is added. It is shorter than the default timeout of etcdctl."""


@dataclass(eq=False, repr=False)
class MemberChanges:
    """The membership changes that go through one member.

    Invariants:
    1. At most one change proposed by this leader has not been applied yet.
    """

    node: RaftNode
    membership: Membership
    conf_changes: ConfChanges
    linearizable: Linearizable
    transfer_leadership: Callable[[], Awaitable[None]]
    """Transfers leadership before this member is removed or moved."""
    wake: Callable[[], None]
    until: Until
    peers: PeerClient
    forwarder: Forwarder
    is_connected: Callable[[NodeId], bool]
    """Returns whether messages reach a member."""
    is_damaged: Callable[[], bool]
    """Returns whether this member's store has known damage."""
    index_bytes: Callable[[], int]
    """Returns the memory of this member's index, but at most its limit."""
    scrub: Callable[[float], Awaitable[bool]]
    """Verifies the store, and returns whether that has ended within the given seconds."""
    rng: random.Random
    timeout_seconds: float
    """The timeout of a request."""
    strict: bool
    """Whether to refuse changes that could cost the quorum."""
    max_learners: int
    """The maximum number of learners."""

    def __post_init__(self) -> None:
        self._lock = asyncio.Lock()
        self.promoted = 0
        """Number of learners promoted while this member led."""
        self.not_promoted: Counter[str] = Counter()
        """Number of promotions that failed while this member led, by reason."""

    # Requests

    async def change(self, wanted: peer_pb2.MemberChange) -> peer_pb2.MemberChanged:
        """Change the members through the leader.

        On return, the change has been applied here, unless it removes this member or replaces all its peer URLs.

        Raises:
            EtcdError: the change is refused.
            Timeout, TimeoutDueToConnectionLost: the outcome is unknown, or there was no leader.
        """
        return await self.forwarder.at_leader(
            partial(self.change_here, wanted), partial(self._ask, wanted), repeatable=False
        )

    async def _ask(self, wanted: peer_pb2.MemberChange, leader: NodeId, timeout: float) -> peer_pb2.MemberChanged:
        cut_off = self._cuts_off(wanted)
        changed = await self.peers.call(leader, rpcs.CHANGE_MEMBERS, wanted, timeout=timeout)
        if changed.code:
            raise StatusError(Code(changed.code), changed.error)
        if not cut_off:
            await self.linearizable()
        return changed

    def _cuts_off(self, wanted: peer_pb2.MemberChange) -> bool:
        """Whether this member receives no messages after a change: it is removed, or keeps none of its URLs."""
        own = self.node.id
        if own == wanted.update.ID:
            return {*wanted.update.peerURLs}.isdisjoint(self.membership.peers.get(own, ()))
        return own == wanted.remove.ID

    async def answer(self, wanted: peer_pb2.MemberChange) -> peer_pb2.MemberChanged:
        """Change the members on behalf of another member. The response contains the error of a refused change.

        Raises:
            NotLeader: this member does not lead.
        """
        try:
            return await self.change_here(wanted)
        except errors.NotLeader:
            raise
        except StatusError as error:
            return peer_pb2.MemberChanged(code=error.code, error=error.message)

    async def change_here(self, wanted: peer_pb2.MemberChange, *, as_of: int | None = None) -> peer_pb2.MemberChanged:
        """Change the members as the leader. With `as_of`, the last change must still be the one at that log index.

        Raises:
            NotLeader: this member does not lead, lost leadership before it proposed anything, or must first transfer
                it.
            StatusError: the change is refused.
            Timeout: the change was proposed, but its outcome is unknown.
        """
        promotes = wanted.HasField("promote")
        try:
            async with self._lock:
                change = await self._decided(wanted)
                if self._cuts_off(wanted):
                    await self.transfer_leadership()
                    change = await self._decided(wanted)
                    if wanted.HasField("remove"):
                        # The transfer failed, so the caller tries again. If this member committed its own removal and
                        # stopped, the others might never learn of the commit, and wait for its vote for ever.
                        raise errors.NotLeader
                if as_of not in (None, self.membership.changed_at):
                    raise StatusError(Code.ABORTED, "raftkv: another membership change came first")
                await self._through_the_log(change)
                members = self.membership.members
        except StatusError as error:
            if promotes and not isinstance(error, errors.NotLeader):
                self.not_promoted[error.message] += 1
            raise
        self.promoted += promotes
        logger.info("the members have changed (%s): %s", change.WhichOneof("change"), self.membership.conf_state)
        return peer_pb2.MemberChanged(member=change.add if change.HasField("add") else None, members=members)

    async def replace(self, request: peer_pb2.RejoinRequest) -> NodeId:
        """As the leader, replace a member that has lost its data by a learner, and return the learner's ID.

        --max-learners does not apply: the learner takes a place that exists.

        Raises:
            ReplacementRefused: a rule in `replacement` forbids it.
            NotLeader: this member does not lead.
            Timeout: the outcome is unknown.
        """
        async with self._lock:
            await self._wait_for_earlier_changes()
            old = replacement.choose(self.node, self.membership, request)
            change = log_pb2.Replacement(old=old, new=self._unused_id(), name=request.name)
            await self._through_the_log(log_pb2.ConfChange(replace=change))
        failpoint("rejoin-applied")
        logger.warning("member %s (%x) has lost its data, and was replaced by learner %x", change.name, old, change.new)
        return change.new

    async def confirm_majority(self) -> bool:
        """Return whether the leader confirms that a healthy majority of the voters holds every committed entry."""
        if self.node.leader in (NOBODY, self.node.id):
            return replacement.has_healthy_majority(self.node)
        try:
            request = peer_pb2.DescribeRequest()
            answer = await self.peers.call(self.node.leader, rpcs.DESCRIBE, request, timeout=self.timeout_seconds)
            return answer.known.healthy_majority
        except NoAnswer:
            return False

    # Through the log

    async def _decided(self, wanted: peer_pb2.MemberChange) -> log_pb2.ConfChange:
        """Check a change, and return the `ConfChange` for it.

        The caller must propose it in the same event loop iteration, before the members can change again.
        """
        # Commit the history ID and this member's name first. A second voter needs both to start, and later commits
        # need its vote.
        if not await self.until(lambda: not self.membership.serves_unnamed(self.node.id), self.timeout_seconds):
            raise errors.Timeout
        await self._wait_for_earlier_changes()
        adds_voter = wanted.HasField("add") and not wanted.add.isLearner
        if self.strict and adds_voter and len(self.node.conf_state.voters) == 1:
            # Scrub first. If damage only showed while the snapshot is sent, the second voter could not catch up, and
            # the cluster would lose its quorum.
            if not await self.scrub(SCRUB_WAIT_SECONDS):
                raise StatusError(Code.UNAVAILABLE, _STILL_SCRUBBING)
            await self._wait_for_earlier_changes()
        return self._decide(wanted)

    async def _wait_for_earlier_changes(self) -> None:
        await self.until(lambda: self.node.role is not Role.LEADER or self.node.may_change_conf, self.timeout_seconds)
        if self.node.role is not Role.LEADER:
            raise errors.NotLeader
        if not self.node.may_change_conf:
            raise errors.Timeout

    async def _through_the_log(self, change: log_pb2.ConfChange) -> None:
        self.membership.versions.require(change.WhichOneof("change") or "")
        change.id = self.rng.getrandbits(63) | 1
        applied = self.conf_changes.expect(change.id)
        try:
            self.node.propose_conf_change(change.SerializeToString())
            self.wake()
            async with asyncio.timeout(self.timeout_seconds):
                await applied
        except ProposalDropped as error:
            raise errors.NotLeader from error
        except TimeoutError as error:
            raise errors.Timeout from error
        finally:
            self.conf_changes.forget(change.id)

    # Checks

    def lacks_memory(self, follower: NodeId) -> bool:
        """As the leader, return whether this member's index exceeds a follower's limit. An equal limit is enough.

        The follower's own index shows that too late, because it acknowledges entries before it has applied them.
        """
        return 0 < self.node.followers()[follower].max_index_bytes < self.index_bytes()

    def _decide(self, wanted: peer_pb2.MemberChange) -> log_pb2.ConfChange:
        kind = wanted.WhichOneof("change")
        if kind == "add":
            return self._decide_add(wanted.add)
        if kind == "remove":
            return self._decide_remove(wanted.remove.ID)
        if kind == "promote":
            return self._decide_promote(wanted.promote.ID)
        if kind == "update":
            return self._decide_update(wanted.update)
        raise StatusError(Code.UNIMPLEMENTED, "raftkv: this member does not know this kind of membership change")

    def _decide_add(self, request: rpc_pb2.MemberAddRequest) -> log_pb2.ConfChange:
        urls = _checked(request.peerURLs)
        conf_state = self.node.conf_state
        if self.strict:
            voters = conf_state.voters
            after = len(voters) + (0 if request.isLearner else 1)
            if not request.isLearner and after == 2 and self.is_damaged():
                raise StatusError(Code.FAILED_PRECONDITION, _CANNOT_GROW)
            # Skip both checks for the second voter: a majority of two includes the new member, which has not started.
            if not request.isLearner and after > 2:
                self._check_started(voters, after)
            if after != 2:
                self._check_reached(voters, after)
        self.membership.check_urls(urls)
        if request.isLearner and len(conf_state.learners) >= self.max_learners:
            raise errors.TooManyLearners
        return log_pb2.ConfChange(add=rpc_pb2.Member(ID=self._unused_id(), peerURLs=urls, isLearner=request.isLearner))

    def _unused_id(self) -> NodeId:
        used = {0, *self.node.conf_state.members(), *self.membership.removed}
        while (chosen := self.rng.getrandbits(64)) in used:
            pass
        return chosen

    def _decide_remove(self, member: NodeId) -> log_pb2.ConfChange:
        self.membership.get(member)
        voters = self.node.conf_state.voters
        others = [voter for voter in voters if voter != member]
        if not others:
            raise errors.MemberNotEnoughStarted
        if self.strict and member in voters:
            self._check_started(others, len(others))
            # An unreachable voter does not contribute to the quorum, so removing it is safe.
            if self._reached(member):
                self._check_reached(others, len(others))
        return log_pb2.ConfChange(remove=member)

    def _decide_promote(self, member: NodeId) -> log_pb2.ConfChange:
        found = self.membership.get(member)
        if not found.isLearner:
            raise errors.MemberNotLearner
        if not found.name or self._matched(member) < READY_SHARE * self.node.log.last_index:
            raise errors.LearnerNotReady
        # Refuse a learner that lacks a snapshot, or has not told this leader that it has room. It would not help a
        # quorum, and as a voter with a full disk or index it could stop all puts with NOSPACE.
        progress = self.node.followers()[member]
        if (
            not progress.has_capacity
            or self.lacks_memory(member)
            or progress.needs_snapshot(self.node.log.snapshot_index)
        ):
            raise errors.LearnerNotReady
        if self.strict:
            # An unreachable learner would count towards the quorum from now on, however complete its log is.
            if not self._reached(member):
                raise errors.LearnerNotReady
            voters = [*self.node.conf_state.voters, member]
            self._check_started(voters, len(voters))
            self._check_reached(voters, len(voters))
        return log_pb2.ConfChange(promote=member)

    def _decide_update(self, request: rpc_pb2.MemberUpdateRequest) -> log_pb2.ConfChange:
        urls = _checked(request.peerURLs)
        self.membership.get(request.ID)
        self.membership.check_urls(urls, request.ID)
        return log_pb2.ConfChange(update=rpc_pb2.Member(ID=request.ID, peerURLs=urls))

    def _check_started(self, voters: Sequence[NodeId], count: int) -> None:
        """Check that a majority of `count` voters has started."""
        if sum(bool(self.membership.get(voter).name) for voter in voters) * 2 <= count:
            raise errors.MemberNotEnoughStarted

    def _check_reached(self, voters: Sequence[NodeId], count: int) -> None:
        """Check that a majority of `count` voters is reachable."""
        if sum(map(self._reached, voters)) * 2 <= count:
            raise errors.Unhealthy

    def _reached(self, member: NodeId) -> bool:
        return member == self.node.id or self.is_connected(member)

    def _matched(self, member: NodeId) -> int:
        return self.node.match_indexes().get(member, 0)

    # Automatic promotion

    async def promote_learners(self) -> None:
        """As the leader, promote each learner that has replaced a voter once it has caught up. Runs until cancelled."""
        logged: dict[NodeId, str] = {}
        while True:
            await self.until(lambda: any(map(self._awaits_promotion, self.node.conf_state.learners)), lazy=True)
            for learner in filter(self._awaits_promotion, self.node.conf_state.learners):
                try:
                    await self.change_here(peer_pb2.MemberChange(promote=rpc_pb2.MemberPromoteRequest(ID=learner)))
                except StatusError as error:
                    if logged.get(learner) != error.message:
                        logged[learner] = error.message
                        logger.info("could not promote learner %x, will retry: %s", learner, error.message)
            await asyncio.sleep(PROMOTE_SECONDS)

    def _awaits_promotion(self, learner: NodeId) -> bool:
        if self.node.role is not Role.LEADER or not self.membership.lineage(learner).promote:
            return False
        return self._reached(learner) and self._matched(learner) + PROMOTE_LAG >= self.node.log.last_index


def _checked(urls: Sequence[str]) -> list[str]:
    """Return peer URLs in etcd's order.

    Raises:
        MemberBadURLs: the list is empty or contains an invalid URL.
    """
    if not urls or any(url_problem(url, listen=False) for url in urls):
        raise errors.MemberBadURLs
    return sorted(urls)
