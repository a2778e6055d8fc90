"""Takes the members one step towards a list, for `raftctl member reconcile` (docs/decisions/0039).

The leader observes the members, lets `reconcile_plan` choose a step, and proposes it only if no other membership change
has come in between. It keeps nothing between calls, so callers and leaders may stop at any time.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

from raftkv import errors
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileResponse, ReconcileStep
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId, RaftNode, Role
from raftkv.replica.requests import reconcile_plan as plan
from raftkv.replica.requests.forwarding import Forwarder
from raftkv.replica.requests.member_changes import MemberChanges
from raftkv.replica.runtime.protocols import Linearizable, Until
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer.client import NoAnswer, PeerClient

OBSERVE_SECONDS = 1.0
"""Time in which a healthy member answers the leader, and acknowledges the entries that were committed before."""


class Reconciler:
    """Answers `Members.Reconcile` on one member."""

    def __init__(
        self,
        node: RaftNode,
        membership: Membership,
        changes: MemberChanges,
        *,
        until: Until,
        linearizable: Linearizable,
        transfer_leadership: Callable[[Collection[NodeId]], Awaitable[None]],
        peers: PeerClient,
        forwarder: Forwarder,
        max_learners: int,
    ) -> None:
        """Create a reconciler.

        Args:
            node: the Raft node, which is only read.
            membership: the applied members, which are only read.
            changes: checks and proposes a change.
            until: waits for a condition.
            linearizable: waits until a read of the local state is linearizable.
            transfer_leadership: transfers leadership to one of the given voters.
            peers: calls other members.
            forwarder: finds the leader.
            max_learners: the maximum number of learners.
        """
        self._node = node
        self._membership = membership
        self._changes = changes
        self._until = until
        self._linearizable = linearizable
        self._transfer_leadership = transfer_leadership
        self._peers = peers
        self._forwarder = forwarder
        self._max_learners = max_learners

    async def step(self, request: ReconcileRequest) -> ReconcileResponse:
        """Make at most one change, through the leader.

        Raises:
            StatusError: INVALID_ARGUMENT or FAILED_PRECONDITION if the list is refused. After any other code, the
                caller should try again.
        """
        plan.check_list(request.members)
        if not self._node.leader:
            # Do not wait for an election: the caller repeats this call anyway, and shows why.
            raise errors.NoLeader
        return await self._forwarder.at_leader(
            partial(self._step_here, request), partial(self._ask, request), repeatable=False
        )

    async def _ask(self, request: ReconcileRequest, leader: NodeId, timeout: float) -> ReconcileResponse:
        reconciled = await self._peers.reconcile(leader, request, timeout=timeout)
        if reconciled.code:
            raise StatusError(Code(reconciled.code), reconciled.error)
        return reconciled.response

    async def answer(self, request: ReconcileRequest) -> peer_pb2.Reconciled:
        """Make a step on behalf of another member. The response contains the error of a refusal.

        Raises:
            NotLeader: this member does not lead.
        """
        try:
            plan.check_list(request.members)
            return peer_pb2.Reconciled(response=await self._step_here(request))
        except errors.NotLeader:
            raise
        except StatusError as error:
            return peer_pb2.Reconciled(code=error.code, error=error.message)

    async def _step_here(self, request: ReconcileRequest) -> ReconcileResponse:
        # A deposed leader must not report success or a refusal from an old list.
        await self._linearizable()
        as_of, steps = self._membership.changed_at, self._needed_steps(request)
        plan.check_not_opposed(steps, request.expected)
        if not steps:
            return ReconcileResponse()
        seen = await self._observe(steps)
        if as_of != self._membership.changed_at:
            return ReconcileResponse(remaining=steps)
        step, successors, obstacle = plan.decide(steps, seen)
        if successors and not request.dry_run:
            await self._transfer_leadership(successors)
        if step is None or request.dry_run:
            return ReconcileResponse(remaining=steps, obstacle=obstacle)
        try:
            changed = await self._changes.change_here(_change(step), as_of=as_of)
        except errors.NotLeader:
            raise
        except StatusError as error:
            return ReconcileResponse(remaining=steps, obstacle=error.message)
        steps.remove(step)
        step.member.ID = step.member.ID or changed.member.ID
        return ReconcileResponse(done=step, remaining=steps)

    def _needed_steps(self, request: ReconcileRequest) -> list[ReconcileStep]:
        allow_removal = request.allow_removal or request.remove_only
        steps = plan.needed_steps(self._membership.members, request.members, allow_removal=allow_removal)
        return plan.only_removals(steps) if request.remove_only else steps

    async def _observe(self, steps: Sequence[ReconcileStep]) -> plan.Observation:
        """Find out which members are healthy now.

        Every member is called, because Raft's record of a member that has just stopped still looks healthy.
        """
        node, clock = self._node, asyncio.get_running_loop().time
        commit, deadline, members = node.log.commit, clock() + OBSERVE_SECONDS, self._membership.members
        moving = [step.member for step in steps if step.action == plan.UPDATE]
        silences = await asyncio.gather(*map(self._silence, (*members, *moving)))
        problems = {one.ID: silence for one, silence in zip(members, silences, strict=False) if silence}
        not_moved = {one.ID: silence for one, silence in zip(moving, silences[len(members) :], strict=True) if silence}
        answering = [one.ID for one in members if one.ID not in problems]

        def settled() -> bool:
            return node.role is not Role.LEADER or not any(self._problem(one, commit) for one in answering)

        await self._until(settled, deadline - clock())
        if node.role is not Role.LEADER:
            raise errors.NotLeader
        found = {one.ID: problem for one in members if (problem := self._problem(one.ID, commit))}
        return plan.Observation(
            members=members,
            leader=node.id,
            problems=found | problems,
            not_moved=not_moved,
            max_learners=self._max_learners,
        )

    async def _silence(self, member: rpc_pb2.Member) -> str:
        """Return why a member cannot be used at these URLs; empty if it answers at one of them."""
        if self._node.id == member.ID:
            return ""
        urls = list(member.peerURLs)
        if not member.name:
            return f"has not started yet at {','.join(urls)}"
        problems = await asyncio.gather(*(self._probe(member.ID, url) for url in urls))
        return f"does not answer at {urls[0]}: {problems[0]}" if all(problems) else ""

    async def _probe(self, member: NodeId, url: str) -> str:
        try:
            await self._peers.introduce(member, peer_pb2.Introduction(), timeout=OBSERVE_SECONDS, url=url)
        except NoAnswer as error:
            return str(error)
        return ""

    def _problem(self, member: NodeId, commit: int) -> str:
        """Return why Raft could not rely on a member; empty if it could."""
        node = self._node
        if member == node.id:
            return _disk_problem(full=node.disk.full, stalled=node.disk.stalled, damaged=node.disk.damaged)
        progress = node.followers().get(member)
        if progress is None or progress.silent_ticks >= node.config.election_ticks:
            return "does not respond to heartbeats"
        if self._changes.lacks_memory(member) and member in node.conf_state.learners:
            return "has too little memory for the index"
        stalled = progress.disk_ticks >= node.config.election_ticks
        problem = _disk_problem(full=progress.disk_full, stalled=stalled, damaged=progress.damaged)
        if not (problem or progress.has_capacity) and member in node.conf_state.learners:
            return "has a full index, or has only just reconnected"
        return problem or ("has not caught up yet" if progress.match < commit else "")


def _disk_problem(*, full: bool, stalled: bool, damaged: bool) -> str:
    if full or stalled:
        return "has a full disk" if full else "has a stalled disk"
    return "has a damaged store" if damaged else ""


def _change(step: ReconcileStep) -> peer_pb2.MemberChange:
    member = step.member
    if step.action == plan.ADD:
        return peer_pb2.MemberChange(add=rpc_pb2.MemberAddRequest(peerURLs=member.peerURLs, isLearner=True))
    if step.action == plan.PROMOTE:
        return peer_pb2.MemberChange(promote=rpc_pb2.MemberPromoteRequest(ID=member.ID))
    if step.action == plan.UPDATE:
        return peer_pb2.MemberChange(update=rpc_pb2.MemberUpdateRequest(ID=member.ID, peerURLs=member.peerURLs))
    return peer_pb2.MemberChange(remove=rpc_pb2.MemberRemoveRequest(ID=member.ID))
