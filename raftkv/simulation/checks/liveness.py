"""The rule that says when a cluster must recover by itself, judged with what only the simulation knows.

Writes must resume without a command if a majority of every configuration that may be in force is intact, not
recovering, connected and has space, and no valid alarm stands. The rule knows nothing of how members elect a leader or
repair each other, so it reports a deadlock in those mechanisms as a violation. Every excuse begins with a fault: a
member counts as recovering only if its disk has a `torn_log`, whatever the member itself believes.

When the faults end, all links work again and all disks have room. So neither a partition nor NOSPACE is ever an excuse
here. `raftkv.simulation.checks.space` checks the rule while a disk stays small.
"""

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind, NodeId, RaftNode
from raftkv.replica.replica import Replica
from raftkv.simulation.cluster import SimulatedCluster

MIN_VOTERS_FOR_REPAIR = 3


class BeyondRepair(Exception):
    """The faults have left a cluster that need not recover without an operator. Only liveness checks are skipped."""


def excuse(cluster: SimulatedCluster) -> str:
    """Return why the cluster may wait for an operator after its faults have ended; empty if it must recover.

    In two cases, a cluster must recover even without a healthy majority. In the first, all voters are intact, but some
    are recovering from a lost log tail. In the second, damaged stores are the only problem, and one intact store is up
    to date.
    """
    if cluster.lost_change:
        return f"all voters that committed the membership change in entry {cluster.lost_change} have lost it"
    if cluster.repair_checks.corrupt:
        return "CORRUPT is raised, and no majority agrees"
    nodes = {process.replica.node.id: process.replica.node for process in cluster.serving()}
    fit = _fit(cluster)
    recovering = {member for member in fit | nodes.keys() if cluster.machines[cluster.members[member]].disk.torn_log}
    # Also count configurations that unapplied entries would create: after a lost log tail, no member can tell whether
    # an entry that adds a voter was committed.
    pending = [
        _with_added_voters(node) for node in nodes.values() if recovering and node.id in cluster.invariants.voters
    ]
    for voters in [{*conf_state.voters} for conf_state in cluster.configurations()] + pending:
        if can_elect(voters, fit, recovering):
            continue
        if voters & recovering or not _can_repair_in_turn(cluster, voters, fit):
            return (
                f"of the voters {_named(voters)}, {_named(voters - fit)} are damaged or gone, and "
                f"{_named(voters & recovering)} are recovering"
            )
    return ""


def can_elect(voters: set[NodeId], fit: set[NodeId], recovering: set[NodeId]) -> bool:
    """Return whether all voters are fit, or a majority is fit and not recovering."""
    return voters <= fit or 2 * len((voters & fit) - recovering) > len(voters)


def describe_members(cluster: SimulatedCluster) -> str:
    """Return one line for each machine in service, with the state that decides whether it can vote, lead and write."""
    current = {number: member for member, number in cluster.members.items()}
    unsound, lines = cluster.unsound(), []
    for number in cluster.in_service:
        machine = cluster.machines[number]
        facts = ["no process" if machine.running is None else machine.running.state.value]
        if number in unsound:
            facts.append("damaged or differing store")
        if machine.disk.torn_log:
            facts.append("torn log")
        if machine.unmounted is not None:
            facts.append("older copy of its volume" if machine.rolled_back else "replaced volume")
        if machine.process is not None:
            facts += _describe_replica(machine.process.replica)
        lines.append(f"  member {number} ({current[number]:x}): {', '.join(facts)}")
    return "\n".join(lines)


def _describe_replica(replica: Replica) -> list[str]:
    node, log = replica.node, replica.node.log
    voters = {*node.conf_state.voters}
    added = _with_added_voters(node) - voters
    facts = [
        f"{node.role.name.lower()} in term {node.term}",
        f"leader {node.leader:x}" if node.leader else "no leader",
        "recovering" if node.recovering else "",
        f"log ({log.snapshot_index}, {log.last_index}] ending in term {log.last_term}",
        f"commit {log.commit}",
        f"applied {log.applied}",
        f"voters {_named(voters)}",
        f"unapplied voters {_named(added)}" if added else "",
        f"learners {_named({*node.conf_state.learners})}" if node.conf_state.learners else "",
        *(f"alarm {name}" for name in replica.state.alarms.names()),
    ]
    return [fact for fact in facts if fact]


def _with_added_voters(node: RaftNode) -> set[NodeId]:
    """Return the voters of a member, and those that its unapplied entries add.

    This is computed independently of the member's own code, which is under test.
    """
    voters, log = {*node.conf_state.voters}, node.log
    for entry in log.slice(log.applied + 1, log.last_index + 1):
        if entry.kind is EntryKind.CONF_CHANGE:
            change = log_pb2.ConfChange.FromString(entry.data)
            if change.HasField("promote"):
                voters.add(change.promote)
            elif change.HasField("add") and not change.add.isLearner:
                voters.add(change.add.ID)
    return voters


def _fit(cluster: SimulatedCluster) -> set[NodeId]:
    """Return the members that are intact and connected. A member that could run counts even if it does not."""
    numbers = {*cluster.in_service} - {*cluster.unsound()}
    fit = {member for member, number in cluster.members.items() if number in numbers} - cluster.replaced
    # The first start of a member is refused after its removal, or if a peer no longer knows whether it has run before.
    unstarted = {member for member in fit if not cluster.machines[cluster.members[member]].starts}
    return fit - (unstarted if cluster.has_lost_a_known_peers_file() else unstarted & cluster.invariants.removed)


def _can_repair_in_turn(cluster: SimulatedCluster, voters: set[NodeId], fit: set[NodeId]) -> bool:
    """Return whether the damaged voters can be repaired one after another.

    That needs enough voters, all of which still serve the same state, and an intact one that needs no snapshot.
    """
    logs = {process.replica.node.id: process.replica.node.log for process in cluster.serving()}
    if len(voters) < MIN_VOTERS_FOR_REPAIR or voters - logs.keys() or any(map(cluster.repair_checks.marks.get, voters)):
        return False
    compacted = max(logs[voter].snapshot_index for voter in voters)
    return any(logs[voter].commit >= compacted for voter in voters & fit)


def _named(members: set[NodeId]) -> str:
    return "[" + ", ".join(f"{member:x}" for member in sorted(members)) + "]"
