"""The leader's rules for replacing a member that has lost its data (docs/design.md#rejoining).

A replacement is an ordinary membership change, so Raft is safe whatever the caller claims. These rules keep a removed
member out, a live member in, and the cluster available. Time is counted in ticks, so a pause of the leader is not taken
for silence of a member.
"""

from collections.abc import Collection, Sequence

from raftkv.pb import rpc_pb2
from raftkv.pb.peer_pb2 import RejoinRequest, RejoinResponse
from raftkv.raft import NodeId, RaftNode, Role
from raftkv.replica.state.membership import Membership

SILENT_ELECTIONS = 3
"""Election timeouts for which the old member must have been silent."""
PROMPT_ATTEMPTS = 3
"""Number of replacements in a row, without a promotion, after which each further one doubles the required silence."""
MAX_DOUBLINGS = 8


class ReplacementRefused(Exception):
    """The leader's refusal to replace a member. The message is the reason, and `outcome` says how to go on."""

    def __init__(self, outcome: RejoinResponse.Outcome, reason: str) -> None:
        super().__init__(reason)
        self.outcome = outcome


def listed_at(members: Sequence[rpc_pb2.Member], urls: Collection[str]) -> rpc_pb2.Member | None:
    """Return the member that has one of these peer URLs."""
    return next((member for member in members if any(url in urls for url in member.peerURLs)), None)


def choose(node: RaftNode, membership: Membership, request: RejoinRequest) -> NodeId:
    """Return the member that a caller may replace now. `node` leads, and has applied all membership changes.

    Raises:
        ReplacementRefused: there is none.
    """
    old = _place(membership, request)
    _check_silent(node, old, membership.lineage(old).attempts)
    _check_majority(node, old)
    _check_no_other(node, membership, old)
    return old


def _place(membership: Membership, request: RejoinRequest) -> NodeId:
    """Return the current member that the caller stands for."""
    if former := request.former_id:
        heirs = (one for one in membership.members if former in (one.ID, *membership.lineage(one.ID).predecessors))
        found = next(heirs, None)
        missing = f"member {former:x} has been permanently removed from the cluster"
    else:
        found = listed_at(membership.members, request.peer_urls)
        missing = f"the cluster has no member {request.name} at {','.join(request.peer_urls)}"
    if found is None:
        raise ReplacementRefused(RejoinResponse.NOT_A_MEMBER, missing)
    # Accept an empty name, because a member may lose its data before it has published its name.
    if found.name not in ("", request.name):
        raise ReplacementRefused(
            RejoinResponse.NOT_A_MEMBER, f"member {found.ID:x} is named {found.name}, not {request.name}"
        )
    # Refuse a caller at other URLs, such as one with a copy of the data. Messages for the new learner would go to the
    # listed URLs, and never reach it.
    if request.peer_urls and not listed_at([found], request.peer_urls):
        raise ReplacementRefused(RejoinResponse.NOT_A_MEMBER, f"member {found.ID:x} is at {','.join(found.peerURLs)}")
    return found.ID


def _check_silent(node: RaftNode, old: NodeId, attempts: int) -> None:
    if _responds(node, old):
        raise ReplacementRefused(RejoinResponse.ALIVE, f"member {old:x} still responds to the leader")
    elections = SILENT_ELECTIONS << min(max(0, attempts + 1 - PROMPT_ATTEMPTS), MAX_DOUBLINGS)
    if node.followers()[old].observed_silence < elections * node.config.election_ticks:
        reason = f"member {old:x} must be silent for {elections} election timeouts"
        if attempts >= PROMPT_ATTEMPTS:
            reason += f", because it was replaced {attempts} times without becoming a voter: check its disk"
        raise ReplacementRefused(RejoinResponse.WAIT, reason)


def _check_majority(node: RaftNode, old: NodeId) -> None:
    """Check that enough healthy voters remain to commit the replacement at once.

    An uncommitted entry would stay in the log, and might remove the member long after its data has been restored.
    """
    voters = node.conf_state.voters
    healthy = [voter for voter in voters if voter != old and _healthy(node, voter)]
    if not node.conf_state.has_quorum(healthy):
        raise ReplacementRefused(RejoinResponse.NO_MAJORITY, f"only {len(healthy)} of {len(voters)} voters are healthy")


def _check_no_other(node: RaftNode, membership: Membership, old: NodeId) -> None:
    """Let one member rejoin at a time. A learner that has gone silent must not block the others for ever."""
    for learner in node.conf_state.learners:
        if learner != old and membership.lineage(learner).promote and _responds(node, learner):
            raise ReplacementRefused(
                RejoinResponse.WAIT, f"member {learner:x} is rejoining, and must be promoted first"
            )


def has_healthy_majority(node: RaftNode) -> bool:
    """Return whether `node` leads, and a majority of the voters is healthy and knows of no damage in its stores."""
    # A new leader does not know what is committed before an entry of its own term is.
    if node.role is not Role.LEADER or node.log.term(node.log.commit) != node.term:
        return False
    damaged = {node.id: node.disk.damaged} | {peer: one.damaged for peer, one in node.followers().items()}
    voters = node.conf_state.voters
    return node.conf_state.has_quorum([voter for voter in voters if _healthy(node, voter) and not damaged[voter]])


def _responds(node: RaftNode, member: NodeId) -> bool:
    return member == node.id or node.followers()[member].silent_ticks < node.config.election_ticks


def _healthy(node: RaftNode, voter: NodeId) -> bool:
    """Whether a voter responds, holds every committed entry, and has a disk that is not stalled."""
    if voter == node.id:
        return not node.disk.stalled
    progress = node.followers()[voter]
    working = progress.disk_ticks < node.config.election_ticks
    return _responds(node, voter) and progress.match >= node.log.commit and working
