"""Says in one line what a member is doing or waiting for. `systemctl status` shows that line."""

from collections.abc import Iterable

from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.server.member.states import CurrentState, State


def describe(current: CurrentState, replica: Replica, *, ready: bool) -> str:
    """Return the activity of a member with a replica. `ready` is whether it has caught up since its start."""
    state, node, components = current.state, replica.node, replica.components
    members = {one.ID: one for one in replica.state.membership.members}

    def name(member: NodeId) -> str:
        return members[member].name or f"{member:x}" if member in members else f"{member:x}"

    def listed(ids: Iterable[NodeId]) -> str:
        return ", ".join(sorted(" at ".join([name(one), *members[one].peerURLs[:1]]) for one in ids if one in members))

    if state is State.SUPERSEDED and (successor := replica.api.standing.successor):
        return f"serving no keys or leases, because its history is superseded by {successor.history}"
    if not node.leader:
        voters = node.conf_state.voters
        missing = {one for one in voters if one != node.id and not components.environment.is_connected(one)}
        goal = "an election" if node.conf_state.has_quorum({*voters} - missing) else "a quorum"
        parts = [f"waiting for {goal}: {len(voters) - len(missing)} of {len(voters)} voters can be reached"]
        if missing:
            parts.append(f"no connection to {listed(missing)}")
        if node.recovering:
            parts.append("this member's log is recovering, so the election may need every voter")
        return "; ".join(parts)
    if state is State.DRAINING:
        return f"{'draining clients' if current.outage else 'not ready'}, because {current.unready}"
    if state in (State.JOINING, State.CATCHING_UP) or not ready:
        return f"catching up with the leader {name(node.leader)}"
    if node.leader == node.id:
        return "serving as the leader"
    return f"serving as a {'learner' if replica.api.status.learner else 'follower'}; the leader is {name(node.leader)}"
