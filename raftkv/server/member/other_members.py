"""Tells whether a replica has other members, according to its store and its log."""

from typing import NamedTuple

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind, NodeId
from raftkv.replica.replica import Replica


class OtherMembers(NamedTuple):
    """The `Company` of a replica."""

    replica: Replica

    def is_alone(self) -> bool:
        """Return whether there is no other member.

        A member counts once the log adds it. After a restart, its vote may be needed to commit that entry again.
        """
        node, state = self.replica.node, self.replica.state
        if state.membership.conf_state.voters != (node.id,) or state.membership.peers.keys() != {node.id}:
            return False
        if state.index < node.log.snapshot_index:
            return False
        entries = node.log.slice(state.index + 1, node.log.last_index + 1)
        changes = [log_pb2.ConfChange.FromString(one.data) for one in entries if one.kind is EntryKind.CONF_CHANGE]
        return not any(change.HasField("add") for change in changes)

    def is_removed(self, member: NodeId) -> bool:
        """Return whether a member has been removed."""
        return self.replica.state.membership.is_removed(member)
