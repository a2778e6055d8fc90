"""The replay of the committed log, from which every check gets the state that it expects."""

from collections.abc import Iterator

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind
from raftkv.simulation.clients.members import MembershipModel
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.testing.checkers.model import Model


def replay_members(cluster: SimulatedCluster, index: int | None = None) -> MembershipModel:
    """Return the members that follow from the committed entries up to an index, by default from all."""
    initial_members = list(cluster.members.items())[: cluster.options.nodes]
    members = MembershipModel(
        {member: cluster.machines[number].config.initial_advertise_peer_urls for member, number in initial_members}
    )
    for entry in cluster.invariants.committed[:index]:
        members.apply(entry)
    return members


def replay_steps(cluster: SimulatedCluster, model: Model, index: int | None = None) -> Iterator[log_pb2.Proposal]:
    """Apply the committed entries up to an index to a new model, in steps of at most one revision.

    Yield each step after it has been applied. An entry without proposals is one empty step.
    """
    members = replay_members(cluster, 0)
    for entry in cluster.invariants.committed[:index]:
        members.apply(entry)
        for member in members.removed:
            model.remove_member(member)
        proposals = log_pb2.Batch.FromString(entry.data).proposals if entry.kind is EntryKind.NORMAL else ()
        for step in [step for proposal in proposals for step in _steps(proposal)] or [log_pb2.Proposal()]:
            model.apply(entry.index, entry.term, log_pb2.Batch(proposals=[step]).SerializeToString())
            yield step


def _steps(proposal: log_pb2.Proposal) -> list[log_pb2.Proposal]:
    """Split a lease expiry into one proposal per lease, as each has its own revision. Leave other proposals whole."""
    expiry = proposal.lease_expiry
    singles = [log_pb2.LeaseExpiry(term=expiry.term, grants=expiry.grants, ids=[one]) for one in expiry.ids]
    return [log_pb2.Proposal(lease_expiry=single) for single in singles] or [proposal]
