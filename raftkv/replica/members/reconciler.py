"""Takes the members one step towards a list, for `raftctl member reconcile`.

The leader observes the members, lets `reconcile_plan` choose a step, and proposes it only if no other membership change
has come in between. It keeps nothing between calls, so callers and leaders may stop at any time.

Callers are scripts and Kubernetes Jobs, which are killed, repeated and run twice at once. If they checked the members'
health themselves, two of them could each remove a member that the other has counted on. So each call has the whole
list, and the leader confirms its leadership and probes every member. It compares members by peer URL and name, because
a rejoin changes the ID.

A response does not prove health, because a copy of a member's data answers under the same ID. A healthy member
completes a linearizable read, has acknowledged every committed entry, and reports no full, stalled or damaged disk. A
stopped member moves only to a process that has all that it has acknowledged to this leader. Each call carries the steps
that remained after the previous one. If more is needed now, someone else is working in another direction, and the call
is refused. One of two opposed runs therefore stops, without a lock.

- A member can still fail just after it has answered, and only the leader's path to a new URL is tested.
- A shrink waits while a listed member is down. `raftctl member remove` remains for that case.
- An old copy passes for a stopped member if the leader has changed since that member stopped. It then catches up from a
  quorum that holds every committed entry.

The list is not stored: a forgotten one would act much later, and undo an operator's `member remove`. Joint consensus is
not needed, because learners have to catch up first either way.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileResponse, ReconcileStep
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId, RaftNode, Role
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.members import reconcile_plan as plan
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.members.probes import Finding, Presence, Prober
from raftkv.replica.runtime.protocols import Linearizable, Until
from raftkv.replica.state.membership import Membership
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient

OBSERVE_SECONDS = 1.0
"""Time in which a healthy member acknowledges the entries that were committed before."""


@dataclass(eq=False, repr=False)
class Reconciler:
    """Answers `Members.Reconcile` on one member."""

    node: RaftNode
    membership: Membership
    changes: MemberChanges
    prober: Prober
    until: Until
    linearizable: Linearizable
    transfer_leadership: Callable[[Collection[NodeId]], Awaitable[None]]
    """Transfers leadership to one of the given voters."""
    peers: PeerClient
    forwarder: Forwarder
    max_learners: int
    """The maximum number of learners."""

    async def step(self, request: ReconcileRequest) -> ReconcileResponse:
        """Make at most one change, through the leader.

        Raises:
            StatusError: INVALID_ARGUMENT or FAILED_PRECONDITION if the list is refused. After any other code, the
                caller should try again.
        """
        plan.check_list(request.members)
        if not self.node.leader:
            # Do not wait for an election: the caller repeats this call anyway, and shows why.
            raise errors.NoLeader
        return await self.forwarder.at_leader(
            partial(self._step_here, request), partial(self._ask, request), repeatable=False
        )

    async def _ask(self, request: ReconcileRequest, leader: NodeId, timeout: float) -> ReconcileResponse:
        reconciled = await self.peers.call(leader, rpcs.RECONCILE, request, timeout=timeout)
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
        await self.linearizable()
        as_of, steps = self.membership.changed_at, self._needed_steps(request)
        plan.check_not_opposed(steps, request.expected)
        if not steps:
            return ReconcileResponse()
        seen = await self._observe(steps)
        if as_of != self.membership.changed_at:
            return ReconcileResponse(remaining=steps)
        step, successors, obstacle = plan.decide(steps, seen)
        if successors and not request.dry_run:
            await self.transfer_leadership(successors)
        if step is None or request.dry_run:
            return ReconcileResponse(remaining=steps, obstacle=obstacle, lost=plan.lost_voters(seen))
        try:
            changed = await self.changes.change_here(_change(step), as_of=as_of)
        except errors.NotLeader:
            raise
        except StatusError as error:
            return ReconcileResponse(remaining=steps, obstacle=error.message)
        steps.remove(step)
        step.member.ID = step.member.ID or changed.member.ID
        return ReconcileResponse(done=step, remaining=steps)

    def _needed_steps(self, request: ReconcileRequest) -> list[ReconcileStep]:
        allow_removal = request.allow_removal or request.remove_only
        steps = plan.needed_steps(self.membership.members, request.members, allow_removal=allow_removal)
        return plan.only_removals(steps) if request.remove_only else steps

    async def _observe(self, steps: Sequence[ReconcileStep]) -> plan.Observation:
        """Find out which members are healthy now.

        Every member is probed, because Raft's record of a member that has just stopped still looks healthy.
        """
        node, clock = self.node, asyncio.get_running_loop().time
        commit, deadline, members = node.log.commit, clock() + OBSERVE_SECONDS, self.membership.members
        moving = {step.member.ID: step.member for step in steps if step.action == plan.UPDATE}
        listed = [one for one in members if node.id != one.ID or one.ID in moving]
        at_listed, at_wanted = await asyncio.gather(self._probe(listed), self._probe(moving.values()))
        # The leader need not be able to reach itself.
        problems = {one: found.problem for one, found in at_listed.items() if found.problem and one != node.id}
        for one in listed:
            if not one.name and at_listed[one.ID].presence is not Presence.FOREIGN:
                problems[one.ID] = f"has not joined yet at {','.join(one.peerURLs)}"
        answering = [one.ID for one in members if one.ID not in problems]

        def settled() -> bool:
            return node.role is not Role.LEADER or not any(self._problem(one, commit) for one in answering)

        await self.until(settled, deadline - clock())
        if node.role is not Role.LEADER:
            raise errors.NotLeader
        for one in members:
            # Raft may know why a running member cannot read, such as a full disk.
            detached = one.name and one.ID in problems and at_listed[one.ID].presence is Presence.DETACHED
            if (detached or one.ID in answering) and (problem := self._problem(one.ID, commit)):
                problems[one.ID] = problem
        return plan.Observation(
            members=members,
            leader=node.id,
            problems=problems,
            at_listed=at_listed,
            at_wanted=at_wanted,
            max_learners=self.max_learners,
        )

    async def _probe(self, members: Collection[rpc_pb2.Member]) -> dict[NodeId, Finding]:
        findings = await asyncio.gather(*(self.prober.probe(one.ID, one.peerURLs) for one in members))
        return {one.ID: finding for one, finding in zip(members, findings, strict=True)}

    def _problem(self, member: NodeId, commit: int) -> str:
        """Return why Raft could not rely on a member; empty if it could."""
        node = self.node
        if member == node.id:
            return _disk_problem(full=node.disk.full, stalled=node.disk.stalled, damaged=node.disk.damaged)
        progress = node.followers().get(member)
        if progress is None or progress.silent_ticks >= node.config.election_ticks:
            return "does not respond to heartbeats"
        if self.changes.lacks_memory(member) and member in node.conf_state.learners:
            return "has too little memory for the index"
        stalled = progress.disk_ticks >= node.config.election_ticks
        problem = _disk_problem(full=progress.disk_full, stalled=stalled, damaged=progress.damaged)
        if not (problem or progress.has_capacity) and member in node.conf_state.learners:
            return "has only just reconnected"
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
